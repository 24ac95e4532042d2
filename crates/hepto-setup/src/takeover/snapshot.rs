//! Fetches and verifies the snapshot of a takeover, without writing to a disk.

use std::fs::File;
use std::io::Seek;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use hepto_age::Identity;
use hepto_base::name::{ClusterName, NodeName};
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_master_snapshot::archive::{self, Contents, Metadata};
use hepto_master_snapshot::fetch::{self, Stored};
use hepto_status::format::join;
use rustix::fs::{MemfdFlags, memfd_create};

use super::agent::{Agent, Survey};
use super::resources;

/// Whether a cluster key matches the keys on this machine.
type KeyCheck<'a> = &'a dyn Fn(&str) -> bool;

/// A snapshot that the operator key opens, with an intact datastore.
pub struct Snapshot {
    file: File,
    /// The file's name, and the node that had it.
    pub origin: String,
    pub contents: Contents,
    pub cluster: ClusterName,
    pub master: NodeName,
    /// The lost master's config.
    pub config: toml::Table,
}

impl Snapshot {
    /// Reads which cluster a file claims to be of. That selects the keys that verify it.
    pub fn metadata(path: &Path, keys: &[Identity]) -> Result<Metadata, Diagnostic> {
        archive::read_metadata(&mut open(path)?, keys).map_err(|error| error.diagnostic(path))
    }

    /// Opens a file. SQLite reads it only after `accepts_key` has accepted its cluster key.
    pub fn open(path: &Path, keys: &[Identity], accepts_key: KeyCheck) -> anyhow::Result<Snapshot> {
        Snapshot::verify(open(path)?, path.display().to_string(), keys, accepts_key)
    }

    /// Downloads the snapshot `wanted`, or the newest, from the first node with a valid copy. It
    /// never falls back to an older one, which loses more.
    pub fn fetch(
        agent: &Agent,
        survey: &Survey,
        wanted: Option<&str>,
        keys: &[Identity],
        accepts_key: KeyCheck,
    ) -> anyhow::Result<Snapshot> {
        let copies = fetch::newest_first(
            survey
                .listings
                .iter()
                .map(|(node, listing)| (node, listing)),
        );
        let mut names: Vec<_> = copies
            .iter()
            .map(|(_, stored)| stored.name.as_str())
            .collect();
        names.dedup();
        let Some(newest) = names.first() else {
            bail!(diagnostic!(
                E_TAKEOVER_SNAPSHOT::none,
                master = agent.master()
            ));
        };
        let name = wanted.unwrap_or(newest);
        let mut errors = Vec::new();
        for (node, stored) in copies.iter().filter(|(_, stored)| stored.name == name) {
            if let Some(error) = errors.last() {
                eprintln!("warning: {error:#}");
            }
            match Snapshot::download(agent, node, stored, keys, accepts_key) {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) => errors.push(error),
            }
        }
        let Some(error) = errors.pop() else {
            bail!(diagnostic!(
                E_TAKEOVER_SNAPSHOT::unknown,
                name,
                names = join(&names)
            ));
        };
        let is_wrong_key = error.downcast_ref().map(Diagnostic::code) == Some(Code::E_RESTORE_KEY);
        let older = names.iter().skip_while(|other| **other != name).nth(1);
        if let Some(older) = older
            && !is_wrong_key
        {
            eprintln!("To use the previous snapshot, pass --snapshot {older}");
        }
        Err(error)
    }

    fn download(
        agent: &Agent,
        node: &NodeName,
        stored: &Stored,
        keys: &[Identity],
        accepts_key: KeyCheck,
    ) -> anyhow::Result<Snapshot> {
        resources::check_memory(stored.size)?;
        let name = format!("{} on {node}", stored.name);
        let mut file = File::from(memfd_create("snapshot", MemfdFlags::CLOEXEC)?);
        let route = agent.members.route(node.as_str())?;
        let wanted = stored.clone();
        let mut writer = file.try_clone()?;
        let downloaded = agent
            .network
            .run(move || fetch::download(route, &wanted, &mut writer))?;
        downloaded.map_err(|error| diagnostic!(E_TAKEOVER_SNAPSHOT::download, name, error))?;
        file.rewind()?;
        let snapshot = Snapshot::verify(file, name.clone(), keys, accepts_key)?;
        ensure!(
            stored.matches(&snapshot.contents.metadata),
            diagnostic!(E_TAKEOVER_SNAPSHOT::renamed, name)
        );
        Ok(snapshot)
    }

    fn verify(
        file: File,
        origin: String,
        keys: &[Identity],
        accepts_key: KeyCheck,
    ) -> anyhow::Result<Snapshot> {
        let contents = archive::inspect(&file, keys, accepts_key)
            .map_err(|error| error.diagnostic(Path::new(&origin)))?;
        let config = contents.config.parse()?;
        Ok(Snapshot {
            cluster: contents.metadata.cluster.parse()?,
            master: contents.metadata.node.parse()?,
            file,
            origin,
            contents,
            config,
        })
    }

    /// Rejects a snapshot that is not of the agent's current master.
    pub fn check_against(&self, agent: &Agent) -> anyhow::Result<()> {
        let is_trusted = agent.known_master().is_none_or(|known| {
            let pinned = hepto_mesh::identity::fingerprint(&known.identity);
            !known.is_revoked && pinned == self.contents.metadata.identity
        });
        ensure!(
            is_trusted && self.master == *agent.master(),
            diagnostic!(E_TAKEOVER_REVOKED, master = self.master)
        );
        Ok(())
    }

    /// A path under which this process can read the encrypted file again.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

fn open(path: &Path) -> Result<File, Diagnostic> {
    File::open(path)
        .map_err(|error| diagnostic!(E_RESTORE_READ::open, file = path.display(), error))
}

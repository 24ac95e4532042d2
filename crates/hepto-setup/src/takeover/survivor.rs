//! Moves a surviving node to the new keys. Its identity, volumes and backups stay.
//!
//! The new keys get new files, so the config is the last and only switch: a node that starts
//! earlier has none of them. Until then, every step can be repeated.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use hepto_base::name::{ClusterName, NodeName};
use hepto_base::{Timestamp, atomic_file};
use hepto_config::{former_keys, master_state, secret_file};
use hepto_control::{config_file, state};
use hepto_diagnostic::diagnostic;
use hepto_master_snapshot::restore::PEER_STORE;
use hepto_mesh::core::Saved;
use hepto_mesh::identity::{self, Identity};
use hepto_mesh::key_derivation::AgentKey;
use hepto_mesh::trust_token::TrustToken;
use toml::Table;

use super::settings::set;
use crate::{Files, Plan, apply_changes};

/// In the node directory: the fingerprints of the masters that the owner has trusted, oldest first.
const TRUSTED_FILE: &str = "trusted-masters";
/// What a stolen master knows or may have written, besides k3s's credentials and the peer store.
const OBSOLETE_PATHS: [&str; 7] = [
    "administrators.json",
    "notify.json",
    "rancher/server",
    "snapshots",
    "upgrade",
    former_keys::FILE,
    master_state::FILE,
];

/// A node on this machine. Its config need not be valid, since its keys and role are replaced.
pub struct Survivor {
    pub files: Files,
    pub identity: Identity,
    pub directory: PathBuf,
    table: Table,
}

/// Returns the path of a key file for the master with this identity. Other nodes of the machine
/// may still use the earlier files.
pub fn key_path(files: &Files, purpose: &str, master: &[u8; 32]) -> PathBuf {
    let id = &identity::fingerprint(master)[..8];
    files
        .overlay
        .with_file_name(format!("{}.{purpose}.{id}.key", files.cluster))
}

/// Returns the names in a config.
pub fn names(table: &Table) -> Option<(ClusterName, NodeName)> {
    let name = |section: &str| table.get(section)?.get("name")?.as_str();
    Some((name("cluster")?.parse().ok()?, name("node")?.parse().ok()?))
}

impl Survivor {
    pub fn open(config: &Path) -> anyhow::Result<Survivor> {
        let config = std::path::absolute(config)?;
        let table = hepto_config::read_table(&config)
            .map_err(|error| diagnostic!(E_SETUP_TAKEN::unreadable, error))?;
        let (cluster, node) = names(&table)
            .ok_or_else(|| diagnostic!(E_SETUP_TAKEN::unnamed, path = config.display()))?;
        let directory = Plan::from_config(&table, false).storage.join(node.as_str());
        let identity =
            Identity::load(&directory.join("identity")).map_err(|error| error.diagnostic())?;
        let identity = identity
            .ok_or_else(|| diagnostic!(E_TRUST_NODE::identity, path = directory.display()))?;
        let mut files = Files::new(atomic_file::folder(&config), cluster, node, false);
        files.config = config;
        files.follow(&table);
        Ok(Survivor {
            files,
            identity,
            directory,
            table,
        })
    }

    /// Returns `cluster.operator`.
    pub fn operator(&self) -> Option<[u8; 20]> {
        identity::parse_fingerprint(self.table.get("cluster")?.get("operator")?.as_str()?)
    }

    pub fn is_master(&self) -> bool {
        master_state::effective_masters(&self.table).contains(&self.files.node)
    }

    fn trusted(&self) -> String {
        fs::read_to_string(self.directory.join(TRUSTED_FILE)).unwrap_or_default()
    }

    /// Returns whether the node has the token's keys. Fails if it has replaced them since.
    pub fn has_accepted(&self, token: &TrustToken) -> anyhow::Result<bool> {
        let master = identity::fingerprint(&token.identity);
        match self.trusted().lines().rev().position(|line| line == master) {
            None => Ok(false),
            Some(0) => {
                let key = self
                    .files
                    .k3s
                    .as_ref()
                    .and_then(|path| secret_file::read(path).ok());
                Ok(key.and_then(|key| key.parse::<AgentKey>().ok()) == token.keys.agent)
            }
            Some(_) => Err(diagnostic!(E_TRUST_TOKEN::outdated).into()),
        }
    }

    /// Prepares the storage of the stopped node. Returns the config with which it must start next.
    pub fn prepare(&self, token: &TrustToken) -> anyhow::Result<String> {
        let files = &self.files;
        let overlay = key_path(files, "overlay", &token.identity);
        let agent = key_path(files, "agent", &token.identity);
        if !files.has_key(&overlay) {
            files.write_key(&overlay, &token.keys.overlay.expose())?;
        }
        files.write_key(
            &agent,
            token
                .keys
                .agent
                .as_ref()
                .context("the token has no agent key")?
                .expose(),
        )?;
        let text = self.config_text(token, &overlay, &agent)?;

        let aside = self
            .directory
            .join(format!("keys.before-{}", Timestamp::now()));
        let mut paths = hepto_k3s::new_keys::node_credentials(&self.directory);
        paths.extend(OBSOLETE_PATHS.map(|path| self.directory.join(path)));
        for path in paths {
            move_if_present(&path, &aside.join(path.strip_prefix(&self.directory)?))?;
        }
        // A later takeover on this machine would check its snapshot against that key.
        let cluster_key = files
            .config
            .with_file_name(format!("{}.cluster.key", files.cluster));
        move_if_present(&cluster_key, &cluster_key.with_added_extension("replaced"))?;

        let path = self.directory.join(PEER_STORE);
        let store =
            Saved::decode(&fs::read(&path).unwrap_or_default(), &files.cluster).unwrap_or_default();
        fs::create_dir_all(atomic_file::folder(&path))?;
        atomic_file::write(
            &path,
            0o600,
            &store
                .with_new_master(&token.master, token.identity)
                .encode(),
        )?;

        let draft = tempfile::NamedTempFile::new_in(&self.directory)?;
        fs::write(&draft, &text)?;
        let (config, _) = config_file::read_from_copy(&files.config, draft.path())
            .map_err(|_| anyhow!("the config is invalid for an agent"))?;
        hepto_volume_io::expire_keys(&config)?;
        state::saved_config::save(&config)?;
        rustix::fs::syncfs(File::open(&self.directory)?)?;
        let trusted = format!(
            "{}{}\n",
            self.trusted(),
            identity::fingerprint(&token.identity)
        );
        atomic_file::write(
            &self.directory.join(TRUSTED_FILE),
            0o600,
            trusted.as_bytes(),
        )?;
        Ok(text)
    }

    fn config_text(
        &self,
        token: &TrustToken,
        overlay: &Path,
        agent: &Path,
    ) -> anyhow::Result<String> {
        let mut new = self.table.clone();
        let cluster = new.get_mut("cluster").and_then(toml::Value::as_table_mut);
        let cluster = cluster.context("the config has no [cluster]")?;
        cluster.remove("masters");
        cluster.remove("cluster_key_file");
        cluster.insert("master".into(), token.master.as_str().into());
        cluster.insert(
            "overlay_key_file".into(),
            overlay.display().to_string().into(),
        );
        cluster.insert("agent_key_file".into(), agent.display().to_string().into());
        cluster.insert("anchors".into(), token.anchors.clone().into());
        let args = master_state::configured_args(&self.table);
        if !args.is_empty() {
            set(
                &mut new,
                "k3s.args",
                Some(hepto_k3s::role_args::for_agent(&args).into()),
            );
        }
        let text = hepto_config::read_text(&self.files.config)?;
        apply_changes(&text, &self.table, &new)
            .context("the config has a setting outside a section")
    }
}

fn move_if_present(from: &Path, to: &Path) -> io::Result<()> {
    if !from.try_exists()? {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(atomic_file::folder(to))?;
    fs::rename(from, to)
}

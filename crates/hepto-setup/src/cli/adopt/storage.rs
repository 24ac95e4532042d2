//! Finds a node's directory, and reads what it records about the node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use hepto_base::name::{ClusterName, NodeName};
use hepto_base::{atomic_file, parallel, units};
use hepto_config::paths::CLUSTER_FILE;
use hepto_config::secret_file::{self, quote};
use hepto_control::state::saved_config::SavedConfig;
use hepto_control::state::{MOVED_MARKER, relocation};
use hepto_daemon::path_probe::{HelloResult, PathProber};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore::PEER_STORE;
use hepto_membership::join_token::InheritedSettings;
use hepto_mesh::core::Saved;
use hepto_mesh::identity::{self, Identity};
use hepto_mesh::key_derivation::OverlayKey;
use hepto_sandbox::disk;
use hepto_status::format::join;
use toml::Table;

use crate::cli::storage_steps::{set, set_path, text_setting};
use crate::{Address, Files, Plan};

/// A node directory.
pub struct Storage {
    /// Its canonical path.
    pub directory: PathBuf,
    pub cluster: ClusterName,
    pub node: NodeName,
    pub fingerprint: String,
    pub saved: Option<SavedConfig>,
    peer_store: Saved,
}

fn is_node_directory(path: &Path) -> bool {
    identity::file(&path.join("identity")).exists()
}

/// Directories that a restore has set aside have no valid name.
fn name_of(directory: &Path) -> Option<NodeName> {
    directory.file_name()?.to_str()?.parse().ok()
}

fn find_directory(path: &Path) -> anyhow::Result<PathBuf> {
    if is_node_directory(path) {
        return Ok(path.canonicalize()?);
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.retain(|directory| is_node_directory(directory) && name_of(directory).is_some());
    found.sort();
    let path = path.display();
    match found.as_slice() {
        [] => bail!(diagnostic!(E_ADOPT_STORAGE::none, path)),
        [directory] => Ok(directory.canonicalize()?),
        several => {
            let commands = several
                .iter()
                .map(|directory| format!("`hepto-node node adopt {}`", quote(directory)));
            let commands = join(commands);
            bail!(diagnostic!(E_ADOPT_STORAGE::several, path, commands))
        }
    }
}

impl Storage {
    /// `path` is a node directory, or a storage with only one.
    pub fn open(path: &Path) -> anyhow::Result<Storage> {
        let directory = find_directory(path)?;
        let line = |file: &str| {
            fs::read_to_string(directory.join(file))
                .unwrap_or_default()
                .trim()
                .to_owned()
        };
        let path = directory.display();
        let unknown = || diagnostic!(E_ADOPT_STORAGE::none, path);
        let node: NodeName = line("node")
            .parse()
            .ok()
            .or(name_of(&directory))
            .ok_or_else(unknown)?;
        ensure!(
            directory.ends_with(node.as_str()),
            diagnostic!(E_ADOPT_STORAGE::renamed, path, node)
        );
        let cluster: ClusterName = line(CLUSTER_FILE).parse().map_err(|_| unknown())?;
        let identity =
            Identity::load(&directory.join("identity")).map_err(|error| error.diagnostic())?;
        let fingerprint = identity.ok_or_else(unknown)?.fingerprint();
        let peer_store = fs::read(directory.join(PEER_STORE)).unwrap_or_default();
        Ok(Storage {
            saved: SavedConfig::file(&directory).read().ok().flatten(),
            peer_store: Saved::decode(&peer_store, &cluster).unwrap_or_default(),
            fingerprint,
            directory,
            cluster,
            node,
        })
    }

    /// The value for `node.storage`.
    pub fn parent(&self) -> &Path {
        atomic_file::folder(&self.directory)
    }

    pub fn is_described_by(&self, config: &Table) -> bool {
        text_setting(config, "cluster", "name") == Some(self.cluster.as_str())
            && text_setting(config, "node", "name") == Some(self.node.as_str())
    }

    /// Whether the node is known to have run elsewhere since.
    pub fn is_old_copy(&self) -> bool {
        let own = self.peer_store.own.as_ref();
        relocation::moved_to(&self.directory).is_some()
            || self.directory.join(MOVED_MARKER).exists()
            || self.peer_store.superseded_by > own.map_or(0, |record| record.content().restored())
    }

    /// Returns the secret for a setting. Without a saved config, k3s's token is the key, except on
    /// an agent after a rotation.
    pub fn secret(&self, setting: &str) -> Option<String> {
        let history = self.peer_store.key_history.as_ref();
        let saved = self
            .saved
            .as_ref()
            .and_then(|saved| saved.secrets.get(setting).cloned());
        let token = |name: &str| {
            let path = self.directory.join("etc-rancher/k3s").join(name);
            secret_file::read(&path)
                .ok()
                .map(|token| token.as_str().to_owned())
        };
        let was_rotated = history.is_some_and(|history| !history.retired.is_empty());
        saved.or_else(|| match setting {
            "overlay_key_file" => history.map(|history| history.current.expose().to_string()),
            "cluster_key_file" => token("agent-token").and(token("token")),
            "agent_key_file" if !was_rotated => token("agent-token").or(token("token")),
            _ => None,
        })
    }

    /// Builds a config from that of another node, with key files in `folder`. It keeps the volumes
    /// where they are.
    pub fn rebuild_config(&self, other: &Table, folder: &Path) -> Table {
        let inherited = InheritedSettings::of(other);
        let mut config = inherited.to_table();
        set(&mut config, "node", "name", self.node.as_str());
        set(&mut config, "cluster", "name", self.cluster.as_str());
        let masters = hepto_config::masters_in(other);
        let is_master = masters.contains(&self.node.as_str());
        let mut files = Files::new(folder, self.cluster.clone(), self.node.clone(), is_master);
        if !inherited.is_k3s_enabled() {
            files.k3s = None;
        }
        for (key, path) in files.keys() {
            set_path(&mut config, "cluster", key, path);
        }
        let mut copied = vec![("k3s", "binary")];
        if is_master
            && text_setting(other, "node", "name").is_some_and(|name| masters.contains(&name))
        {
            copied.extend([("k3s", "args"), ("snapshot", "recipient")]);
        }
        for (section, key) in copied {
            if let Some(value) = other.get(section).and_then(|settings| settings.get(key)) {
                set(&mut config, section, key, value.clone());
            }
        }
        if let Some(size) = disk::image_size(&self.directory) {
            set(&mut config, "limits", "disk", units::format_size(size));
        }
        if disk::has_volume_image(&self.directory) {
            set(&mut config, "node", "volume_image", true);
        }
        if let Some(bulk) = disk::last_bulk_directory(&self.directory) {
            set_path(
                &mut config,
                "node",
                "bulk_storage",
                atomic_file::folder(&bulk),
            );
        }
        config
    }

    /// Fails if a node of the cluster responds at one of this node's last addresses.
    pub fn check_original_is_gone(&self, config: &Table) -> Result<(), Diagnostic> {
        let plan = Plan::from_config(config, false);
        let mut addresses = plan.endpoints.clone();
        for family in plan
            .uplink()
            .into_iter()
            .flat_map(|uplink| uplink.families())
        {
            if let Address::WithPrefix(network) = family.address {
                addresses.push(SocketAddr::new(network.addr(), plan.port));
            }
        }
        if let Some(own) = &self.peer_store.own {
            addresses.extend(
                own.content()
                    .endpoints
                    .iter()
                    .map(|endpoint| endpoint.address),
            );
        }
        // Homes often have the same private network.
        for member in &self.peer_store.members {
            addresses.retain(|address| !member.record.content().has_endpoint(*address));
        }
        addresses.sort();
        addresses.dedup();
        let file = text_setting(config, "cluster", "overlay_key_file");
        let installed = file.and_then(|path| secret_file::read(Path::new(path)).ok());
        let key = installed
            .map(|key| key.as_str().to_owned())
            .or(self.secret("overlay_key_file"));
        // The validation of the config reports an unusable key.
        let Some(key) = key.and_then(|key| key.parse::<OverlayKey>().ok()) else {
            return Ok(());
        };
        let keys = key.derive(&self.cluster);
        let responding = parallel::map(&addresses, |address| {
            let result = PathProber::open(&keys, 0, *address).and_then(|mut prober| prober.hello());
            matches!(result, Ok(HelloResult::Alive { .. })).then_some(*address)
        });
        match responding.into_iter().flatten().next() {
            Some(address) => Err(diagnostic!(
                E_ADOPT_RUNNING::remote,
                node = self.node,
                address
            )),
            None => Ok(()),
        }
    }
}

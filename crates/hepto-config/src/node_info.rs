//! Reads a node's names and paths from a config file, without validating the rest. A missing key or
//! binary must not prevent `uninstall` or `diagnose`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, Exit, diagnostic};

use crate::paths::{BACKUP_DIRECTORY, CLUSTER_FILE};
use crate::{DEFAULT_STORAGE, config_path, is_same_file, master_state, read_table};

/// A node's names and paths, according to its config file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// The config file, normalized by [`config_path`].
    pub config: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    /// `node.storage`, resolved.
    pub storage: PathBuf,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// `backup.directory`, or its default.
    pub backups: PathBuf,
    /// The key files that the config references.
    pub keys: Vec<PathBuf>,
    /// The number of masters if this node is one of them, or 0 for an agent.
    pub masters: usize,
}

impl NodeInfo {
    /// Parses a config file leniently.
    ///
    /// # Errors
    /// `E-TARGET-CONFIG` if the file does not identify the node or its storage.
    pub fn read(config: &Path) -> Result<NodeInfo, Diagnostic> {
        NodeInfo::read_from(config, config)
    }

    /// Like [`NodeInfo::read`], with the text of the config in another file.
    pub fn read_from(config: &Path, copy: &Path) -> Result<NodeInfo, Diagnostic> {
        NodeInfo::parse(config, copy).map_err(|error| error.with_exit(Exit::BadConfig))
    }

    fn parse(config: &Path, copy: &Path) -> Result<NodeInfo, Diagnostic> {
        let path = config.display();
        let table =
            read_table(copy).map_err(|error| diagnostic!(E_TARGET_CONFIG::unreadable, error))?;
        let value = |section, key| {
            string_value(&table, section, key)
                .ok_or_else(|| diagnostic!(E_TARGET_CONFIG::missing_key, path, section, key))
        };
        let cluster = value("cluster", "name")?;
        let node = value("node", "name")?;
        for name in [cluster, node] {
            // The names become part of paths that are deleted recursively.
            let is_label_byte =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if name.is_empty() || !name.bytes().all(is_label_byte) {
                return Err(diagnostic!(E_TARGET_CONFIG::invalid_name, path, name));
            }
        }
        let is_named = table["node"].get("storage").is_some();
        let storage = match is_named {
            true => value("node", "storage")?,
            false => DEFAULT_STORAGE,
        };
        let storage = PathBuf::from(storage);
        if !storage.is_absolute() {
            return Err(diagnostic!(E_TARGET_CONFIG::relative_storage, path));
        }
        let storage = storage.canonicalize().unwrap_or(storage);
        let masters = master_state::effective_masters(&table);
        let is_master = masters.iter().any(|name| name.as_str() == node) && has_k3s(&table);
        let directory = storage.join(node);
        let backups = match string_value(&table, "backup", "directory").map(PathBuf::from) {
            Some(path) if path.is_absolute() => path.canonicalize().unwrap_or(path),
            _ => directory.join(BACKUP_DIRECTORY),
        };
        Ok(NodeInfo {
            config: config_path(config),
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            directory,
            backups,
            storage,
            keys: keys(&table),
            masters: if is_master { masters.len() } else { 0 },
        })
    }

    /// Returns whether a directory belongs to this node. `run` writes the cluster name there before
    /// anything else.
    pub fn owns(&self, directory: &Path) -> bool {
        fs::read_to_string(directory.join(CLUSTER_FILE))
            .is_ok_and(|text| text.trim() == self.cluster)
    }

    /// Returns another node's directory in the same storage, if there is one.
    pub fn sibling_node(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(&self.storage).ok()?.flatten();
        let mut folders = entries.map(|entry| entry.path());
        folders.find(|path| *path != self.directory && path.join(CLUSTER_FILE).is_file())
    }

    /// Files named `<cluster>.<kind>.key` beside the config or its keys that the config does not
    /// name. `create`, `join`, the inventory import and the guides all use these names.
    pub fn unreferenced_keys(&self, kind: &str) -> BTreeSet<PathBuf> {
        let real_directory = |file: &PathBuf| file.parent()?.canonicalize().ok();
        let is_named = |key: &PathBuf| self.keys.iter().any(|named| is_same_file(named, key));
        let files = self.keys.iter().chain([&self.config]);
        files
            .filter_map(real_directory)
            .map(|directory| directory.join(format!("{}.{kind}.key", self.cluster)))
            .filter(|key| key.is_file() && !is_named(key))
            .collect()
    }

    /// Returns another config file in the same directory that references `key`.
    pub fn other_user(&self, key: &Path) -> Option<PathBuf> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let entries = fs::read_dir(self.config.parent()?).ok()?.flatten();
        let mut others = entries.map(|entry| entry.path());
        others.find(|path| {
            let is_config = path
                .extension()
                .is_some_and(|extension| extension == "toml");
            is_config
                && !is_same_file(path, &self.config)
                && read_table(path)
                    .is_ok_and(|table| keys(&table).iter().any(|other| real(other) == real(key)))
        })
    }
}

fn string_value<'a>(table: &'a toml::Table, section: &str, key: &str) -> Option<&'a str> {
    table.get(section)?.get(key)?.as_str()
}

/// Returns `k3s.enabled`, which defaults to true.
fn has_k3s(table: &toml::Table) -> bool {
    let enabled = table
        .get("k3s")
        .and_then(|k3s| k3s.get("enabled")?.as_bool());
    enabled.unwrap_or(true)
}

fn keys(table: &toml::Table) -> Vec<PathBuf> {
    ["overlay_key_file", "cluster_key_file", "agent_key_file"]
        .into_iter()
        .filter_map(|key| string_value(table, "cluster", key))
        .chain(string_value(table, "ddns", "token_file"))
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .collect()
}

//! What an uninstall needs to know of a node, from its config file, whatever else is wrong there: a key or a program that is
//! gone already must not keep the rest from going.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::config::{DEFAULT_STORAGE, config_path, is_same, masters_in, table};
use crate::fault::{Exit, Fault};
use crate::paths::CLAIM;

/// A node, as its config file names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFacts {
    /// The config file, as [`config_path`] has it.
    pub config: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    /// `node.storage`, resolved.
    pub storage: PathBuf,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// The key files that it names.
    pub keys: Vec<PathBuf>,
    /// Of how many masters it is one; 0 of an agent.
    pub masters: usize,
}

impl NodeFacts {
    /// Reads it.
    ///
    /// # Errors
    /// `E-TARGET-CONFIG` when the file does not say which node this is, or where its data lies.
    pub fn read(config: &Path) -> Result<NodeFacts, Fault> {
        let refuse = |what: String| Fault::new("E-TARGET-CONFIG", what).exit(Exit::BadConfig);
        let wrong = |what: String| refuse(format!("{}: {what}", config.display()));
        let table = table(config).map_err(refuse)?;
        let value = |section, key| {
            text(&table, section, key).ok_or_else(|| wrong(format!("there is no {section}.{key}")))
        };
        let (cluster, node) = (value("cluster", "name")?, value("node", "name")?);
        for name in [cluster, node] {
            // They become part of paths in which everything is removed.
            let label =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if name.is_empty() || !name.bytes().all(label) {
                return Err(wrong(format!("\"{name}\" is not a name")));
            }
        }
        let is_named = table["node"].get("storage").is_some();
        let storage = match is_named {
            true => value("node", "storage")?,
            false => DEFAULT_STORAGE,
        };
        let storage = PathBuf::from(storage);
        if !storage.is_absolute() {
            return Err(wrong("node.storage is not an absolute path".to_owned()));
        }
        let storage = storage.canonicalize().unwrap_or(storage);
        let masters = masters_in(&table);
        let is_master = masters.contains(&node) && has_k3s(&table);
        Ok(NodeFacts {
            config: config_path(config),
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            directory: storage.join(node),
            storage,
            keys: keys(&table),
            masters: if is_master { masters.len() } else { 0 },
        })
    }

    /// Whether a folder holds this very node: `run` wrote the cluster's name into it before anything else.
    pub fn owns(&self, directory: &Path) -> bool {
        fs::read_to_string(directory.join(CLAIM)).is_ok_and(|text| text.trim() == self.cluster)
    }

    /// Another node's folder in the same storage, if there is one.
    pub fn home_node(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(&self.storage).ok()?.flatten();
        let mut folders = entries.map(|entry| entry.path());
        folders.find(|path| *path != self.directory && path.join(CLAIM).is_file())
    }

    /// Files named `<cluster>.<kind>.key` beside the config or its keys that the config does not name. `create`, `join`, the
    /// inventory import and the guides all use these names.
    pub fn unreferenced_keys(&self, kind: &str) -> BTreeSet<PathBuf> {
        let real_directory = |file: &PathBuf| file.parent()?.canonicalize().ok();
        let is_named = |key: &PathBuf| self.keys.iter().any(|named| is_same(named, key));
        let files = self.keys.iter().chain([&self.config]);
        files
            .filter_map(real_directory)
            .map(|directory| directory.join(format!("{}.{kind}.key", self.cluster)))
            .filter(|key| key.is_file() && !is_named(key))
            .collect()
    }

    /// Another config file beside this one that names the same key.
    pub fn other_user(&self, key: &Path) -> Option<PathBuf> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let entries = fs::read_dir(self.config.parent()?).ok()?.flatten();
        let mut others = entries.map(|entry| entry.path());
        others.find(|path| {
            let is_config = path
                .extension()
                .is_some_and(|extension| extension == "toml");
            is_config
                && !is_same(path, &self.config)
                && table(path)
                    .is_ok_and(|table| keys(&table).iter().any(|other| real(other) == real(key)))
        })
    }
}

fn text<'a>(table: &'a toml::Table, section: &str, key: &str) -> Option<&'a str> {
    table.get(section)?.get(key)?.as_str()
}

/// Whether k3s is on, which it is unless the config says otherwise.
fn has_k3s(table: &toml::Table) -> bool {
    let enabled = table
        .get("k3s")
        .and_then(|k3s| k3s.get("enabled")?.as_bool());
    enabled.unwrap_or(true)
}

fn keys(table: &toml::Table) -> Vec<PathBuf> {
    ["overlay_key_file", "cluster_key_file", "agent_key_file"]
        .into_iter()
        .filter_map(|key| text(table, "cluster", key))
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .collect()
}

//! What `master promote` and `master demote` have stored on a node. It overrides the config file,
//! which Ansible or the owner may rewrite at any time.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::state_file::{LoadError, StateFile};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::role_args;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};
use zeroize::Zeroize;

use crate::defaults::DEFAULT_STORAGE;
use crate::masters::Masters;
use crate::text::masters_in;

/// The file in the node directory.
pub const FILE: &str = "masters.json";

/// The contents of [`FILE`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MasterState {
    /// Oldest first. The last one is verified.
    pub lists: Vec<MasterList>,
    /// The masters that the config file named when this node adopted those lists.
    pub superseded: Vec<Vec<NodeName>>,
    /// Whether the owner has run `master accept`. A demotion resets it.
    pub has_consent: bool,
    /// What a master has sent after that consent.
    pub grant: Option<Grant>,
}

/// One version of the set of masters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterList {
    /// Increases with each change. The config file has version 0.
    pub version: u64,
    /// The first one migrates the datastore to etcd.
    pub masters: Vec<ListedMaster>,
    /// Signatures by identity, both in hex.
    pub signatures: BTreeMap<String, String>,
}

/// An entry of a [`MasterList`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMaster {
    /// The node's name.
    pub name: NodeName,
    /// Its public key in hex, for nodes that never meet it.
    pub identity: String,
}

/// What a master needs and an agent's config lacks. The config's own settings take precedence.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The cluster key.
    pub cluster_key: String,
    /// See [`crate::former_keys`].
    pub former_keys: String,
    /// The `k3s.args` that all masters share.
    pub server_args: Vec<String>,
    /// `snapshot.recipient`.
    pub snapshot_recipient: Option<String>,
    /// `snapshot.every`.
    pub snapshot_interval: Option<Duration>,
    /// `snapshot.agents`.
    pub snapshot_agents: usize,
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.cluster_key.zeroize();
    }
}

impl MasterList {
    /// Returns the masters' names.
    pub fn names(&self) -> Vec<NodeName> {
        self.masters
            .iter()
            .map(|master| master.name.clone())
            .collect()
    }
}

impl MasterState {
    /// Reads the state of a node directory. It is empty for a user who cannot enter that.
    ///
    /// # Errors
    /// `E-MASTERS-STATE`: without the file, the node might take the wrong role.
    pub fn read(directory: &Path) -> Result<MasterState, Diagnostic> {
        let file = StateFile::<MasterState>::new(directory.join(FILE));
        match file.read() {
            Ok(state) => Ok(state.unwrap_or_default()),
            Err(LoadError::Io(error))
                if error.kind() == ErrorKind::PermissionDenied || !directory.is_dir() =>
            {
                Ok(MasterState::default())
            }
            Err(error) => Err(diagnostic!(
                E_MASTERS_STATE::read,
                path = file.path().display(),
                error
            )),
        }
    }

    /// Returns the version of the latest list.
    pub fn version(&self) -> u64 {
        self.lists.last().map_or(0, |list| list.version)
    }

    /// Returns the latest list, unless the config names a set of masters that the cluster has never
    /// had. That is a deliberate edit, whereas an earlier set is only outdated.
    pub fn current(&self, configured: &[NodeName]) -> Option<&MasterList> {
        let is_configured = |names: &[NodeName]| {
            names.len() == configured.len() && names.iter().all(|name| configured.contains(name))
        };
        let is_known = self.superseded.iter().any(|names| is_configured(names))
            || self.lists.iter().any(|list| is_configured(&list.names()));
        if is_known { self.lists.last() } else { None }
    }

    /// Returns the masters with which the node `own` runs; `None` if the config decides. A list
    /// alone never makes it a master.
    pub fn effective(&self, own: &NodeName, configured: &[NodeName]) -> Option<Masters> {
        let mut names = self.current(configured)?.names();
        if self.grant.is_none() && !configured.contains(own) {
            names.retain(|name| name != own);
        }
        Masters::new(names)
    }

    /// Adapts the config's `k3s.args` to the node's effective role.
    pub(crate) fn k3s_args(&self, is_master: bool, configured: &[String]) -> Vec<String> {
        match &self.grant {
            Some(grant) if is_master => role_args::inherit(configured, &grant.server_args),
            _ if is_master || self.lists.is_empty() => configured.to_vec(),
            _ => role_args::for_agent(configured),
        }
    }
}

/// Returns the masters as they are written in a config.
pub fn configured_masters(table: &Table) -> Vec<NodeName> {
    let names = masters_in(table).into_iter();
    names.filter_map(|name| name.parse().ok()).collect()
}

/// Returns `k3s.args` as they are written in a config.
pub fn configured_args(table: &Table) -> Vec<String> {
    let args = table.get("k3s").and_then(|k3s| k3s.get("args")?.as_array());
    let words = args.into_iter().flatten().filter_map(Value::as_str);
    words.map(str::to_owned).collect()
}

/// Returns the effective masters of a node on this machine, even if its config is invalid.
pub fn effective_masters(table: &Table) -> Vec<NodeName> {
    let configured = configured_masters(table);
    let effective = state_of(table).and_then(|(own, state)| state.effective(&own, &configured));
    effective.map_or(configured, |masters| masters.iter().cloned().collect())
}

/// Turns the config of a node on this machine into one that is valid without its state. An even
/// list, which no file may have, is reduced to one master. A promoted node gets the path of a
/// cluster key file that does not exist.
pub fn apply_to_table(table: &mut Table) {
    let Some((own, state)) = state_of(table) else {
        return;
    };
    if state.lists.is_empty() {
        return;
    }
    let masters = effective_masters(table);
    let is_master = masters.contains(&own);
    let args = state.k3s_args(is_master, &configured_args(table));
    if let Some(k3s) = section(table, "k3s") {
        k3s.remove("args");
        if !args.is_empty() {
            k3s.insert("args".into(), args.into());
        }
    }
    if let Some(cluster) = section(table, "cluster")
        && let Some(first) = masters.first()
    {
        cluster.remove("master");
        cluster.remove("masters");
        if matches!(masters.len(), 3 | 5) {
            let names: Vec<&str> = masters.iter().map(NodeName::as_str).collect();
            cluster.insert("masters".into(), names.into());
        } else {
            let master = if is_master { &own } else { first };
            cluster.insert("master".into(), master.as_str().into());
        }
        if is_master && let Some(Value::String(agent_key)) = cluster.remove("agent_key_file") {
            let name = cluster
                .get("name")
                .and_then(Value::as_str)
                .unwrap_or_default();
            let path = Path::new(&agent_key).with_file_name(format!("{name}.cluster.key"));
            cluster
                .entry("cluster_key_file")
                .or_insert(path.display().to_string().into());
        }
    }
    if is_master
        && let Some(grant) = &state.grant
        && let Some(snapshot) = section(table, "snapshot")
    {
        let every = match grant.snapshot_interval {
            Some(interval) => format!("{}s", interval.as_secs()),
            None => "never".to_owned(),
        };
        snapshot.entry("every").or_insert(every.into());
        snapshot
            .entry("agents")
            .or_insert((grant.snapshot_agents as i64).into());
        if let Some(recipient) = &grant.snapshot_recipient {
            snapshot
                .entry("recipient")
                .or_insert(recipient.as_str().into());
        }
    }
}

fn section<'a>(table: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    table
        .entry(name)
        .or_insert(Table::new().into())
        .as_table_mut()
}

fn state_of(table: &Table) -> Option<(NodeName, MasterState)> {
    let setting = |key: &str| table.get("node")?.get(key)?.as_str();
    let name: NodeName = setting("name")?.parse().ok()?;
    let storage = Path::new(setting("storage").unwrap_or(DEFAULT_STORAGE));
    let state = MasterState::read(&storage.join(name.as_str())).ok()?;
    Some((name, state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<NodeName> {
        text.split(' ')
            .map(|name| name.parse().expect("a name"))
            .collect()
    }

    /// The state of venus after mars has handed over to it.
    fn promoted() -> MasterState {
        let list = |version, text| {
            let entry = |name| ListedMaster {
                name,
                identity: String::new(),
            };
            MasterList {
                version,
                masters: names(text).into_iter().map(entry).collect(),
                signatures: BTreeMap::new(),
            }
        };
        MasterState {
            lists: vec![list(1, "mars venus pluto"), list(2, "venus")],
            superseded: vec![names("mars")],
            has_consent: true,
            grant: Some(Grant {
                former_keys: String::new(),
                cluster_key: "k".repeat(32),
                server_args: vec!["--disable=traefik".into()],
                snapshot_recipient: Some("age1".into()),
                snapshot_interval: None,
                snapshot_agents: 2,
            }),
        }
    }

    #[test]
    fn only_a_new_set_in_the_config_overrides_the_list() {
        let state = promoted();
        for outdated in ["mars", "pluto mars venus", "venus"] {
            assert_eq!(state.current(&names(outdated)), state.lists.last());
        }
        assert_eq!(state.current(&names("venus pluto ceres")), None);
    }

    #[test]
    fn listed_node_without_a_grant_stays_an_agent() {
        let mut state = promoted();
        state.lists.pop();
        state.grant = None;
        let masters = state.effective(&names("venus")[0], &names("mars"));
        assert_eq!(masters, Masters::new(names("mars pluto")));
    }

    #[test]
    fn table_of_a_promoted_node_describes_a_master() {
        let storage = tempfile::tempdir().unwrap();
        let directory = storage.path().join("venus");
        std::fs::create_dir(&directory).unwrap();
        StateFile::new(directory.join(FILE))
            .save(&promoted())
            .unwrap();
        let parse = |rest: &str| {
            let node = format!(
                "node = {{ name = 'venus', storage = {:?} }}",
                storage.path()
            );
            format!("{node}\n{rest}").parse::<Table>().unwrap()
        };
        let mut table = parse(
            "cluster = { name = 'c', master = 'mars', agent_key_file = '/k/a' }
             snapshot.agents = 1",
        );
        apply_to_table(&mut table);
        let expected = parse(
            "cluster = { name = 'c', master = 'venus', cluster_key_file = '/k/c.cluster.key' }
             k3s.args = ['--disable=traefik']
             snapshot = { agents = 1, every = 'never', recipient = 'age1' }",
        );
        assert_eq!(table, expected);
        std::fs::write(directory.join(FILE), "").unwrap();
        assert!(MasterState::read(&directory).is_err());
    }
}

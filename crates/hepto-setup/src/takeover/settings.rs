//! The new master's settings: the cluster's from the snapshot, and the machine's from its agent.

use std::path::PathBuf;

use hepto_membership::join_token::InheritedSettings;
use toml::{Table, Value};

use super::config_keys::{KEYS, Treatment};

/// Everything in the new master's config that setup does not detect.
pub struct Settings {
    pub inherited: InheritedSettings,
    pub k3s_binary: Option<PathBuf>,
    pub other: Table,
    /// The lost master's settings that the administrator should review.
    pub dropped: Vec<&'static str>,
}

impl Settings {
    /// Combines the configs. `is_lost` returns whether an anchor no longer leads to a node, and `k3s`
    /// is a version or a path that overrides both configs.
    pub fn new(
        master: &Table,
        agent: Option<&Table>,
        is_lost: &dyn Fn(&str) -> bool,
        k3s: Option<&str>,
    ) -> Settings {
        let local = agent.unwrap_or(master);
        // An older k3s may not open the datastore, so the master's version comes first.
        let sources = [
            (master, "k3s.version"),
            (local, "k3s.version"),
            (local, "k3s.binary"),
        ];
        let k3s = k3s.or_else(|| {
            sources
                .iter()
                .find_map(|(config, path)| get(config, path)?.as_str())
        });
        let k3s_binary = k3s.filter(|source| source.starts_with('/'));

        // The agent's settings are current, unlike those in the snapshot.
        let mut inherited = InheritedSettings::of(local);
        inherited.remove("k3s.enabled");
        inherited.remove("cluster.anchors");
        if let Some(version) = k3s
            && k3s_binary.is_none()
        {
            // The digest belongs to one version and one CPU architecture.
            if agent.and_then(|config| get(config, "k3s.version")?.as_str()) != Some(version) {
                inherited.remove("k3s.sha256");
            }
            inherited.set("k3s.version", version);
        }

        let mut other = Table::new();
        for (path, treatment) in KEYS {
            let source = match treatment {
                Treatment::FromMaster => Some(master),
                Treatment::FromAgent | Treatment::FromAgentOrDropped => agent,
                _ => None,
            };
            let value = source.and_then(|config| get(config, path));
            set(&mut other, path, value.cloned());
        }
        let args = k3s_args(master, agent);
        set(
            &mut other,
            "k3s.args",
            (!args.is_empty()).then(|| args.into()),
        );
        let mut anchors: Vec<_> = [master, local]
            .into_iter()
            .flat_map(|config| texts(config, "cluster.anchors"))
            .collect();
        anchors.retain(|anchor| !is_lost(anchor));
        anchors.sort_unstable();
        anchors.dedup();
        set(
            &mut other,
            "cluster.anchors",
            (!anchors.is_empty()).then(|| anchors.into()),
        );

        let is_on = |value: &Value| *value != false.into() && *value != "0".into();
        let dropped = KEYS
            .iter()
            .filter(|(_, treatment)| {
                matches!(
                    treatment,
                    Treatment::Dropped | Treatment::FromAgentOrDropped
                )
            })
            .map(|(path, _)| *path)
            .filter(|path| get(master, path).is_some_and(is_on) && get(&other, path).is_none())
            .collect();
        Settings {
            inherited,
            k3s_binary: k3s_binary.map(PathBuf::from),
            other,
            dropped,
        }
    }
}

/// The master's arguments. Beside an agent, it is in the agent's zone.
fn k3s_args(master: &Table, agent: Option<&Table>) -> Vec<String> {
    let args = |config| {
        let joined = texts(config, "k3s.args").collect::<Vec<_>>().join("\0");
        let joined = joined.replace("--node-label\0", "--node-label=");
        joined
            .split_terminator('\0')
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let is_zone = |arg: &String| arg.starts_with("--node-label=topology.kubernetes.io/zone=");
    let mut all = args(master);
    if let Some(agent) = agent {
        all.retain(|arg| !is_zone(arg));
        all.extend(args(agent).into_iter().filter(is_zone));
    }
    all
}

fn get<'a>(config: &'a Table, path: &str) -> Option<&'a Value> {
    match path.split_once('.') {
        Some((section, key)) => config.get(section)?.get(key),
        None => config.get(path),
    }
}

/// The strings of a list setting.
pub fn texts<'a>(config: &'a Table, path: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let list = get(config, path).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

/// Sets the value at a dotted path, if there is one.
pub(super) fn set(config: &mut Table, path: &str, value: Option<Value>) {
    let Some(value) = value else { return };
    let Some((section, rest)) = path.split_once('.') else {
        config.insert(path.to_owned(), value);
        return;
    };
    if let Value::Table(section) = config.entry(section).or_insert(Table::new().into()) {
        set(section, rest, Some(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> Table {
        text.parse().unwrap()
    }

    #[test]
    fn cluster_settings_come_from_the_master_and_machine_settings_from_the_agent() {
        let master = table(
            r#"
            network = { dns = ["192.0.2.53"], mtu = 1420 }
            cluster = { master = "mars", anchors = ["192.0.2.1", "mars.example.org"] }
            snapshot.recipient = "age1"
            k3s = { version = "v1.37.1+k3s1", cluster_upgrades = true, args = ["--node-label", "topology.kubernetes.io/zone=lost", "--disable=traefik"] }
            ddns.name = "mars.example.org"
            ingress.enabled = false
            backup.include = ["/srv/mail"]
            "#,
        );
        let agent = table(
            r#"
            network.mtu = 1380
            cluster = { master = "mars", anchors = ["192.0.2.1", "192.0.2.2"] }
            mesh.open_port = false
            snapshot.keep = 0
            k3s = { version = "v1.36.5+k3s1", sha256 = "00", args = ["--node-label=a=b", "--node-label=topology.kubernetes.io/zone=here"] }
            "#,
        );
        let lost = |anchor: &str| anchor == "192.0.2.1";
        let settings = Settings::new(&master, Some(&agent), &lost, None);
        let inherited = r#"
            network.mtu = 1380
            cluster.master = "mars"
            k3s.version = "v1.37.1+k3s1"
            "#;
        assert_eq!(settings.inherited.to_table(), table(inherited));
        let other = r#"
            cluster.anchors = ["192.0.2.2", "mars.example.org"]
            mesh.open_port = false
            snapshot.recipient = "age1"
            k3s.args = ["--disable=traefik", "--node-label=topology.kubernetes.io/zone=here"]
            "#;
        assert_eq!(settings.other, table(other));
        assert_eq!(
            settings.dropped,
            ["k3s.cluster_upgrades", "backup.include", "ddns.name"]
        );
    }

    #[test]
    fn k3s_binary_is_the_local_one() {
        let master = table("k3s.binary = '/old'");
        let agent = table("k3s.binary = '/local'");
        for (agent, option, expected) in [
            (None, None, Some("/old")),
            (Some(&agent), None, Some("/local")),
            (Some(&agent), Some("/option"), Some("/option")),
            (Some(&agent), Some("v1.37.1+k3s1"), None),
        ] {
            let settings = Settings::new(&master, agent, &|_| false, option);
            assert_eq!(settings.k3s_binary, expected.map(PathBuf::from));
        }
    }
}

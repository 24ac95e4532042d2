//! Settings that cannot change while a node runs, because its storage, namespace, pods or cluster
//! were created from them. A reload applies all other changes, and rejects these by name.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use hepto_config::Config;
use hepto_diagnostic::text;
use hepto_sandbox as sandbox;

/// Formatted values by their config key. None of them is secret.
pub type Immutable = BTreeMap<String, String>;

/// Config key of the list of masters.
pub const MASTERS_KEY: &str = "cluster.master";
/// Config key of the kind of uplink.
pub const MODE_KEY: &str = "network.mode";

/// An immutable setting whose value in the config file has changed.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    /// The config key, such as `cluster.pod_cidrs`.
    pub setting: String,
    /// The value in use.
    pub running: String,
    /// The value in the file.
    pub configured: String,
}

impl Change {
    /// Whether a restart can apply it, because it affects only this node's sandbox or uplink. The
    /// node's data or the whole cluster depends on the other settings.
    pub fn needs_only_a_restart(&self) -> bool {
        let setting = self.setting.as_str();
        matches!(
            setting,
            "k3s.enabled" | MODE_KEY | "node.data" | "node.volume_image" | "node.bulk_storage"
        ) || setting.ends_with("_key_file")
    }
}

impl Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Change {
            setting,
            running,
            configured,
        } = self;
        text!(reload_changed_setting, setting, configured, running).fmt(f)
    }
}

/// Extracts the immutable settings from a config.
pub fn immutable(config: &Config) -> Immutable {
    let cluster = &config.cluster;
    let mut fixed: Vec<(&str, String)> = vec![
        ("cluster.name", cluster.name.to_string()),
        (MASTERS_KEY, cluster.masters.to_string()),
        ("cluster.ula", cluster.prefixes.overlay_net_v6().to_string()),
        ("cluster.pod_cidrs", list(&cluster.pod_cidrs)),
        ("cluster.service_cidrs", list(&cluster.service_cidrs)),
        ("mesh.ipv4", cluster.prefixes.overlay_net_v4().to_string()),
        (
            "mesh.addressing",
            cluster.prefixes.addressing().name().to_owned(),
        ),
        (MODE_KEY, config.network.mode.name().to_owned()),
        ("node.name", config.node.name.to_string()),
        ("node.storage", canonical(&config.node.storage)),
        ("k3s.enabled", config.k3s.is_some().to_string()),
    ];
    if config.k3s.is_some() {
        // The sandbox was created with these mounts and masks these directories.
        let data = config.node.data.iter().map(|path| canonical(path));
        fixed.push(("node.data", list(data)));
        fixed.push(("node.volume_image", config.node.volume_image.to_string()));
        // Not canonical, because that changes when the disk is mounted.
        let bulk = config.node.bulk_storage.as_ref();
        let bulk = bulk.map_or("unset".into(), |path| path.display().to_string());
        fixed.push(("node.bulk_storage", bulk));
        let keys = &cluster.key_files;
        for (name, file) in [
            ("cluster.overlay_key_file", Some(&keys.overlay)),
            ("cluster.cluster_key_file", keys.cluster.as_ref()),
            ("cluster.agent_key_file", keys.agent.as_ref()),
        ] {
            if let Some(file) = file {
                fixed.push((name, canonical(&sandbox::mask(file))));
            }
        }
    }
    fixed
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// The forbidden differences between `running` and `configured`. A setting that only one side has
/// is not a change: one of the two versions does not record it, or that key file is no longer
/// configured.
pub fn changes(running: &Immutable, configured: &Immutable) -> Vec<Change> {
    let changed = |(setting, before): (&String, &String)| {
        let configured = configured
            .get(setting)
            .filter(|configured| *configured != before)?;
        (setting != MASTERS_KEY).then(|| Change {
            setting: setting.clone(),
            running: before.clone(),
            configured: configured.clone(),
        })
    };
    running.iter().filter_map(changed).collect()
}

fn list(items: impl IntoIterator<Item: Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}

/// Canonicalizes the path, so that a different spelling is not a change.
fn canonical(path: &Path) -> String {
    let resolved = path.canonicalize();
    resolved.as_deref().unwrap_or(path).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Immutable {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn change_shows_both_values() {
        let before = settings(&[
            ("cluster.pod_cidrs", "[10.42.0.0/16]"),
            ("node.name", "mars"),
        ]);
        let configured = settings(&[
            ("cluster.pod_cidrs", "[10.50.0.0/16]"),
            ("node.name", "mars"),
        ]);
        let found = changes(&before, &configured);
        let masters = |names: &str| settings(&[(MASTERS_KEY, names)]);
        assert_eq!(
            changes(&masters("mars"), &masters("mars, venus, pluto")),
            []
        );
        let expected = Change {
            setting: "cluster.pod_cidrs".into(),
            running: "[10.42.0.0/16]".into(),
            configured: "[10.50.0.0/16]".into(),
        };
        assert_eq!(found, [expected]);
        let text = found[0].to_string();
        assert!(text.contains("[10.42.0.0/16]") && text.contains("[10.50.0.0/16]"));
    }

    #[test]
    fn node_local_settings_need_only_a_restart() {
        let change = |setting: &str| Change {
            setting: setting.into(),
            running: "a".into(),
            configured: "b".into(),
        };
        for setting in ["k3s.enabled", "node.data", "cluster.agent_key_file"] {
            assert!(change(setting).needs_only_a_restart(), "{setting}");
        }
        for setting in ["cluster.pod_cidrs", "node.storage"] {
            assert!(!change(setting).needs_only_a_restart(), "{setting}");
        }
    }

    #[test]
    fn setting_known_to_one_version_is_not_a_change() {
        let before = settings(&[("node.name", "mars"), ("node.gone", "1")]);
        let configured = settings(&[("node.name", "mars"), ("node.fresh", "2")]);
        assert_eq!(changes(&before, &configured), []);
    }
}

//! The config keys that a new node inherits from the cluster.

use std::collections::BTreeMap;

use toml::{Table, Value};

/// ID in a token, section and key. IDs are never changed or reused. Machine-specific settings,
/// such as the path of a k3s binary, are not listed.
const INHERITED: [(u8, &str, &str); 14] = [
    (1, "cluster", "master"),
    (2, "cluster", "masters"),
    (3, "cluster", "anchors"),
    (4, "cluster", "ula"),
    (5, "cluster", "pod_cidrs"),
    (6, "cluster", "service_cidrs"),
    (7, "cluster", "operator"),
    (8, "mesh", "ipv4"),
    (9, "mesh", "addressing"),
    (10, "network", "mtu"),
    (11, "k3s", "enabled"),
    (12, "k3s", "version"),
    (13, "k3s", "sha256"),
    (14, "k3s", "mirror"),
];

/// The config values that a new node inherits from the cluster, by their ID in `INHERITED`.
/// Absent means default.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InheritedSettings(BTreeMap<u8, Value>);

impl InheritedSettings {
    /// Extracts them from a node's config.
    pub fn of(config: &Table) -> InheritedSettings {
        let value = |(id, section, key): &(u8, &str, &str)| {
            Some((*id, config.get(*section)?.get(key)?.clone()))
        };
        InheritedSettings(INHERITED.iter().filter_map(value).collect())
    }

    /// The value of a setting, such as `cluster.anchors`.
    pub fn get(&self, path: &str) -> Option<&Value> {
        self.0.get(&id(path)?)
    }

    /// Sets one of the settings in `INHERITED`, such as `cluster.master`.
    pub fn set(&mut self, path: &str, value: impl Into<Value>) {
        let known = id(path);
        debug_assert!(known.is_some(), "{path} is not a shared setting");
        self.0.extend(known.map(|id| (id, value.into())));
    }

    /// Merges two sets; `overrides` wins.
    #[must_use]
    pub fn with(mut self, overrides: InheritedSettings) -> InheritedSettings {
        self.0.extend(overrides.0);
        self
    }

    /// Resets a setting to its default.
    pub fn remove(&mut self, path: &str) {
        let id = id(path);
        self.0.retain(|other, _| Some(*other) != id);
    }

    /// The settings of one section, in the order of the default config.
    pub fn section(&self, section: &str) -> impl Iterator<Item = (&'static str, &Value)> {
        let ours = INHERITED
            .iter()
            .filter(move |(_, other, _)| *other == section);
        ours.filter_map(|(id, _, key)| Some((*key, self.0.get(id)?)))
    }

    /// The strings of a list setting.
    pub fn texts(&self, path: &str) -> impl Iterator<Item = &str> {
        let values = self.get(path).and_then(Value::as_array);
        values.into_iter().flatten().filter_map(Value::as_str)
    }

    /// Whether the cluster runs k3s, which is the default.
    pub fn is_k3s_enabled(&self) -> bool {
        self.get("k3s.enabled") != Some(&false.into())
    }

    /// The settings that `earlier` lacks or has with another value.
    pub fn changed_since(&self, earlier: &InheritedSettings) -> InheritedSettings {
        let mut changed = self.clone();
        changed
            .0
            .retain(|id, value| earlier.0.get(id) != Some(value));
        changed
    }

    /// Three-way merge: follows each change from `base` to `new`, unless `self` changed it too.
    #[must_use]
    pub fn merge(mut self, base: &InheritedSettings, new: &InheritedSettings) -> InheritedSettings {
        for (id, ..) in &INHERITED {
            if self.0.get(id) == base.0.get(id) {
                self.0.remove(id);
                self.0
                    .extend(new.0.get(id).map(|value| (*id, value.clone())));
            }
        }
        self
    }

    /// The settings as sections of a config file.
    pub fn to_table(&self) -> Table {
        let section = |name: &str| {
            let settings = self.section(name);
            let table: Table = settings.map(|(k, v)| (k.to_owned(), v.clone())).collect();
            (!table.is_empty()).then(|| (name.to_owned(), table.into()))
        };
        INHERITED
            .iter()
            .filter_map(|setting| section(setting.1))
            .collect()
    }

    pub(super) fn by_id(&self) -> impl Iterator<Item = (u8, &Value)> {
        self.0.iter().map(|(id, value)| (*id, value))
    }

    /// Returns `None` for an ID that this release does not know.
    pub(super) fn set_by_id(&mut self, id: u8, value: Value) -> Option<()> {
        INHERITED.iter().find(|(known, ..)| *known == id)?;
        self.0.insert(id, value);
        Some(())
    }
}

fn id(path: &str) -> Option<u8> {
    let (section, key) = path.split_once('.')?;
    let mut known = INHERITED.iter();
    let found = known.find(|(_, its_section, its_key)| (*its_section, *its_key) == (section, key));
    found.map(|(id, ..)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new setting that must be equal on all nodes belongs in the token too.
    #[test]
    fn covers_every_setting_that_config_diff_compares() {
        let compared = hepto_config::SETTINGS.map(|(name, _)| name);
        let given_otherwise = ["cluster.name", "key.overlay", "key.agent"];
        for name in compared
            .iter()
            .filter(|name| !given_otherwise.contains(name))
        {
            assert!(id(name).is_some(), "{name}");
        }
    }

    #[test]
    fn merge_follows_the_cluster_and_keeps_the_owners_edits() {
        let of = |text: &str| InheritedSettings::of(&text.parse().expect("TOML"));
        let base = of("[network]\nmtu = 1400\n[k3s]\nenabled = false");
        let edited = of("[network]\nmtu = 1380\n[k3s]\nenabled = false\nmirror = \"m\"");
        let new = of("[network]\nmtu = 1420\n[k3s]\nversion = \"v\"");
        let merged = of("[network]\nmtu = 1380\n[k3s]\nversion = \"v\"\nmirror = \"m\"");
        assert_eq!(edited.merge(&base, &new), merged);
    }

    #[test]
    fn machine_specific_settings_are_excluded() {
        let config = "[node]\nname = \"grumpy\"\n[cluster]\nname = \"acides\"\nmaster = \"grumpy\"\n\
                      overlay_key_file = \"/etc/hepto/acides.overlay.key\"\n[network]\nmtu = 1420\ninterface = \"ens1\"\n\
                      [k3s]\nbinary = \"/usr/local/bin/k3s\"\nairgap_images = \"/srv/images.tar\"\n";
        let settings = InheritedSettings::of(&config.parse().expect("TOML"));
        assert_eq!(settings.get("cluster.master"), Some(&"grumpy".into()));
        assert_eq!(settings.get("network.mtu"), Some(&1420.into()));
        assert_eq!(settings.0.len(), 2, "{settings:?}");
    }
}

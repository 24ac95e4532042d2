//! What a takeover does with each key of the config. A test fails if a key has no row.

use self::Treatment::{
    Chosen, Derived, Dropped, DroppedWithSection, FromAgent, FromAgentOrDropped, FromMaster,
    Inherited,
};

/// Where the new master's value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// It is the same on all nodes, as in a join token. The agent's value is more recent than the
    /// snapshot's.
    Inherited,
    /// Only the master's config has it, and it holds on any machine.
    FromMaster,
    /// The owner chose it for this machine.
    FromAgent,
    /// Like `FromAgent`. If only the lost master had it, like `Dropped`.
    FromAgentOrDropped,
    /// It ends with the lost machine. The plan and the result name it.
    Dropped,
    /// Like `Dropped`, but another key of its section is named for it.
    DroppedWithSection,
    /// `settings` or `resources` computes it from both configs.
    Derived,
    /// The setup detects it or prompts for it, as for `create`.
    Chosen,
}

/// Every key, as `section.key`.
pub const KEYS: &[(&str, Treatment)] = &[
    ("node.name", Chosen),
    ("node.storage", Chosen),
    ("node.data", Dropped),
    ("node.volume_image", Chosen),
    ("node.bulk_storage", FromAgentOrDropped),
    ("cluster.name", Chosen),
    ("cluster.master", Inherited),
    ("cluster.masters", Inherited),
    ("cluster.anchors", Derived),
    ("cluster.operator", Inherited),
    ("cluster.ula", Inherited),
    ("cluster.pod_cidrs", Inherited),
    ("cluster.service_cidrs", Inherited),
    ("cluster.overlay_key_file", Chosen),
    ("cluster.cluster_key_file", Chosen),
    ("cluster.agent_key_file", Chosen),
    ("network.interface", Chosen),
    ("network.mode", Chosen),
    ("network.addresses", Chosen),
    ("network.gateways", Chosen),
    ("network.mtu", Inherited),
    ("network.dns", FromAgent),
    ("network.firewall", FromAgent),
    ("network.udp_bursts", FromAgent),
    ("network.host_link", FromAgentOrDropped),
    ("network.lan_access", FromAgentOrDropped),
    ("network.open", Dropped),
    ("network.tune_host", Dropped),
    ("mesh.port", Chosen),
    ("mesh.endpoints", Chosen),
    ("mesh.addressing", Inherited),
    ("mesh.ipv4", Inherited),
    ("mesh.open_port", FromAgent),
    ("mesh.relay", FromAgent),
    ("k3s.enabled", Derived),
    ("k3s.version", Derived),
    ("k3s.sha256", Derived),
    ("k3s.binary", Derived),
    ("k3s.args", Derived),
    ("k3s.mirror", Inherited),
    ("k3s.drain", FromMaster),
    ("k3s.upgrade_timeout", FromMaster),
    ("k3s.cluster_upgrades", FromAgentOrDropped),
    ("k3s.ca_file", FromAgentOrDropped),
    ("k3s.airgap_images", FromAgentOrDropped),
    ("limits.memory", Derived),
    ("limits.cpu", Derived),
    ("limits.pids", Derived),
    ("limits.disk", Derived),
    ("limits.bandwidth", Derived),
    ("limits.auto_shaping", FromAgent),
    ("snapshot.recipient", FromMaster),
    ("snapshot.every", FromMaster),
    ("snapshot.keep", FromMaster),
    ("snapshot.space", FromMaster),
    ("snapshot.agents", FromMaster),
    ("snapshot.rate", FromMaster),
    ("backup.space", Dropped),
    ("backup.directory", Dropped),
    ("backup.include", Dropped),
    ("metrics.listen", Dropped),
    ("ddns.name", Dropped),
    ("ddns.provider", DroppedWithSection),
    ("ddns.url", DroppedWithSection),
    ("ddns.username", DroppedWithSection),
    ("ddns.token_file", DroppedWithSection),
    ("ddns.families", DroppedWithSection),
    ("ddns.combine_addresses", DroppedWithSection),
    ("ingress.enabled", Dropped),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use hepto_membership::join_token::InheritedSettings;
    use schemars::generate::SchemaSettings;
    use serde_json::Value;

    use super::*;

    /// The keys of a schema that is a table, or an optional one.
    fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
        let choices = schema["anyOf"].as_array().into_iter().flatten();
        let tables = choices.chain([schema]);
        tables
            .filter_map(|table| table["properties"].as_object())
            .flatten()
    }

    #[test]
    fn every_config_key_has_one_row() {
        let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);
        let schema = settings
            .into_generator()
            .into_root_schema_for::<hepto_config::File>();
        let mut keys = BTreeSet::new();
        for (section, table) in properties(schema.as_value()) {
            keys.extend(properties(table).map(|(key, _)| format!("{section}.{key}")));
        }
        let mut listed: Vec<_> = KEYS.iter().map(|(key, _)| *key).collect();
        listed.sort_unstable();
        assert_eq!(listed, keys.iter().collect::<Vec<_>>());
    }

    #[test]
    fn inherited_keys_are_those_of_a_join_token() {
        for (key, treatment) in KEYS.iter().filter(|(_, treatment)| *treatment != Derived) {
            let config = format!("{key} = 1").parse().unwrap();
            let is_inherited = InheritedSettings::of(&config).get(key).is_some();
            assert_eq!(is_inherited, *treatment == Inherited, "{key}");
        }
    }
}

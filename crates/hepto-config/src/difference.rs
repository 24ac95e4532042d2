//! Comparison of the cluster-wide settings of two nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use hepto_k3s_settings::server_settings::SettingsDigest;
use schemars::JsonSchema;
use serde::Serialize;

use super::shared_settings::{MTU, SERVER_ARGS, SETTINGS, SharedSettings};
use super::{TUNNEL_OVERHEAD, tunnel_mtu};

/// Output of `config diff --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Comparison {
    /// True if no differences were found.
    pub agree: bool,
    /// The node of the first file.
    pub one: ComparedNode,
    /// The node of the second file; absent if the file was compared with the running cluster.
    pub other: Option<ComparedNode>,
    /// The settings that were compared.
    pub compared: Vec<String>,
    /// The settings that differ.
    pub differences: Vec<Difference>,
    /// The settings that could not be compared.
    pub unknown: Vec<UncomparedSetting>,
    /// Effects of reloading the running node with a changed list of masters, one sentence each.
    #[serde(rename = "follows")]
    pub effects: Vec<String>,
}

/// One side of the comparison.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Side")]
pub struct ComparedNode {
    /// The file's path, as specified.
    pub file: String,
    /// The node's name.
    pub node: String,
}

/// A setting that differs between two nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Difference {
    /// The setting, such as `network.mtu`. Keys appear as `key.overlay` and `key.agent`, and are
    /// compared by check value.
    pub setting: String,
    /// The value in the first file.
    pub one: String,
    /// The name of the other node.
    pub node: String,
    /// The value on the other node.
    pub other: String,
    /// The consequence of the difference.
    #[serde(rename = "why")]
    pub reason: String,
}

/// A setting that could not be compared.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Unknown")]
pub struct UncomparedSetting {
    /// The setting, such as `k3s.version`.
    pub setting: String,
    /// The side that lacks the value, and the reason.
    #[serde(rename = "why")]
    pub reason: String,
}

impl Comparison {
    /// Compares the settings of two files.
    pub fn of(
        one_file: &str,
        one: &SharedSettings,
        other_file: &str,
        other: &SharedSettings,
    ) -> Comparison {
        let side = |file: &str, shared: &SharedSettings| ComparedNode {
            file: file.to_owned(),
            // Escape untrusted text before it reaches a terminal.
            node: shared.node.escape_debug().to_string(),
        };
        let mut comparison = Comparison::new(side(one_file, one), Some(side(other_file, other)));
        let are_masters = one.is_ha_master() && other.is_ha_master();
        for (setting, reason) in SETTINGS
            .into_iter()
            .chain(are_masters.then_some(SERVER_ARGS))
        {
            match (one.settings.get(setting), other.settings.get(setting)) {
                (Some(local_value), Some(remote_value)) => {
                    comparison.compare(setting, local_value, &other.node, remote_value, reason);
                }
                (None, None) => {}
                (local_value, _) => {
                    let (file, shared) = match local_value {
                        None => (one_file, one),
                        Some(_) => (other_file, other),
                    };
                    let reason = shared.missing.get(setting);
                    let reason =
                        reason.map_or_else(|| "it is not reported".to_owned(), Clone::clone);
                    comparison.unknown.push(UncomparedSetting {
                        setting: setting.to_owned(),
                        reason: format!("{file}: {reason}"),
                    });
                }
            }
        }
        comparison
    }

    /// Creates an empty comparison.
    pub fn new(one: ComparedNode, other: Option<ComparedNode>) -> Comparison {
        Comparison {
            agree: true,
            one,
            other,
            compared: Vec::new(),
            differences: Vec::new(),
            unknown: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Compares one setting with its value on `node` and records the result.
    pub(crate) fn compare(
        &mut self,
        setting: &str,
        local_value: &str,
        node: &str,
        remote_value: &str,
        reason: &str,
    ) {
        if !self.compared.iter().any(|known| known == setting) {
            self.compared.push(setting.to_owned());
        }
        if local_value == remote_value {
            return;
        }
        self.agree = false;
        self.differences.push(Difference {
            setting: setting.to_owned(),
            one: local_value.to_owned(),
            node: node.escape_debug().to_string(),
            other: remote_value.escape_debug().to_string(),
            reason: reason.to_owned(),
        });
    }

    /// Compares a running node's tunnel MTU with the one that `local` would produce.
    pub fn compare_tunnel(&mut self, local: &SharedSettings, node: &str, mtu: u16) {
        let (setting, reason) = MTU;
        let Some(local_value) = local.settings.get(setting) else {
            return;
        };
        let own = local_value.parse().map_or(0, tunnel_mtu);
        match own == mtu {
            true => self.compare(setting, local_value, node, local_value, reason),
            false => {
                let remote_value = format!("{} (a tunnel of {mtu} bytes)", mtu + TUNNEL_OVERHEAD);
                self.compare(setting, local_value, node, &remote_value, reason);
            }
        }
    }

    /// Compares the server settings of `local` with the digests that the running masters publish,
    /// keyed by master name.
    pub fn compare_server_settings(
        &mut self,
        local: &SharedSettings,
        digests: &BTreeMap<String, String>,
    ) {
        let (setting, reason) = SERVER_ARGS;
        let (Some(own), Some(local_value)) = (&local.server_settings, local.settings.get(setting))
        else {
            return;
        };
        for master in local
            .masters()
            .into_iter()
            .filter(|name| *name != local.node)
        {
            let Some(digest) = digests
                .get(master)
                .and_then(|hex| SettingsDigest::from_hex(hex))
            else {
                self.unknown.push(UncomparedSetting {
                    setting: setting.to_owned(),
                    reason: format!("{master} is not a master yet, or runs an older hepto-node"),
                });
                continue;
            };
            let remote_value = own
                .difference(&digest)
                .map(|flags| format!("another value of {flags}"));
            self.compare(
                setting,
                local_value,
                master,
                remote_value.as_ref().unwrap_or(local_value),
                reason,
            );
        }
    }

    /// Formats the comparison for a terminal.
    pub fn text(&self) -> String {
        let ComparedNode { file, node } = &self.one;
        let other = match &self.other {
            Some(other) => format!("{} ({})", other.node, other.file),
            None => "the running cluster".to_owned(),
        };
        let mut differing: Vec<&str> = self
            .differences
            .iter()
            .map(|difference| difference.setting.as_str())
            .collect();
        differing.dedup();
        let count = self.compared.len();
        let mut out = match differing.len() {
            0 => format!(
                "{node} ({file}) and {other} agree in all {count} settings that were compared\n"
            ),
            some => format!(
                "{node} ({file}) and {other} differ in {some} of {count} settings that all nodes share:\n"
            ),
        };
        for difference in &self.differences {
            let Difference {
                setting,
                one,
                node: other_node,
                other,
                reason,
            } = difference;
            let _ = writeln!(out, "  {setting}: {one} on {node}, {other} on {other_node}");
            let _ = writeln!(out, "    {reason}");
        }
        for UncomparedSetting { setting, reason } in &self.unknown {
            let _ = writeln!(out, "  not compared: {setting} ({reason})");
        }
        if !self.effects.is_empty() {
            let _ = writeln!(
                out,
                "With its new masters, hepto-node reload applies this change:"
            );
        }
        for effect in &self.effects {
            let _ = writeln!(out, "  {effect}");
        }
        out
    }
}

//! The key rotation section of the status report.

use hepto_base::Seconds;
use hepto_base::name::NodeName;
use hepto_mesh::core::Rotation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::{duration, join};

/// Progress of an overlay key rotation, while the previous key is still accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RotationStatus {
    /// Seconds until the previous key expires.
    pub left_s: Seconds,
    /// Nodes that do not have the new key yet.
    pub lacking: Vec<String>,
    /// Those of them whose hepto-node is too old to receive it.
    pub outdated: Vec<String>,
}

impl From<&Rotation> for RotationStatus {
    fn from(rotation: &Rotation) -> Self {
        let names = |names: &[NodeName]| names.iter().map(ToString::to_string).collect();
        RotationStatus {
            left_s: rotation.remaining.into(),
            lacking: names(&rotation.lacking),
            outdated: names(&rotation.outdated),
        }
    }
}

impl RotationStatus {
    /// The lines that `status` shows.
    pub(super) fn lines(&self) -> Vec<String> {
        let remaining = duration(self.left_s);
        let (outdated, waiting): (Vec<&String>, Vec<&String>) = self
            .lacking
            .iter()
            .partition(|name| self.outdated.contains(name));
        let mut lines = match (waiting.as_slice(), self.lacking.len()) {
            (_, 0) => vec![format!(
                "all nodes have the new overlay key; the previous one expires in {remaining}"
            )],
            ([], _) => Vec::new(),
            (waiting, _) => vec![format!(
                "the new overlay key is not yet on {}: each receives it if it is reachable within \
                 {remaining}",
                join(waiting)
            )],
        };
        if !outdated.is_empty() {
            lines.push(format!(
                "too old for the new overlay key: {}. Update hepto-node there within {remaining}",
                join(&outdated)
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_names_nodes_without_the_key() {
        let text = |lacking: &[&str], outdated: &[&str]| {
            let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            let status = RotationStatus {
                left_s: Seconds(3 * 24 * 3600),
                lacking: names(lacking),
                outdated: names(outdated),
            };
            status.lines().join("\n")
        };
        insta::assert_snapshot!(
            [
                text(&[], &[]),
                text(&["doc", "happy", "sleepy"], &["happy"]),
                text(&["happy"], &["happy"])
            ]
            .join("\n\n")
        );
    }
}

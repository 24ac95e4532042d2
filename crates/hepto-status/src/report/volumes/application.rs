//! Whether each application can recover from the loss of a home.

use std::path::Path;

use hepto_base::Seconds;
use hepto_diagnostic::Diagnostic;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::report::format::duration;

/// A namespace whose claims are backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApplicationStatus {
    /// Its name.
    pub namespace: String,
    /// Whether every part has a target.
    pub recoverable: bool,
    /// The estimated seconds of the slowest part's failover; `null` if it is not recoverable.
    pub estimate_s: Option<Seconds>,
    /// Its volumes, grouped by primary.
    pub parts: Vec<ApplicationPart>,
    /// What a recovery would lack or need, such as objects or images.
    pub warnings: Vec<Diagnostic>,
    /// The last `volume rehearse`; `null` if there was none.
    pub rehearsal: Option<RehearsalStatus>,
}

/// The volumes of an application that fail over together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApplicationPart {
    /// The node that holds the live data.
    pub primary: String,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// The nodes in other homes that could take over. A failover selects the first.
    pub targets: Vec<RecoveryTarget>,
    /// Why there is no target; otherwise `null`.
    pub obstacle: Option<Diagnostic>,
    /// Whether the targets run other instances of the same database, so that no backup is needed.
    #[serde(default)]
    pub replicated: bool,
    /// Present and `true` if a backup node is offline, or would be lost with the primary's home.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_force: bool,
    /// Present and `true` if no automatic failover would start, even if it is enabled and has a target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_command: bool,
}

/// A host path, or a claim whose PersistentVolume is not from the local-path provisioner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLocalData {
    /// Its application.
    pub namespace: String,
    /// `NAMESPACE/CLAIM` or `NAMESPACE (hostPath PATH)`.
    pub name: String,
    /// The node that has it.
    pub node: String,
    /// Its path on that node, if known.
    pub path: Option<String>,
}

impl NodeLocalData {
    /// Whether it is inside the volume of this name, which is then a directory in `backup.include`.
    pub fn is_in(&self, volume: &str) -> bool {
        match (volume.split_once(':'), &self.path) {
            (Some((node, directory)), Some(path)) => {
                node == self.node && Path::new(path).starts_with(directory)
            }
            _ => false,
        }
    }
}

/// A node that could take over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryTarget {
    /// Its name.
    pub node: String,
    /// The estimated seconds from the start of a failover until the pods run.
    pub estimate_s: Seconds,
}

/// The result of a rehearsal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RehearsalStatus {
    /// When it ended, in RFC 3339 format.
    pub time: String,
    /// Its age in seconds.
    pub age_s: Seconds,
    /// The node that ran the copy.
    pub node: String,
    /// The seconds until the pods were Ready, or until it failed.
    pub duration_s: Seconds,
    /// Whether it succeeded.
    pub passed: bool,
    /// Whether it ran with `--expect`.
    pub checked: bool,
}

impl ApplicationStatus {
    /// `passed 3 d ago on happy, in 50 s`.
    pub fn rehearsal_text(&self) -> String {
        let Some(last) = &self.rehearsal else {
            return "never".into();
        };
        let age = duration(last.age_s);
        let node = &last.node;
        let time = duration(last.duration_s);
        match (last.passed, last.checked) {
            (false, _) => format!("FAILED {age} ago on {node}"),
            (true, true) => format!("passed {age} ago on {node}, in {time}"),
            (true, false) => format!("passed {age} ago on {node}, in {time}, without --expect"),
        }
    }

    /// The line that `status` shows.
    pub(super) fn text(&self) -> String {
        let mut parts: Vec<_> = self.parts.iter().map(|part| part.text(1)).collect();
        parts.dedup();
        let parts = parts.join(" and ");
        let recovery = if self.recoverable { &parts } else { "BLOCKED" };
        let warnings = if self.warnings.is_empty() {
            ""
        } else {
            " (see volume list)"
        };
        format!(
            "{}: {recovery}{warnings}; last rehearsal: {}",
            self.namespace,
            self.rehearsal_text()
        )
    }
}

impl ApplicationPart {
    /// `on happy in about 2 min, or on dopey in about 3 h`.
    pub fn text(&self, max_targets: usize) -> String {
        if self.targets.is_empty() {
            return "BLOCKED".into();
        }
        if self.replicated {
            return "another instance takes over".into();
        }
        let targets = self.targets.iter().take(max_targets);
        let targets =
            targets.map(
                |RecoveryTarget { node, estimate_s }| match estimate_s.0.div_ceil(60) {
                    minutes @ ..120 => format!("on {node} in about {minutes} min"),
                    minutes => format!("on {node} in about {} h", minutes.div_ceil(60)),
                },
            );
        targets.collect::<Vec<_>>().join(", or ")
    }
}

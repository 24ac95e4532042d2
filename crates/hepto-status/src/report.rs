//! A node's status report and its text form, with one file per section.
//!
//! A command may query a node of a later release, so enums have an `Unknown` variant, and their
//! schema is an unrestricted string.

mod ddns;
pub mod format;
mod history;
mod inventory;
mod k3s;
mod limits;
mod master_snapshot;
mod mesh;
mod node_list;
mod peer;
mod port;
mod problems;
mod rotation;
mod shaping;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod unreachable;
mod uplink;
mod volumes;

use std::iter;
use std::net::SocketAddr;

use derive_more::Display;
use hepto_base::Seconds;
use hepto_cluster_status::Group;
use hepto_diagnostic::{Code, Diagnostic};
use hepto_ingress::status::IngressStatus;
use hepto_master_snapshot::MasterSnapshotStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use ddns::DdnsStatus;
use format::duration;
pub use history::{QUARTER, QUARTERS, SpanState, SpanStatus};
pub use k3s::{CertificateStatus, DatastoreStatus, Download, K3sStatus, PodCheck};
pub use limits::{LimitStatus, LimitsStatus, RateStatus};
pub use mesh::{AnchorContact, AnchorStatus, MeshStatus, RelayedStatus};
pub use node_list::{ListedNode, MemberState, NodeList, removed_nodes};
pub use peer::{Gossip, PeerStatus, peers_text};
pub use port::{PortState, PortStatus};
pub use rotation::RotationStatus;
pub use shaping::{DirectionStatus, ShapingStatus, UploadStatus};
pub use unreachable::{Cause, UnreachableStatus, add_connectivity_problems};
pub use uplink::{
    FirewallState, HostLinkStatus, LinkState, NatStatus, NetworkStatus, UplinkStatus,
};
pub use volumes::{
    ApplicationPart, ApplicationStatus, BackupProgress, BackupStatus, FailoverMode, NodeLocalData,
    OperationStatus, RecoveryTarget, RehearsalStatus, StandbyStatus, StoreStatus, VolumeState,
    VolumeStatus, VolumesStatus,
};

/// The output of `hepto-node status --json`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Version of the running binary.
    pub version: String,
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    /// `master` or `agent`.
    #[schemars(with = "String")]
    pub role: Role,
    /// The supervisor's PID.
    pub pid: u32,
    /// Seconds since the node started.
    pub uptime_s: Seconds,
    /// Whether the binary is on probation after a reload, so that a failure would be rolled back.
    #[serde(default, rename = "on_trial")]
    pub on_probation: bool,
    /// Whether everything that the node is configured to run is ready.
    pub ready: bool,
    /// Whether the node is not ready yet, but no problem is blocking it.
    #[serde(default)]
    pub starting: bool,
    /// The namespace and its uplink.
    pub network: NetworkStatus,
    /// The mesh, as seen from this node.
    pub mesh: MeshStatus,
    /// The supervised k3s; absent when it is not enabled.
    pub k3s: Option<K3sStatus>,
    /// Resource limits and usage.
    pub limits: LimitsStatus,
    /// Snapshots of the master; absent if this node neither creates nor stores them.
    #[serde(default, rename = "snapshot")]
    pub master_snapshot: Option<MasterSnapshotStatus>,
    /// Volumes and their backups; `null` on a node without k3s or without the firewall.
    #[serde(default)]
    pub volumes: Option<VolumesStatus>,
    /// The last 24 hours in whole quarter hours, oldest first. Shorter for a newer node.
    #[serde(default)]
    pub history: Vec<SpanStatus>,
    /// The masters that have a vote in etcd, as this node last saw them. Only its members have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<Vec<String>>,
    /// The DNS name that the node updates; `null` without `[ddns]`.
    #[serde(default)]
    pub ddns: Option<DdnsStatus>,
    /// What visitors get; `null` unless this is an ingress node, or a master of a cluster with
    /// websites.
    #[serde(default)]
    pub ingress: Option<IngressStatus>,
    /// The address at which `metrics.listen` serves the status page; `null` if it is not configured
    /// or not listening.
    #[serde(default)]
    pub page: Option<SocketAddr>,
    /// Current problems and their fixes.
    pub problems: Vec<Diagnostic>,
}

/// A node's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the schema would list each value separately")]
pub enum Role {
    Master,
    Agent,
    #[serde(other)]
    Unknown,
}

/// Codes that mean that other nodes reject this node as a member.
const REJECTION_CODES: [Code; 3] = [
    Code::E_MESH_CLOSED,
    Code::E_MESH_NAME_TAKEN,
    Code::E_MESH_SHUT_OUT,
];

impl Status {
    /// Whether the node reports a problem with this code.
    pub fn has(&self, code: Code) -> bool {
        self.problems.iter().any(|problem| problem.code() == code)
    }

    /// The Kubernetes zone of `node`, if this node knows it.
    pub fn zone(&self, node: &str) -> Option<&str> {
        Some(self.k3s.as_ref()?.zones.get(node)?)
    }

    /// Formats the report for a terminal, to fit on one screen.
    pub fn text(&self) -> String {
        let problems = self.translated_problems();
        self.sections(false) + &problems_text(&self.groups(&problems))
    }

    /// Formats the report with every volume and every problem.
    pub fn full_text(&self) -> String {
        let mut problems = self.translated_problems();
        problems.sort_by_key(|problem| problem.hint);
        let groups: Vec<Group> = problems.iter().map(Group::single).collect();
        self.sections(true) + &problems_text(&groups)
    }

    fn sections(&self, shows_all: bool) -> String {
        let state = match (self.ready, self.starting) {
            (true, _) => "ready",
            (false, true) => "starting",
            (false, false) => "not ready",
        };
        let node = &self.node;
        let role = self.role;
        let cluster = &self.cluster;
        let uptime = duration(self.uptime_s);
        let mut out = format!("{node} ({role}) of {cluster}: {state}, up {uptime}\n");
        out += &section("uplink", self.network.lines());
        let host_link = self.network.host_link.as_ref();
        out += &section("host", host_link.map(HostLinkStatus::text));
        // The operator compares the fingerprint before accepting the node.
        let show_identity = REJECTION_CODES.into_iter().any(|code| self.has(code));
        out += &section("mesh", self.mesh.lines(show_identity));
        out += &section("ddns", self.ddns.as_ref().map(DdnsStatus::text));
        let ingress = self.ingress.iter().flat_map(IngressStatus::lines);
        out += &section("ingress", ingress);
        out += &match &self.k3s {
            Some(k3s) => section("k3s", k3s.lines()) + &section("zone", k3s.zones_text()),
            None => section("k3s", ["not enabled"]),
        };
        for line in self.limits.lines() {
            out += &section("limit", [line]);
        }
        for line in self.limits.shaping.lines() {
            out += &section("internet", [line]);
        }
        // Without k3s on this node the whole cluster may have none, and then no snapshot is
        // expected.
        if let Some(snapshot) = &self.master_snapshot
            && (self.k3s.is_some() || snapshot.last.is_some())
        {
            out += &section("snapshot", [master_snapshot::text(snapshot)]);
        }
        out.extend(self.volumes.as_ref().map(|volumes| volumes.text(shows_all)));
        out
    }
}

fn problems_text(groups: &[Group]) -> String {
    let mut out = String::new();
    for group in groups {
        let problem = &group.headline;
        let kind = if problem.hint { "hint" } else { "problem" };
        out += &section(kind, [format!("[{}] {}", problem.code, problem.what)]);
        out += &section("", problem.fix.iter().map(|fix| format!("fix: {fix}")));
        out += &section("", group.notes(false));
    }
    if groups.iter().any(Group::is_abridged) {
        out += &section("details", ["hepto-node status --all"]);
    }
    out
}

/// Formats indented lines, with `label` in front of the first.
fn section(label: &str, lines: impl IntoIterator<Item: std::fmt::Display>) -> String {
    let rows = iter::once(label).chain(iter::repeat("")).zip(lines);
    let rows =
        rows.map(|(label, line)| hepto_base::plain_text(&format!("  {label:8} {line}")) + "\n");
    rows.collect()
}

#[cfg(test)]
pub(crate) mod tests;

//! A node's status report and its text form, with one file per section.

mod ddns;
pub mod format;
mod history;
mod ingress;
mod k3s;
mod limits;
mod mesh;
mod network;
mod node_list;
mod peer;
mod port;
mod rotation;
mod shaping;
mod snapshot;
mod unreachable;
mod volumes;

use std::fmt::Write as _;
use std::net::SocketAddr;

use hepto_diagnostic::{Code, Diagnostic};
use hepto_master_snapshot::MasterSnapshotStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use ddns::DdnsStatus;
use format::{duration, join};
pub use history::{QUARTER, QUARTERS, SpanState, SpanStatus};
pub use ingress::{DnsNameStatus, HostCertificateStatus, IngressStatus, ReachabilityStatus};
pub use k3s::{CertificateStatus, DatastoreStatus, Download, K3sStatus};
pub use limits::{LimitStatus, LimitsStatus, RateStatus};
pub use mesh::{AnchorStatus, MeshStatus, NOT_CONTACTED, OTHER_FAMILY, RelayedStatus};
pub use network::{HostLinkStatus, NatStatus, NetworkStatus, UplinkStatus};
pub use node_list::{ListedNode, NodeList, removed_nodes};
pub use peer::{PeerStatus, peers_text};
pub use port::PortStatus;
pub use rotation::RotationStatus;
pub use shaping::{DirectionStatus, ShapingStatus, UploadStatus};
pub use unreachable::{UnreachableStatus, add_connectivity_problems};
pub use volumes::{FailoverMode, StoreStatus, VolumeState, VolumeStatus, VolumesStatus};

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
    pub role: String,
    /// The supervisor's PID.
    pub pid: u32,
    /// Seconds since the node started.
    pub uptime_s: u64,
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
    #[serde(default)]
    pub snapshot: Option<MasterSnapshotStatus>,
    /// Volumes and their backups; `null` on a node without k3s or without the firewall.
    #[serde(default)]
    pub volumes: Option<VolumesStatus>,
    /// The last 24 hours in whole quarter hours, oldest first. Shorter for a newer node.
    #[serde(default)]
    pub history: Vec<SpanStatus>,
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

/// Codes that mean that other nodes reject this node as a member.
const REJECTION_CODES: [Code; 3] = [
    Code::E_MESH_CLOSED,
    Code::E_MESH_NAME_TAKEN,
    Code::E_MESH_SHUT_OUT,
];

impl Status {
    /// The Kubernetes zone of `node`, if this node knows it.
    pub fn zone(&self, node: &str) -> Option<&str> {
        Some(self.k3s.as_ref()?.zones.get(node)?)
    }

    /// Formats the report for a terminal, to fit on one screen.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let state = match (self.ready, self.starting) {
            (true, _) => "ready",
            (false, true) => "starting",
            (false, false) => "not ready",
        };
        let _ = writeln!(
            out,
            "{} ({}) of {}: {state}, up {}",
            self.node,
            self.role,
            self.cluster,
            duration(self.uptime_s)
        );
        let uplink = &self.network.uplink;
        let _ = writeln!(
            out,
            "  uplink   {} on {}: {}",
            uplink.kind, uplink.parent, uplink.state
        );
        let _ = writeln!(out, "           {}", join(&self.network.addresses));
        if let Some(nat) = &self.network.nat {
            let ports = match nat.forwarded.as_slice() {
                [] => "no port".to_owned(),
                ports => join(ports),
            };
            let _ = writeln!(out, "           {ports} forwarded through {}", nat.link);
        }
        if let Some(link) = &self.network.host_link {
            let targets = match link.host.as_slice() {
                [] => "no address of the host".to_owned(),
                addresses => join(addresses),
            };
            let _ = writeln!(out, "  host     {}: routes to {targets}", link.link);
        }
        let mesh = &self.mesh;
        let _ = writeln!(
            out,
            "  mesh     {} of {} nodes reachable, UDP port {}, MTU {}",
            mesh.reachable,
            mesh.members,
            mesh.port_text(),
            mesh.mtu
        );
        let _ = writeln!(out, "           {}", join(&mesh.addresses));
        // The operator compares this fingerprint before accepting the node.
        let is_rejection = |problem: &Diagnostic| REJECTION_CODES.contains(&problem.code());
        if self.problems.iter().any(is_rejection) {
            let _ = writeln!(out, "           identity {}", mesh.identity);
        }
        for anchor in &mesh.anchors {
            let _ = writeln!(out, "           anchor {} {}", anchor.anchor, anchor.state);
        }
        for line in unreachable::lines(&mesh.unreached) {
            let _ = writeln!(out, "           {line}");
        }
        for line in mesh.rotation.iter().flat_map(RotationStatus::lines) {
            let _ = writeln!(out, "           {line}");
        }
        for port in &mesh.open_port {
            let _ = writeln!(out, "           {}", port.text);
        }
        for RelayedStatus { between, bytes } in &mesh.relayed {
            let [one, other] = between;
            let _ = writeln!(
                out,
                "           relays between {one} and {other}: {}",
                format::bytes(*bytes)
            );
        }
        if let Some(ddns) = &self.ddns {
            let _ = writeln!(out, "  ddns     {}", ddns.text());
        }
        let ingress = self.ingress.iter().flat_map(IngressStatus::lines);
        for (index, line) in ingress.enumerate() {
            let label = if index == 0 { "ingress" } else { "" };
            let _ = writeln!(out, "  {label:8} {line}");
        }
        match &self.k3s {
            Some(k3s) => {
                let pid = k3s
                    .pid
                    .map(|pid| format!(", process {pid}"))
                    .unwrap_or_default();
                let _ = writeln!(
                    out,
                    "  k3s      {} since {}{pid}, {} restarts",
                    k3s.state,
                    duration(k3s.since_s),
                    k3s.restarts
                );
                for line in k3s.detail.iter().chain(&k3s.certificates_text()) {
                    let _ = writeln!(out, "           {line}");
                }
                if let Some(zones) = k3s.zones_text() {
                    let _ = writeln!(out, "  zone     {zones}");
                }
            }
            None => out += "  k3s      not enabled\n",
        }
        for line in self.limits.lines() {
            let _ = writeln!(out, "  limit    {line}");
        }
        for line in self.limits.shaping.lines() {
            let _ = writeln!(out, "  internet {line}");
        }
        // Without k3s on this node the whole cluster may have none, and then no snapshot is
        // expected.
        if let Some(snapshot) = &self.snapshot
            && (self.k3s.is_some() || snapshot.last.is_some())
        {
            let _ = writeln!(out, "  snapshot {}", snapshot::text(snapshot));
        }
        out.extend(self.volumes.as_ref().map(VolumesStatus::text));
        // Problems that need action come before hints.
        let (hints, urgent): (Vec<&Diagnostic>, _) =
            self.problems.iter().partition(|it| it.code().is_hint());
        for problem in urgent.into_iter().chain(hints) {
            let kind = if problem.code().is_hint() {
                "hint   "
            } else {
                "problem"
            };
            let _ = writeln!(out, "  {kind}  [{}] {}", problem.code(), problem.message());
            if let Some(fix) = problem.fix() {
                let _ = writeln!(out, "           fix: {fix}");
            }
        }
        out
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use hepto_diagnostic::diagnostic;

    pub(crate) use super::peer::tests::sample as peer;
    pub(crate) use super::volumes::tests::sample as sample_volumes;
    use super::*;

    #[test]
    fn one_screen() {
        insta::assert_snapshot!(sample().text());
    }

    /// Between an upgrade and the reload, the new binary queries a node that runs the old one.
    #[test]
    fn parses_status_of_released_versions() {
        for release in hepto_tests::releases() {
            let read = |name| hepto_tests::read_list(&release, name).concat();
            let status: Status = serde_json::from_str(&read("run/status.json")).expect("a status");
            assert_eq!((&*status.cluster, &*status.node), ("labo", "grumpy"));
            assert!(status.k3s.is_some() && status.mesh.addresses.len() == 2);
            let peers: Vec<PeerStatus> =
                serde_json::from_str(&read("run/peers.json")).expect("its peers");
            assert!(peers.iter().any(|peer| peer.name == "sleepy"));
        }
    }

    #[test]
    fn text_distinguishes_starting_from_not_ready_and_hints_from_problems() {
        let mut status = sample();
        assert!(status.text().contains("acides: not ready"));
        assert!(status.text().contains("  problem  [E-MESH-ANCHORS]"));
        assert!(!status.text().contains("identity"));
        status.problems[0] = diagnostic!(E_MESH_CLOSED);
        assert!(status.text().contains("  identity mzxw6ytb"));
        status.starting = true;
        status.problems[0] = diagnostic!(W_NODE_DRAINED);
        assert!(status.text().contains("acides: starting"));
        assert!(status.text().contains("  hint     [W-NODE-DRAINED]"));
        status.ready = true;
        assert!(status.text().contains("acides: ready"));
    }

    #[test]
    fn no_snapshot_is_expected_without_k3s() {
        let mut status = sample();
        status.role = "agent".into();
        let snapshot = status.snapshot.as_mut().expect("a snapshot status");
        (snapshot.last, snapshot.age_s, snapshot.size, snapshot.kept) = (None, None, None, 0);
        assert!(status.text().contains("snapshot none yet"));
        status.k3s = None;
        assert!(!status.text().contains("snapshot"), "{}", status.text());
        status.snapshot = sample().snapshot;
        assert!(status.text().contains("snapshot latest"));
    }

    pub(crate) fn sample() -> Status {
        Status {
            version: "0.1.0".into(),
            cluster: "acides".into(),
            node: "grumpy".into(),
            role: "master".into(),
            pid: 1234,
            uptime_s: 7_260,
            on_probation: false,
            ready: false,
            starting: false,
            network: NetworkStatus {
                namespace: "hepto-acides.grumpy".into(),
                uplink: UplinkStatus {
                    kind: "ipvlan".into(),
                    parent: "ens1".into(),
                    state: "up".into(),
                },
                addresses: vec![
                    "2001:db8:1::1/64".parse().expect("v6"),
                    "192.168.1.123/24".parse().expect("v4"),
                ],
                firewall: "on".into(),
                tune_host: None,
                nat: None,
                host_link: Some(HostLinkStatus {
                    link: "hepto-grum1f3a9".into(),
                    host: vec!["192.168.1.10".parse().expect("v4")],
                    node: vec!["192.168.1.123".parse().expect("v4")],
                }),
            },
            mesh: MeshStatus {
                identity: "mzxw6ytbmzxw6ytbmzxw6ytbmzxw6ytb".into(),
                addresses: vec![
                    "fd00::9".parse().expect("v6"),
                    "10.44.7.9".parse().expect("v4"),
                ],
                port: 51820,
                configured_port: Some(51820),
                mtu: 1320,
                offload: vec!["tso".into()],
                members: 3,
                reachable: 1,
                unreached: vec![
                    UnreachableStatus {
                        name: "dopey".into(),
                        for_s: 7_200,
                        reason: "silent".into(),
                        relay_off: None,
                    },
                    UnreachableStatus {
                        name: "sleepy".into(),
                        for_s: 20,
                        reason: "asked".into(),
                        relay_off: None,
                    },
                ],
                anchors: vec![
                    AnchorStatus {
                        anchor: "[2001:db8:1::1]:51820".into(),
                        answers: None,
                        state: "is this node".into(),
                    },
                    AnchorStatus {
                        anchor: "sleepy.example.org:51820".into(),
                        answers: Some(false),
                        state: "was not asked yet".into(),
                    },
                ],
                open_port: vec![PortStatus {
                    address: "192.168.1.123".parse().expect("v4"),
                    router: "192.168.1.1".parse().expect("v4"),
                    state: "open".into(),
                    protocol: Some("UPnP".into()),
                    endpoint: Some("203.0.113.5:51820".parse().expect("an endpoint")),
                    text: "the router 192.168.1.1 forwards 203.0.113.5:51820 to this node (UPnP)"
                        .into(),
                }],
                rotation: Some(RotationStatus {
                    left_s: 2_500_000,
                    lacking: vec!["dopey".into()],
                    outdated: Vec::new(),
                }),
                relayed: vec![RelayedStatus {
                    between: ["happy".into(), "sleepy".into()],
                    bytes: 7 << 20,
                }],
                relayed_bytes: 9 << 20,
                refused: Default::default(),
            },
            k3s: Some(K3sStatus {
                state: "ready".into(),
                since_s: 7_000,
                pid: Some(1300),
                restarts: 0,
                ready: true,
                upgrade: None,
                detail: None,
                download: None,
                certificate: Some(CertificateStatus {
                    file: "/srv/grumpy/rancher/agent/client-kubelet.crt".into(),
                    expires: 1_827_075_620,
                }),
                ca_certificate: Some(CertificateStatus {
                    file: "/srv/grumpy/rancher/server/tls/client-ca.crt".into(),
                    expires: 2_110_899_620,
                }),
                datastore: Some(DatastoreStatus {
                    bytes: 24 << 20,
                    quota_bytes: Some(2 << 30),
                }),
                server_settings: Default::default(),
                zones: [
                    ("dopey", "grumpy"),
                    ("grumpy", "grumpy"),
                    ("sleepy", "attic"),
                ]
                .map(|(node, zone)| (node.into(), zone.into()))
                .into(),
            }),
            limits: LimitsStatus {
                memory_bytes: LimitStatus {
                    limit: Some(4 << 30),
                    used: Some(3 << 30),
                    hit: Some(2),
                    machine: Some(8 << 30),
                },
                cpu_thousandths: LimitStatus {
                    limit: Some(1500),
                    used: None,
                    hit: Some(0),
                    machine: Some(4000),
                },
                up: RateStatus {
                    limit_bits_s: Some(20_000_000),
                    bytes: Some(1 << 20),
                    dropped: Some(7),
                },
                ..LimitsStatus::default()
            },
            snapshot: Some(MasterSnapshotStatus {
                last: Some("grumpy-20261124T170020Z.age".into()),
                age_s: Some(7_300),
                size: Some(34_000_000),
                kept: 3,
                bytes: 99_000_000,
                wanted: 2,
                every_s: Some(21_600),
                on: vec!["dopey".into(), "sleepy".into()],
                next_in_s: Some(14_300),
                doing: None,
                rejected_connections: 0,
            }),
            volumes: Some(sample_volumes()),
            ddns: None,
            ingress: None,
            history: Vec::new(),
            page: None,
            problems: vec![Diagnostic::received(
                Code::E_MESH_ANCHORS,
                "no anchor answers",
                Some("check that UDP port 51820 is open"),
            )],
        }
    }
}

//! Builds the reports of `status` and `peers` from the state of the components.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_config::{Config, FirewallMode};
use hepto_mesh::core::{self, AnchorState, GossipState};
use hepto_mesh_io::driver::Report;
use hepto_net::{ShaperStats, Tuning, UplinkState};
use hepto_status::{
    AnchorContact, AnchorStatus, FirewallState, Gossip, HostLinkStatus, K3sStatus, LinkState,
    MeshStatus, NatStatus, NetworkStatus, PeerStatus, PortStatus, RelayedStatus, Role,
    RotationStatus, SpanState, Status, UnreachableStatus, UplinkStatus,
};
use hepto_tunnel::{Counters, Offload, PeerReport, RelayReport};
use ipnet::IpNet;

use super::EventLoop;

impl EventLoop<'_> {
    /// Builds the full status from the mesh thread's `report` and the kernel's traffic counters.
    pub(super) fn status(&self, report: &Report, shaped: &ShaperStats) -> Status {
        let config = self.setup.config;
        let workload = &self.parts.workload;
        let mesh = &report.core;
        let k3s = workload.report(config).map(|k3s| K3sStatus {
            server_settings: self.core.server_settings(),
            ..k3s
        });
        let uplink = uplink_status(config, self.parent(), self.parts.network.uplink());
        let sections = self.services.sections();
        let problems = self.problems(report, &uplink, &sections);
        let ready = uplink.state == LinkState::Up && k3s.as_ref().is_none_or(|k3s| k3s.ready);
        let is_blocked = uplink.state != LinkState::Up
            || workload.paused().is_some()
            || !workload.problems(config).is_empty();
        Status {
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: config.cluster.name.to_string(),
            node: config.node.name.to_string(),
            role: if config.is_master() {
                Role::Master
            } else {
                Role::Agent
            },
            pid: std::process::id(),
            uptime_s: self.started.elapsed().into(),
            on_probation: self.process.manager.is_on_probation(),
            ready,
            starting: !ready && !is_blocked,
            network: NetworkStatus {
                namespace: config.namespace(),
                uplink,
                addresses: self.uplink_addresses(),
                firewall: match config.network.firewall {
                    FirewallMode::On => FirewallState::On,
                    FirewallMode::None => FirewallState::Off,
                },
                tune_host: self.parts.network.tuning().as_ref().map(tuning),
                host_link: self.parts.network.host_link().map(|link| HostLinkStatus {
                    link: link.name.clone(),
                    host: link.host.clone(),
                    node: link.node.clone(),
                }),
                nat: self.parts.network.nat().map(NatStatus::from),
            },
            mesh: MeshStatus {
                identity: mesh.fingerprint.clone(),
                addresses: mesh.addresses.clone(),
                port: self.parts.tunnel.port(),
                configured_port: Some(config.mesh.port),
                mtu: config.tunnel_mtu(),
                offload: offload(self.parts.tunnel.offload()),
                members: mesh.members.len() + 1,
                reachable: mesh.members.iter().filter(|member| member.live).count() + 1,
                unreached: mesh
                    .members
                    .iter()
                    .filter_map(UnreachableStatus::of)
                    .collect(),
                anchors: mesh.anchors.iter().map(anchor_status).collect(),
                open_port: self
                    .parts
                    .port
                    .outcomes()
                    .iter()
                    .map(PortStatus::from)
                    .collect(),
                rotation: mesh.rotation.as_ref().map(RotationStatus::from),
                relayed: self.relayed(mesh),
                relayed_bytes: self.parts.tunnel.counters().relayed_bytes,
                refused: rejected_packets(report, &self.parts.tunnel.counters()),
            },
            k3s,
            limits: self.limits.status(config, shaped, self.shaping.status()),
            master_snapshot: sections.master_snapshot,
            volumes: sections.volumes,
            history: self.history.report(),
            voters: sections.voters,
            ddns: sections.ddns,
            ingress: sections.ingress,
            page: self.http_server.page(),
            problems,
        }
    }

    /// Records the node's state in the history. A node that is still starting counts as off.
    pub(super) fn record_history(&mut self) {
        let config = self.setup.config;
        let workload = &self.parts.workload;
        let uplink = uplink_status(config, self.parent(), self.parts.network.uplink());
        let state = match self.core.reachable() {
            _ if uplink.state != LinkState::Up => SpanState::Disconnected,
            (0, known) if known > 0 => SpanState::Disconnected,
            _ if workload.paused().is_some() => SpanState::Paused,
            _ if workload.report(config).is_none_or(|k3s| k3s.ready) => SpanState::Healthy,
            _ if workload.problems(config).is_empty() => SpanState::Off,
            _ => SpanState::NotReady,
        };
        self.history.record(state);
    }

    /// The pairs of nodes for which this node relays.
    fn relayed(&self, mesh: &core::Report) -> Vec<RelayedStatus> {
        let name = |public_key: [u8; 32]| {
            let mut members = mesh.members.iter();
            let member = members.find(|member| member.public_key == public_key)?;
            Some(member.name.to_string())
        };
        let pairs = self.parts.tunnel.relayed().into_iter();
        let status = |pair: RelayReport| {
            let [one, other] = pair.between.map(name);
            Some(RelayedStatus {
                between: [one?, other?],
                bytes: pair.bytes,
            })
        };
        pairs.filter_map(status).collect()
    }

    /// The configured addresses and those from SLAAC, whose prefix length is always 64 (RFC 4862).
    fn uplink_addresses(&self) -> Vec<IpNet> {
        let network = &self.setup.config.network;
        if let Some(nat) = self.parts.network.nat() {
            return nat.addresses.into_iter().map(IpNet::from).collect();
        }
        let is_configured =
            |address: &IpAddr| network.addresses.iter().any(|net| net.addr() == *address);
        let autoconfigured = self
            .core
            .usable()
            .iter()
            .filter(|address| address.is_ipv6() && !is_configured(address));
        let autoconfigured = autoconfigured.filter_map(|address| IpNet::new(*address, 64).ok());
        let configured = network.addresses.iter().copied();
        configured.chain(autoconfigured).collect()
    }

    /// The status of each peer, as seen from this node.
    pub(super) fn peer_statuses(&self, report: &Report) -> Vec<PeerStatus> {
        let tunnel: BTreeMap<[u8; 32], PeerReport> = self
            .parts
            .tunnel
            .peers()
            .into_iter()
            .map(|peer| (peer.public_key, peer))
            .collect();
        let status = |member: &core::Member| {
            let peer = tunnel.get(&member.public_key);
            let [rx_bits_s, tx_bits_s] = self.rates.get(&member.public_key);
            let measured = if member.live { peer } else { None };
            PeerStatus {
                name: member.name.to_string(),
                addresses: member.addresses.clone(),
                public_key: STANDARD.encode(member.public_key),
                endpoint: peer.and_then(|peer| peer.endpoint),
                relay: member.relay.as_ref().map(ToString::to_string),
                endpoints: member
                    .endpoints
                    .iter()
                    .map(|endpoint| endpoint.address)
                    .collect(),
                handshake_age_s: peer
                    .and_then(|peer| peer.handshake_age)
                    .map(|age| age.into()),
                session: member.live,
                rtt_ms: measured
                    .and_then(|peer| peer.round_trip)
                    .map(|rtt| rtt.as_micros() as f64 / 1e3),
                loss_percent: measured
                    .and_then(|peer| peer.loss)
                    .map(|loss| f64::from(loss) / 10.0),
                mtu: member.mtu,
                path_mtu: peer.and_then(|peer| peer.path_mtu),
                rx_bytes: peer.map_or(0, |peer| peer.rx_bytes),
                tx_bytes: peer.map_or(0, |peer| peer.tx_bytes),
                rx_bits_s,
                tx_bits_s,
                gossip: match member.gossip {
                    GossipState::Alive => Gossip::Alive,
                    GossipState::Suspect => Gossip::Suspect,
                    GossipState::Absent => Gossip::Absent,
                },
            }
        };
        report.core.members.iter().map(status).collect()
    }
}

fn uplink_status(config: &Config, parent: &str, state: UplinkState) -> UplinkStatus {
    UplinkStatus {
        kind: config.network.mode.name().into(),
        parent: parent.to_owned(),
        state: match state {
            UplinkState::Up { parent_up, .. } if parent_up => LinkState::Up,
            UplinkState::Up { .. } => LinkState::Down,
            UplinkState::WaitingForParent | UplinkState::Refused => LinkState::Waiting,
        },
    }
}

pub(super) fn tuning(tuning: &Tuning) -> String {
    match tuning {
        Tuning::Absent => "absent",
        Tuning::Off => "off",
        Tuning::Owner => "owner",
        Tuning::Unlocked | Tuning::On => "on",
        Tuning::Refused(_) => "refused",
    }
    .into()
}

fn offload(offload: Offload) -> Vec<String> {
    let features = [
        ("tso", offload.tso),
        ("uso", offload.uso),
        ("udp_segment", offload.udp_segment),
        ("udp_gro", offload.udp_gro),
    ];
    let used = features.into_iter().filter(|(_, used)| *used);
    used.map(|(name, _)| name.to_owned()).collect()
}

fn anchor_status(report: &core::AnchorReport) -> AnchorStatus {
    let has_ipv6 = report.addresses.iter().any(SocketAddr::is_ipv6);
    let state = match report.state {
        AnchorState::Responsive => AnchorContact::Responsive,
        AnchorState::Unresponsive => AnchorContact::Unresponsive,
        AnchorState::Unresolved => AnchorContact::Unresolved,
        AnchorState::Obsolete => AnchorContact::Obsolete,
        AnchorState::Pending => AnchorContact::Pending,
        AnchorState::OtherFamily if has_ipv6 => AnchorContact::Ipv6Only,
        AnchorState::OtherFamily => AnchorContact::Ipv4Only,
        AnchorState::ThisNode => AnchorContact::ThisNode,
    };
    AnchorStatus {
        anchor: report.anchor.to_string(),
        answers: (state != AnchorContact::ThisNode).then_some(state == AnchorContact::Responsive),
        state,
    }
}

/// Counts of rejected packets by reason, without the zero counts.
fn rejected_packets(report: &Report, tunnel: &Counters) -> BTreeMap<String, u64> {
    let counters = &report.core.counters;
    let inbox = &report.inbox;
    let all = [
        ("mesh_garbage", inbox.garbage),
        ("mesh_foreign_key", inbox.foreign_key),
        (
            "mesh_queue_full",
            inbox.peers_dropped + inbox.others_dropped,
        ),
        ("mesh_undecryptable", counters.undecryptable),
        ("mesh_malformed", counters.malformed),
        ("mesh_replayed", counters.replayed),
        ("mesh_unasked", counters.unsolicited),
        ("mesh_bad_token", counters.bad_token),
        ("mesh_limited", counters.limited),
        ("mesh_records_bad", counters.records_bad),
        ("mesh_records_refused", counters.records_refused),
        ("mesh_statements_refused", counters.statements_refused),
        ("tunnel_no_peer", tunnel.no_peer),
        ("tunnel_no_session", tunnel.no_session),
        ("tunnel_unroutable", tunnel.unroutable),
        ("tunnel_spoofed", tunnel.spoofed),
        ("tunnel_malformed", tunnel.malformed),
        ("tunnel_unauthentic", tunnel.unauthentic),
        ("tunnel_unknown_session", tunnel.unknown_session),
        ("tunnel_handshakes_refused", tunnel.handshakes_refused),
        ("tunnel_rate_limited", tunnel.rate_limited),
        ("tunnel_relay_limited", tunnel.relay_limited),
    ];
    all.into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(reason, count)| (reason.to_string(), count))
        .collect()
}

//! Unreachable nodes: duration, cause and fix.

use hepto_base::Seconds;
use hepto_diagnostic::{Code, Diagnostic, diagnostic, text};
use hepto_mesh::core::{AnchorReport, AnchorState, Member, Report, UnreachableReason};
use hepto_net::egress::UdpEgress;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Status;
use super::format::join_texts;

/// Codes that mean that a running node, or every node, is unreachable.
const CONNECTIVITY_CODES: [Code; 6] = [
    Code::E_MESH_ANCHOR_FAMILY,
    Code::E_MESH_UDP,
    Code::W_MESH_ALONE,
    Code::W_MESH_CLOSED,
    Code::W_MESH_FAMILY,
    Code::W_MESH_SESSION,
];

/// An unreachable node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "UnreachedStatus")]
pub struct UnreachableStatus {
    /// Its name.
    pub name: String,
    /// Seconds since its last session, or since it became known.
    pub for_s: Seconds,
    /// `asked`: connecting for less than a minute. `offline`: this node has no uplink. `alone`: no
    /// other node is reachable either. `no-session`: it responds, but no session is established.
    /// `no-common-family`: one node has only IPv4 and the other only IPv6. `closed`: other nodes
    /// can reach it. `silent`: no node can reach it. `unknown`: it does not respond, and no other
    /// node has more information.
    #[schemars(with = "String")]
    pub reason: Cause,
    /// A node that can reach it and could relay, if its owner enabled `mesh.relay`.
    #[serde(default)]
    pub relay_off: Option<String>,
}

/// See [`UnreachableStatus::reason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the schema would list each value separately")]
pub enum Cause {
    #[serde(rename = "asked")]
    Connecting,
    Offline,
    #[serde(rename = "alone")]
    Isolated,
    NoSession,
    NoCommonFamily,
    #[serde(rename = "closed")]
    Blocked,
    #[serde(rename = "silent")]
    PeerOffline,
    #[serde(other)]
    Unknown,
}

impl UnreachableStatus {
    /// Returns `None` if the member is reachable.
    pub fn of(member: &Member) -> Option<UnreachableStatus> {
        let unreachable = member.unreachable.as_ref()?;
        let reason = match unreachable.reason {
            UnreachableReason::Connecting => Cause::Connecting,
            UnreachableReason::Offline => Cause::Offline,
            UnreachableReason::Isolated => Cause::Isolated,
            UnreachableReason::NoSession => Cause::NoSession,
            UnreachableReason::NoCommonFamily { .. } => Cause::NoCommonFamily,
            UnreachableReason::Blocked => Cause::Blocked,
            UnreachableReason::PeerOffline => Cause::PeerOffline,
            UnreachableReason::Unknown => Cause::Unknown,
        };
        Some(UnreachableStatus {
            name: member.name.to_string(),
            for_s: unreachable.time.into(),
            reason,
            relay_off: unreachable.refused_by.as_ref().map(ToString::to_string),
        })
    }
}

impl Status {
    /// Whether connectivity to other nodes needs attention. A node that is simply switched off does
    /// not count.
    pub fn has_connectivity_problem(&self) -> bool {
        let is_isolated = self.mesh.reachable <= 1;
        CONNECTIVITY_CODES.into_iter().any(|code| self.has(code))
            || is_isolated && self.has(Code::E_MESH_ANCHORS)
    }
}

/// One line per reason, for the unreachable nodes that no problem covers.
pub(super) fn lines(unreachable: &[UnreachableStatus]) -> Vec<String> {
    let reasons = [
        (Cause::Connecting, "not reached yet"),
        (Cause::Offline, "unreachable without an uplink"),
    ];
    let line = |(reason, text)| {
        let nodes = unreachable.iter().filter(|node| node.reason == reason);
        let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("{text}: {}", names.join(", ")))
    };
    reasons.into_iter().filter_map(line).collect()
}

/// Adds the problems about unreachable nodes to those that the mesh reports itself. `port` is the
/// mesh port, and `egress` is the result of the egress probe.
pub fn add_connectivity_problems(
    problems: &mut Vec<Diagnostic>,
    mesh: &Report,
    port: u16,
    egress: UdpEgress,
) {
    clear_if_no_response_is_expected(problems, &mesh.anchors);
    let is_about_anchors = |problem: &Diagnostic| problem.code() == Code::E_MESH_ANCHORS;
    let anchors_unresponsive = problems.iter().any(is_about_anchors);
    let isolated = isolation_problem(&mesh.members, anchors_unresponsive, egress);
    if isolated.as_ref().map(Diagnostic::code) == Some(Code::E_MESH_UDP) {
        // The anchors are not at fault.
        problems.retain(|problem| problem.code() != Code::E_MESH_ANCHORS);
    }
    let anchors_problem = problems.iter_mut().find(|known| is_about_anchors(known));
    if let Some(anchors_problem) = anchors_problem
        && is_isolated(&mesh.members)
    {
        *anchors_problem = with_egress(anchors_problem.clone(), egress);
    }
    problems.extend(isolated);
    problems.extend(anchor_problem(&mesh.anchors, &mesh.members));
    problems.extend(unreachable_problems(&mesh.members, port));
}

/// Only an anchor's response clears `E-MESH-ANCHORS`. Behind a router without hairpinning none
/// comes from the node's own public address, even after a peer has observed the node there.
/// Nor does one come from a lost master.
fn clear_if_no_response_is_expected(problems: &mut Vec<Diagnostic>, anchors: &[AnchorReport]) {
    let is_never_contacted = |anchor: &AnchorReport| {
        matches!(
            anchor.state,
            AnchorState::ThisNode | AnchorState::OtherFamily
        )
    };
    let is_obsolete = |anchor: &AnchorReport| anchor.state == AnchorState::Obsolete;
    if anchors.iter().all(is_never_contacted) || anchors.iter().any(is_obsolete) {
        problems.retain(|problem| problem.code() != Code::E_MESH_ANCHORS);
    }
}

fn is_isolated(members: &[Member]) -> bool {
    !members.iter().any(|member| member.live)
}

/// Appends the result of the egress probe to the message, if it is conclusive.
fn with_egress(problem: Diagnostic, egress: UdpEgress) -> Diagnostic {
    let message = problem.message_text().clone();
    problem.with_message(match egress {
        UdpEgress::Open => text!(egress_open, message),
        UdpEgress::NoResponse => text!(egress_no_response, message),
        UdpEgress::Blocked { .. } | UdpEgress::Unknown => message,
    })
}

/// Reports that no anchor can be contacted. A node that is an anchor itself, or that has a peer
/// anyway, needs none.
fn anchor_problem(anchors: &[AnchorReport], members: &[Member]) -> Option<Diagnostic> {
    let is_stuck = is_isolated(members)
        && !anchors.is_empty()
        && anchors
            .iter()
            .all(|anchor| anchor.state == AnchorState::OtherFamily);
    is_stuck.then(|| diagnostic!(E_MESH_ANCHOR_FAMILY))
}

/// One problem for each node that is unreachable while others are reachable.
fn unreachable_problems(members: &[Member], port: u16) -> Vec<Diagnostic> {
    let problem = |member: &Member| {
        let unreachable = member.unreachable.as_ref()?;
        let peer = &member.name;
        let time = unreachable.time;
        // Another node could relay their packets.
        let (no_relay, enable_relay) = match &unreachable.refused_by {
            Some(relay) => (
                text!(relay_disabled_on, relay),
                text!(relay_enable_on, relay),
            ),
            None => (text!(relay_unavailable), text!(relay_enable_anywhere)),
        };
        match unreachable.reason {
            // `isolation_problem` reports `Isolated` once for all members.
            UnreachableReason::Connecting
            | UnreachableReason::Offline
            | UnreachableReason::Isolated => None,
            UnreachableReason::NoSession => Some(diagnostic!(W_MESH_SESSION, peer, time)),
            UnreachableReason::NoCommonFamily { ipv6 } => {
                let (peer_family, own_family) = match ipv6 {
                    true => ("IPv6", "IPv4"),
                    false => ("IPv4", "IPv6"),
                };
                Some(diagnostic!(
                    W_MESH_FAMILY,
                    peer,
                    time,
                    peer_family,
                    own_family,
                    no_relay,
                    enable_relay
                ))
            }
            UnreachableReason::Blocked => Some(diagnostic!(
                W_MESH_CLOSED,
                peer,
                time,
                port,
                no_relay,
                enable_relay
            )),
            UnreachableReason::PeerOffline => {
                Some(diagnostic!(W_MESH_SILENT::everywhere, peer, time))
            }
            UnreachableReason::Unknown => {
                Some(diagnostic!(W_MESH_SILENT::unknown, peer, time, port))
            }
        }
    };
    members.iter().filter_map(problem).collect()
}

/// Reports that no peer is reachable, after a long time or with no anchor responding. The egress
/// probe's result selects the fix.
fn isolation_problem(
    members: &[Member],
    anchors_unresponsive: bool,
    egress: UdpEgress,
) -> Option<Diagnostic> {
    let describe = |member: &Member| {
        let unreachable = member
            .unreachable
            .as_ref()
            .filter(|outage| outage.reason == UnreachableReason::Isolated)?;
        Some(text!(
            isolation_peer,
            peer = member.name,
            time = unreachable.time
        ))
    };
    let peers = join_texts(members.iter().filter_map(describe));
    if let UdpEgress::Blocked { at } = egress
        && is_isolated(members)
        && (anchors_unresponsive || peers.is_some())
    {
        let effect = match peers {
            None => text!(isolation_no_discovery),
            Some(peers) => text!(isolation_no_peers, peers),
        };
        return Some(match at {
            Some(router) => diagnostic!(E_MESH_UDP::known_router, router, effect),
            None => diagnostic!(E_MESH_UDP::unknown_router, effect),
        });
    }
    let peers = peers?;
    let problem = match egress {
        UdpEgress::Open => diagnostic!(W_MESH_ALONE::egress_open, peers),
        UdpEgress::NoResponse => diagnostic!(W_MESH_ALONE::offline, peers),
        UdpEgress::Blocked { .. } | UdpEgress::Unknown => {
            diagnostic!(W_MESH_ALONE::egress_unknown, peers)
        }
    };
    Some(with_egress(problem, egress))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hepto_mesh::core::{GossipState, Unreachable};

    use super::*;
    use crate::report::testing::sample;
    use crate::report::tests::json_name;

    const REASONS: [UnreachableReason; 9] = [
        UnreachableReason::Connecting,
        UnreachableReason::Offline,
        UnreachableReason::Isolated,
        UnreachableReason::NoSession,
        UnreachableReason::NoCommonFamily { ipv6: true },
        UnreachableReason::NoCommonFamily { ipv6: false },
        UnreachableReason::Blocked,
        UnreachableReason::PeerOffline,
        UnreachableReason::Unknown,
    ];

    fn member(cause: Option<UnreachableReason>) -> Member {
        Member {
            name: "venus".parse().expect("a name"),
            addresses: Vec::new(),
            public_key: [0; 32],
            mtu: 1320,
            fingerprint: String::new(),
            endpoints: Vec::new(),
            endpoint: None,
            relay: None,
            session_age: None,
            live: cause.is_none(),
            gossip: GossipState::Absent,
            last_seen: None,
            provisional: false,
            dormant: false,
            enforcement: hepto_mesh::core::Enforcement::Agrees,
            unreachable: cause.map(|cause| Unreachable {
                time: Duration::from_secs(7_300),
                reason: cause,
                refused_by: None,
            }),
        }
    }

    #[test]
    fn text_for_each_reason() {
        let mut text = String::new();
        for cause in REASONS {
            let members = [member(Some(cause)), member(None)];
            let unreachable: Vec<_> = members.iter().filter_map(UnreachableStatus::of).collect();
            let [node] = &unreachable[..] else {
                panic!("{cause:?}")
            };
            text += &format!("{} for {} s\n", json_name(node.reason), node.for_s);
            let mut problems = unreachable_problems(&members, 51820);
            problems.extend(isolation_problem(&members[..1], false, UdpEgress::Unknown));
            for problem in &problems {
                let is_hint = problem.code().is_hint();
                let kind = if is_hint { "hint" } else { "problem" };
                text += &format!("  {kind} {problem}\n");
            }
            for line in lines(&unreachable) {
                assert!(problems.is_empty(), "reported only once");
                text += &format!("  {line}\n");
            }
        }
        let mut refused = member(Some(UnreachableReason::Blocked));
        let unreachable = refused.unreachable.as_mut().expect("unreachable");
        unreachable.refused_by = "mars".parse().ok();
        for problem in unreachable_problems(&[refused], 51820) {
            text += &format!("{problem}\n");
        }
        insta::assert_snapshot!(text);
    }

    #[test]
    fn offline_peer_needs_no_attention() {
        let needs_attention = |cause| {
            let mut status = sample();
            status.mesh.reachable = 2;
            let members = [member(Some(cause))];
            status.problems = unreachable_problems(&members, 51820);
            let isolated = isolation_problem(&members, false, UdpEgress::Unknown);
            status.problems.extend(isolated);
            status.has_connectivity_problem()
        };
        let missing: Vec<UnreachableReason> = REASONS
            .into_iter()
            .filter(|cause| needs_attention(*cause))
            .collect();
        assert_eq!(missing, REASONS[2..7]);
        // Unresponsive anchors matter only to an isolated node.
        let mut status = sample();
        assert!(status.has_connectivity_problem());
        status.mesh.reachable = 2;
        assert!(!status.has_connectivity_problem());
    }

    #[test]
    fn blocked_udp_is_distinguished_from_unresponsive_anchors() {
        let isolated = [member(Some(UnreachableReason::Isolated))];
        let router = "192.168.1.1".parse().ok();
        let blocked = UdpEgress::Blocked { at: router };
        let mut text = String::new();
        for (members, anchors_unresponsive, egress) in [
            (&isolated[..], true, blocked),
            (&[], true, blocked),
            (&[], true, UdpEgress::Blocked { at: None }),
            (&isolated, true, UdpEgress::Open),
            (&isolated, true, UdpEgress::NoResponse),
            (&isolated, true, UdpEgress::Unknown),
        ] {
            let problem =
                isolation_problem(members, anchors_unresponsive, egress).expect("a problem");
            text += &format!("{problem}\n");
        }
        insta::assert_snapshot!(text);
        // Without members, unresponsive anchors are a separate problem.
        assert_eq!(isolation_problem(&[], true, UdpEgress::Open), None);
        assert_eq!(isolation_problem(&[], false, blocked), None);
        assert_eq!(isolation_problem(&[member(None)], true, blocked), None);
    }
}

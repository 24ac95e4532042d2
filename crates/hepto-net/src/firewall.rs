//! The node's firewall for the uplink and the host link, where the host is treated like any other
//! neighbor. Linux accepts packets for any local address on any link and forwards the rest, so
//! without these rules a neighbor on the LAN could reach the cluster's pods, Services and mesh.
//!
//! The rules are defined once, in [`rules`], and rendered in two formats: nftables JSON, and
//! iptables-restore for hosts without nft. In both, a ruleset is identified by its digest.

mod iptables;
mod lan;
mod nft;
mod programs;

use std::net::IpAddr;
use std::path::PathBuf;

use blake2::{Blake2s256, Digest};
use hepto_diagnostic::{diagnostic, log};
use ipnet::IpNet;

pub(crate) use self::programs::{find_program, run};
use self::programs::{program, search_path};
use crate::error::Error;
use crate::settings::{Firewall, HOST_LINK, LanFilter, OpenPort, Overlay, Proto, UPLINK};

/// The name of the nftables table, in the `inet` family.
const TABLE: &str = "hepto";

/// The tables that may hold the rules: the nftables table, or two iptables tables.
pub(crate) const TABLES: [&str; 3] = [TABLE, "raw", "mangle"];

/// A ruleset in the kernel, identified by its digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded(String);

impl Loaded {
    #[cfg(test)]
    pub(crate) fn of(digest: &str) -> Loaded {
        Loaded(digest.into())
    }

    /// Stands for hepto rules that are outdated or incomplete.
    fn other() -> Loaded {
        Loaded("other".into())
    }
}

/// The node's rules. The digest is computed from their `Debug` output, so renaming a field or
/// variant of [`Rule`] changes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ruleset {
    rules: Vec<Rule>,
    digest: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    chain: Chain,
    matches: Vec<Match>,
    verdict: Verdict,
    /// Shown beside the rule by `nft list table inet hepto`.
    why: &'static str,
}

impl Rule {
    fn new(chain: Chain, matches: Vec<Match>, verdict: Verdict, why: &'static str) -> Rule {
        Rule {
            chain,
            matches,
            verdict,
            why,
        }
    }
}

/// The links on which untrusted traffic arrives.
const EXTERNAL_LINKS: [&str; 2] = [UPLINK, HOST_LINK];

/// Rule comments that are each used by two rules.
const GOSSIP: &str = "gossip is for nodes alone";
const MASTER_SNAPSHOTS: &str = "snapshots are for nodes alone";

/// A port on the overlay addresses that only nodes may reach, and the rule's comment.
type NodesOnly = (u16, &'static str);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Chain {
    /// Before connection tracking and NAT.
    Prerouting,
    /// Locally generated packets, before connection tracking and NAT.
    Output,
    /// Packets addressed to the node.
    Input,
    /// Forwarded packets, after DNAT.
    Forward,
    /// Forwarded packets too. An exception here must not skip the rules of `Forward`.
    Lan,
    /// Just before SNAT.
    Postrouting,
}

const CHAINS: [Chain; 6] = [
    Chain::Prerouting,
    Chain::Output,
    Chain::Input,
    Chain::Forward,
    Chain::Lan,
    Chain::Postrouting,
];

#[derive(Debug, Clone, PartialEq, Eq)]
enum Match {
    From(String),
    /// The input interface is the uplink or the host link.
    FromOutside,
    /// The output interface is the uplink or the host link.
    ToOutside,
    /// All prefixes are of one family.
    Source(Vec<IpNet>),
    /// All prefixes are of one family.
    Destination(Vec<IpNet>),
    SourcePort(Proto, u16),
    DestinationPort(Proto, u16),
    /// TCP and UDP.
    AnyDestinationPort(u16),
    /// The conntrack state is established or related.
    Known,
    /// The packet travels towards the side that opened its connection.
    Reply,
    /// The destination was translated: NodePort, hostPort, LoadBalancer.
    Translated,
    Icmp(&'static [u8]),
    Icmpv6(&'static [u8]),
    HopLimit(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Ends this chain; other tables are still evaluated.
    Accept,
    Drop,
    /// Exempt from connection tracking.
    Untracked,
}

/// Echo, and errors that path MTU discovery and applications need (RFC 792).
const ICMP: &[u8] = &[0, 3, 8, 11, 12];
/// Errors and echo (RFC 4443).
const ICMPV6: &[u8] = &[1, 2, 3, 4, 128, 129];
/// Router advertisement, neighbor solicitation and advertisement: these are never forwarded, so
/// their hop limit is 255 (RFC 4861).
const NEIGHBOR_DISCOVERY: &[u8] = &[134, 135, 136];
/// Multicast listener query (RFC 2710). Without a response, a snooping switch drops the node's
/// solicited-node groups and neighbor discovery fails.
const MLD_QUERY: &[u8] = &[130];

/// Builds the ruleset; `None` if the firewall is turned off.
pub(crate) fn rules(firewall: &Firewall, overlay: &Overlay) -> Option<Ruleset> {
    let Firewall::On {
        mesh_port,
        gossip_port,
        master_snapshot_port,
        volume_port,
        check_port,
        open,
        ingress,
        upnp_discovery,
    } = firewall
    else {
        return None;
    };
    let nodes_only = [
        (*gossip_port, GOSSIP),
        (*master_snapshot_port, MASTER_SNAPSHOTS),
    ];
    let mut rules = Vec::new();
    prerouting(&mut rules, *mesh_port, &overlay.own);
    input(&mut rules, *mesh_port, &nodes_only, &overlay.link);
    let why = "only nodes may reach the volume port";
    restrict_overlay_port(&mut rules, Proto::Tcp, *volume_port, why, overlay);
    let why = "only nodes may reach the ingress check port";
    restrict_overlay_port(&mut rules, Proto::Udp, *check_port, why, overlay);
    accept_visitors(&mut rules, ingress);
    let (routers, upnp_port) = upnp_discovery;
    untrusted_input(&mut rules, open, routers, *upnp_port);
    forward(&mut rules, &nodes_only, overlay);
    postrouting(&mut rules, &overlay.own);
    Some(Ruleset::new(rules))
}

impl Ruleset {
    fn new(rules: Vec<Rule>) -> Ruleset {
        let digest = Blake2s256::digest(format!("{rules:?}"));
        let digest = hex::encode(&digest[..8]);
        Ruleset { rules, digest }
    }

    /// Adds the rules of [`lan::rules`].
    pub fn with_lan_filter(
        mut self,
        filter: &LanFilter,
        attached: &[IpNet],
        cluster: &[IpNet],
    ) -> Ruleset {
        self.rules.extend(lan::rules(filter, attached, cluster));
        Ruleset::new(self.rules)
    }

    /// The chains that have rules.
    fn chains(&self) -> impl Iterator<Item = Chain> {
        let has_rules = move |chain: &Chain| self.rules.iter().any(|rule| rule.chain == *chain);
        CHAINS.into_iter().filter(has_rules)
    }

    pub fn loaded(&self) -> Loaded {
        Loaded(self.digest.clone())
    }
}

fn prerouting(rules: &mut Vec<Rule>, mesh_port: u16, own: &[IpNet]) {
    use Match::{Destination, DestinationPort, FromOutside, Source, SourcePort, ToOutside};
    let mut rule =
        |chain, matches, verdict, why| rules.push(Rule::new(chain, matches, verdict, why));
    for nets in by_family(own) {
        let from = vec![FromOutside, Source(nets.clone())];
        let to = vec![FromOutside, Destination(nets)];
        rule(
            Chain::Prerouting,
            from,
            Verdict::Drop,
            "the cluster's own addresses never come from outside",
        );
        rule(
            Chain::Prerouting,
            to,
            Verdict::Drop,
            "the cluster's own addresses are not reached from outside",
        );
    }
    // A flood with spoofed sources would fill the conntrack table, on which Services depend.
    let incoming = vec![FromOutside, DestinationPort(Proto::Udp, mesh_port)];
    let outgoing = vec![ToOutside, SourcePort(Proto::Udp, mesh_port)];
    rule(
        Chain::Prerouting,
        incoming,
        Verdict::Untracked,
        "the mesh is not tracked",
    );
    rule(
        Chain::Output,
        outgoing,
        Verdict::Untracked,
        "the mesh is not tracked",
    );
}

fn input(rules: &mut Vec<Rule>, mesh_port: u16, nodes_only: &[NodesOnly], overlay: &str) {
    use Match::{AnyDestinationPort, DestinationPort, From, FromOutside};
    let mut rule =
        |matches, verdict, why| rules.push(Rule::new(Chain::Input, matches, verdict, why));
    // Most packets are mesh packets, so they are matched first.
    let mesh = vec![FromOutside, DestinationPort(Proto::Udp, mesh_port)];
    rule(mesh, Verdict::Accept, "the mesh");
    rule(vec![From("lo".into())], Verdict::Accept, "the node itself");
    rule(vec![From(overlay.into())], Verdict::Accept, "other nodes");
    for (port, why) in nodes_only {
        rule(vec![AnyDestinationPort(*port)], Verdict::Drop, why);
    }
}

/// Keeps pods away from a port, on this node and on others. Call it after [`input`], which
/// accepts nodes, and before [`forward`].
///
/// The rules match only one protocol and overlay addresses, because earlier releases allowed these
/// ports in `network.open`.
fn restrict_overlay_port(
    rules: &mut Vec<Rule>,
    proto: Proto,
    port: u16,
    why: &'static str,
    overlay: &Overlay,
) {
    let nodes: Vec<IpNet> = overlay.addresses.iter().map(IpNet::trunc).collect();
    for chain in [Chain::Input, Chain::Forward] {
        for nets in by_family(&nodes) {
            let matches = vec![
                Match::Destination(nets),
                Match::DestinationPort(proto, port),
            ];
            rules.push(Rule::new(chain, matches, Verdict::Drop, why));
        }
    }
}

/// A host port is translated, and accepted without these rules. They serve a controller on the
/// node's own network, and let a visitor tell a missing controller from a closed router port.
fn accept_visitors(rules: &mut Vec<Rule>, ports: &[OpenPort]) {
    for OpenPort { proto, port } in ports {
        let matches = vec![Match::DestinationPort(*proto, *port)];
        let why = "ingress.enabled";
        rules.push(Rule::new(Chain::Input, matches, Verdict::Accept, why));
    }
}

/// Adds the remaining input rules. Traffic from other links, such as those of pods, is accepted by
/// the chain's policy.
fn untrusted_input(rules: &mut Vec<Rule>, open: &[OpenPort], routers: &[IpAddr], upnp_port: u16) {
    use Match::{DestinationPort, HopLimit, Icmp, Icmpv6, Known, Source, SourcePort, Translated};
    let mut accept =
        |matches, why| rules.push(Rule::new(Chain::Input, matches, Verdict::Accept, why));
    let link_local = || Source(vec!["fe80::/10".parse().expect("a valid prefix")]);
    let from = |port| SourcePort(Proto::Udp, port);
    let to = |port| DestinationPort(Proto::Udp, port);
    accept(vec![Known], "answers");
    accept(vec![Translated], "NodePort, hostPort, LoadBalancer");
    accept(vec![Icmp(ICMP)], "echo and errors");
    accept(vec![Icmpv6(ICMPV6)], "echo and errors");
    accept(
        vec![Icmpv6(NEIGHBOR_DISCOVERY), HopLimit(255)],
        "neighbours and routers",
    );
    accept(
        vec![Icmpv6(MLD_QUERY), link_local()],
        "switches that ask who listens",
    );
    accept(vec![from(67), to(68)], "DHCP answers");
    accept(vec![link_local(), from(547), to(546)], "DHCPv6 answers");
    let routers: Vec<IpNet> = routers.iter().copied().map(IpNet::from).collect();
    for routers in by_family(&routers) {
        accept(
            vec![Source(routers), to(upnp_port)],
            "routers that say whether they open ports",
        );
    }
    let mut open = open.to_vec();
    open.sort_unstable();
    open.dedup();
    for OpenPort { proto, port } in open {
        accept(vec![DestinationPort(proto, port)], "network.open");
    }
    let rest = Rule::new(
        Chain::Input,
        vec![Match::FromOutside],
        Verdict::Drop,
        "the rest",
    );
    rules.push(rest);
}

fn forward(rules: &mut Vec<Rule>, nodes_only: &[NodesOnly], overlay: &Overlay) {
    use Match::{AnyDestinationPort, Destination, FromOutside, Known, Translated};
    use Verdict::{Accept, Drop};
    let mut rule =
        |matches, verdict, why| rules.push(Rule::new(Chain::Forward, matches, verdict, why));
    // Filtered on the sending node: at the receiver, a pod's packet has its node's address.
    let nodes: Vec<IpNet> = overlay.addresses.iter().map(IpNet::trunc).collect();
    for nets in by_family(&nodes) {
        for (port, why) in nodes_only {
            let matches = vec![Destination(nets.clone()), AnyDestinationPort(*port)];
            rule(matches, Drop, why);
        }
    }
    rule(vec![Known], Accept, "answers");
    rule(vec![Translated], Accept, "NodePort, hostPort, LoadBalancer");
    // Not limited to new connections, because untracked packets do not count as new.
    rule(
        vec![FromOutside],
        Drop,
        "the node is no router for its neighbours",
    );
}

fn postrouting(rules: &mut Vec<Rule>, own: &[IpNet]) {
    for nets in by_family(own) {
        let matches = vec![Match::ToOutside, Match::Destination(nets)];
        let why = "nothing for the cluster leaves in clear text when a route is missing";
        rules.push(Rule::new(Chain::Postrouting, matches, Verdict::Drop, why));
    }
}

/// Groups prefixes by family and removes nested ones: an interval set must not overlap.
fn by_family(nets: &[IpNet]) -> Vec<Vec<IpNet>> {
    let (v4, v6): (Vec<IpNet>, Vec<IpNet>) = IpNet::aggregate(&nets.to_vec())
        .into_iter()
        .partition(|net| net.addr().is_ipv4());
    [v4, v6]
        .into_iter()
        .filter(|nets| !nets.is_empty())
        .collect()
}

/// The paths of the host's firewall programs. They are run from a thread inside the namespace.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    nft: Option<PathBuf>,
    iptables: Option<iptables::Programs>,
}

impl Tools {
    /// Searches `PATH` and the sbin directories, because a service's `PATH` is often short.
    pub fn find() -> Tools {
        let dirs = search_path();
        Tools {
            nft: program(&dirs, "nft"),
            iptables: iptables::Programs::find(&dirs),
        }
    }

    /// Whether nft is installed. The kernel sends notifications for nftables changes, but not for
    /// legacy iptables.
    pub fn has_nft(&self) -> bool {
        self.nft.is_some()
    }

    /// Replaces the loaded rules atomically, so that the uplink is never unfiltered. Falls back to
    /// iptables if nft is missing or the kernel rejects its rules.
    pub fn load(&self, ruleset: &Ruleset) -> Result<(), Error> {
        let nft = self.nft.as_deref().map(|nft| nft::load(nft, ruleset));
        match (nft, &self.iptables) {
            (Some(Ok(())), None) => Ok(()),
            // Remove the rules of an earlier run without nft, which would still apply.
            (Some(Ok(())), Some(iptables)) => match iptables.read(None) {
                Some(_) => iptables.unload(),
                None => Ok(()),
            },
            (Some(Err(error)), None) => Err(error),
            (Some(Err(error)), Some(iptables)) => {
                log!(WARN, diagnostic!(W_NET_NFT), %error);
                iptables.load(ruleset)
            }
            (None, Some(iptables)) => iptables.load(ruleset),
            (None, None) => Err(Error::NoFirewallTool),
        }
    }

    /// Identifies the loaded hepto rules, if any, by comparing them with `wanted`.
    pub fn read(&self, wanted: Option<&Ruleset>) -> Option<Loaded> {
        let nft = self.nft.as_deref().and_then(|nft| nft::read(nft, wanted));
        nft.or_else(|| {
            self.iptables
                .as_ref()
                .and_then(|iptables| iptables.read(wanted))
        })
    }

    /// Removes hepto's rules.
    pub fn unload(&self) -> Result<(), Error> {
        if let Some(nft) = &self.nft
            && nft::read(nft, None).is_some()
        {
            nft::unload(nft)?;
        }
        match &self.iptables {
            Some(iptables) if iptables.read(None).is_some() => iptables.unload(),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;

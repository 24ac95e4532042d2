//! Keeps pods off the owner's network.
//!
//! The rules see only forwarded packets that leave the node, after DNAT. So they affect neither the
//! node's own traffic nor Services, unless a Service's endpoint is on that network.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv6Net};

use super::{Chain, Match, Rule, Verdict, by_family};
use crate::settings::LanFilter;

/// Ranges that never lead to the Internet. They also cover the outer router of a double NAT.
const NON_PUBLIC_NETWORKS: [&str; 9] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "fc00::/7",
    "fe80::/10",
    "fec0::/10",
];

/// The sources of neighbor discovery.
const LINK_SCOPE_SOURCES: [&str; 2] = ["::/128", "fe80::/10"];

/// The most common size of a home's IPv6 delegation, of which a host sees only one subnet.
const HOME_PREFIX_LEN: u8 = 56;

/// The bridge to which flannel attaches pods.
const POD_BRIDGE: &str = "cni0";

const DNS_PORT: u16 = 53;

/// Builds the rules. `attached` are the networks and gateways of the host and the node, and
/// `cluster` are the cluster's own prefixes.
pub(super) fn rules(filter: &LanFilter, attached: &[IpNet], cluster: &[IpNet]) -> Vec<Rule> {
    use Match::{AnyDestinationPort, Destination, Reply, ToOutside};
    let mut rules = source_validation(cluster);
    let mut rule = |matches, verdict, why| rules.push(Rule::new(Chain::Lan, matches, verdict, why));
    // By direction and not by state, so that a pod's open connections are cut off too.
    rule(vec![Reply], Verdict::Accept, "responses to visitors");
    for nets in by_family(&filter.allowed) {
        rule(
            vec![Destination(nets)],
            Verdict::Accept,
            "listed in network.lan_access",
        );
    }
    for nets in by_family(&host_prefixes(&filter.resolvers)) {
        let matches = vec![Destination(nets), AnyDestinationPort(DNS_PORT)];
        rule(matches, Verdict::Accept, "DNS resolvers");
    }
    let mut blocked = parse(&NON_PUBLIC_NETWORKS);
    blocked.extend(attached.iter().copied().map(home_network));
    blocked.extend(host_prefixes(&filter.public_addresses));
    for nets in by_family(&blocked) {
        rule(
            vec![ToOutside, Destination(nets)],
            Verdict::Drop,
            "blocked by network.lan_access",
        );
    }
    rules
}

/// Containers have `CAP_NET_RAW` by default. A packet with a device's source address would make
/// conntrack treat the pod's packets to that device as responses.
fn source_validation(cluster: &[IpNet]) -> Vec<Rule> {
    let from_pod = || Match::From(POD_BRIDGE.into());
    let why = "pods must use their own addresses";
    let mut sources = parse(&LINK_SCOPE_SOURCES);
    sources.extend_from_slice(cluster);
    let mut rules = Vec::new();
    for nets in by_family(&sources) {
        let matches = vec![from_pod(), Match::Source(nets)];
        rules.push(Rule::new(Chain::Prerouting, matches, Verdict::Accept, why));
    }
    rules.push(Rule::new(
        Chain::Prerouting,
        vec![from_pod()],
        Verdict::Drop,
        why,
    ));
    rules
}

fn home_network(net: IpNet) -> IpNet {
    match net {
        IpNet::V4(_) => net.trunc(),
        IpNet::V6(net) => {
            let length = net.prefix_len().min(HOME_PREFIX_LEN);
            Ipv6Net::new_assert(net.addr(), length).trunc().into()
        }
    }
}

fn host_prefixes(addresses: &[IpAddr]) -> Vec<IpNet> {
    let addresses = addresses.iter().map(IpAddr::to_canonical);
    addresses.map(IpNet::from).collect()
}

fn parse(prefixes: &[&str]) -> Vec<IpNet> {
    let nets = prefixes
        .iter()
        .map(|text| text.parse().expect("a valid prefix"));
    nets.collect()
}

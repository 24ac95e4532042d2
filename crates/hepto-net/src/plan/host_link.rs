//! Plans the host link, a veth pair between host and node. An ipvlan or macvlan isolates the two;
//! over this link each reaches the other's LAN addresses and nothing else. See
//! docs/development/decisions/016-host-link.md.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::step::{Action, HostLinkRoute, Step, Subject};
use super::{BASE_METRIC, Steps, addresses, connected, outdated, reusable_uplink, sysctls};
use crate::stable_address::{PAIR_V6, digest, pair_v4};
use crate::state::{
    Address, DesiredHostLink, DesiredUplink, Observed, ObservedLink, is_link_local,
};
use crate::state::{Origin, Route};

/// The name of the host's end: `hepto-`, the first letters of the node name, and a hash that
/// distinguishes similar names. At most 15 bytes (`IFNAMSIZ`).
pub fn host_end(marker: &str) -> String {
    let node = marker.rsplit(':').next().unwrap_or_default();
    let first: String = node.chars().filter(char::is_ascii).take(4).collect();
    let [a, b, c]: [u8; 3] = digest("host link", marker);
    format!("hepto-{first}{a:02x}{b:02x}{:x}", c >> 4)
}

/// Creates, repairs or deletes the host link. Deleting one end deletes both.
pub(super) fn host_link(
    steps: &mut Vec<Step>,
    uplink: &DesiredUplink,
    desired: Option<&DesiredHostLink>,
    observed: &Observed,
) {
    let pair = observed.host_link.pair();
    let Some(desired) = desired else {
        if pair.is_some() {
            Steps::new(steps, Subject::HostLink).push(Action::DeleteLink);
        }
        return;
    };
    let plan = Plan::new(desired, uplink, observed);
    match pair {
        Some((host, node)) => {
            sysctls(
                &mut Steps::new(steps, Subject::HostLink),
                &desired.sysctls,
                observed,
            );
            sysctls(
                &mut Steps::new(steps, Subject::HostEnd),
                &desired.host_sysctls,
                observed,
            );
            plan.steps(steps, Some(host), Some(node));
        }
        None => {
            if observed.host_link.node.is_some() {
                Steps::new(steps, Subject::HostLink).push(Action::DeleteLink);
            }
            let name = desired.name.clone();
            Steps::new(steps, Subject::HostLink).push(Action::CreateVeth { name });
            for (subject, settings) in [
                (Subject::HostLink, &desired.sysctls),
                (Subject::HostEnd, &desired.host_sysctls),
            ] {
                for (path, value) in settings {
                    let path = path.clone();
                    let value = value.clone();
                    Steps::new(steps, subject).push(Action::SetSysctl { path, value });
                }
            }
            plan.steps(steps, None, None);
        }
    }
}

/// The desired state of one end.
#[derive(Debug)]
struct End {
    addresses: Vec<IpNet>,
    /// Routes to the other side's addresses.
    routes: Vec<HostLinkRoute>,
}

struct Plan<'a> {
    desired: &'a DesiredHostLink,
    host: End,
    node: End,
}

impl<'a> Plan<'a> {
    fn new(desired: &'a DesiredHostLink, uplink: &DesiredUplink, observed: &Observed) -> Plan<'a> {
        let is_enabled_family = |net: &IpNet| desired.ipv6 || net.addr().is_ipv4();
        let mut host_addresses = host_addresses(observed);
        let mut node_addresses = node_addresses(uplink, observed);
        node_addresses.retain(is_enabled_family);
        // Pods cannot use a family in which the node has no address.
        let node_has_family = |net: &IpNet| {
            node_addresses
                .iter()
                .any(|own| own.addr().is_ipv4() == net.addr().is_ipv4())
        };
        host_addresses.retain(|net| is_enabled_family(net) && node_has_family(net));
        let network = network(desired, observed);
        let ends = [0, 1].map(|end| {
            let v4 = Ipv4Net::new_assert(pair_v4(network)[end], network.prefix_len());
            let v6 = Ipv6Net::new_assert(PAIR_V6[end], 64);
            let v6 = desired.ipv6.then(|| IpNet::from(v6));
            End {
                addresses: [v4.into()].into_iter().chain(v6).collect(),
                routes: Vec::new(),
            }
        });
        let [mut host, mut node] = ends;
        let to_node: Vec<IpNet> = node_addresses
            .iter()
            .filter(|net| !observed.host_link.gateways.contains(&net.addr()))
            .copied()
            .collect();
        host.routes = routes(&to_node, &node.addresses, &host_addresses, &host.addresses);
        node.routes = routes(
            &host_addresses,
            &host.addresses,
            &node_addresses,
            &node.addresses,
        );
        // Pod traffic is masqueraded to an address of the outgoing link, and the host must have a
        // route to that address.
        node.addresses
            .extend(node_addresses.iter().map(|net| IpNet::from(net.addr())));
        Plan {
            desired,
            host,
            node,
        }
    }

    /// Adds the steps for both ends. An end is `None` if this plan creates it.
    fn steps(
        &self,
        steps: &mut Vec<Step>,
        host: Option<&ObservedLink>,
        node: Option<&ObservedLink>,
    ) {
        if host.is_none_or(|host| host.link.alias.as_ref() != Some(&self.desired.alias)) {
            Steps::new(steps, Subject::HostEnd).push(Action::SetAlias(self.desired.alias.clone()));
        }
        for (subject, end) in [(Subject::HostEnd, host), (Subject::HostLink, node)] {
            if end.is_none_or(|end| !end.link.up) {
                Steps::new(steps, subject).push(Action::SetUp);
            }
        }
        // Other programs may assign addresses to every link of the host; those are kept.
        let ours = |address: &Address| match address.net {
            IpNet::V4(net) => self.desired.networks.contains(&net.trunc()),
            IpNet::V6(_) => false,
        };
        let is_not_automatic = |address: &Address| match address.net {
            IpNet::V4(_) => true,
            IpNet::V6(net) => !is_link_local(net.addr().into()),
        };
        self.host
            .plan_addresses(&mut Steps::new(steps, Subject::HostEnd), host, ours);
        self.node.plan_addresses(
            &mut Steps::new(steps, Subject::HostLink),
            node,
            is_not_automatic,
        );
        self.host
            .plan_routes(&mut Steps::new(steps, Subject::HostEnd), host);
        self.node
            .plan_routes(&mut Steps::new(steps, Subject::HostLink), node);
    }
}

impl End {
    fn plan_addresses(
        &self,
        steps: &mut Steps<'_>,
        found: Option<&ObservedLink>,
        is_removable: impl Fn(&Address) -> bool,
    ) {
        let existing = found.map_or(&[][..], |found| &found.addresses);
        addresses(steps, &self.addresses, existing, false, is_removable);
        if let Some(found) = found {
            connected(steps, &self.addresses, found);
        }
    }

    fn plan_routes(&self, steps: &mut Steps<'_>, found: Option<&ObservedLink>) {
        let found: Vec<HostLinkRoute> = found
            .iter()
            .flat_map(|found| &found.routes)
            .filter_map(ours)
            .collect();
        for route in self.routes.iter().filter(|route| !found.contains(route)) {
            steps.push(Action::AddRoute(*route));
        }
        for route in found {
            if !self.routes.iter().any(|desired| desired.to == route.to) {
                steps.push(Action::RemoveRoute(route));
            }
        }
    }
}

/// Returns `None` for a route that this module did not create.
fn ours(route: &Route) -> Option<HostLinkRoute> {
    let one = route.destination.prefix_len() == route.destination.max_prefix_len();
    (one && route.origin == Origin::Static && route.metric == BASE_METRIC).then_some(
        HostLinkRoute {
            to: route.destination.addr(),
            via: route.gateway?,
            source: route.source,
        },
    )
}

/// Builds routes to `theirs` via the other end, each with the closest address in `own` as source.
fn routes(
    theirs: &[IpNet],
    other_end: &[IpNet],
    own: &[IpNet],
    end: &[IpNet],
) -> Vec<HostLinkRoute> {
    let route = |to: IpAddr| {
        let of_family = |nets: &[IpNet]| -> Vec<IpNet> {
            nets.iter()
                .filter(|net| net.addr().is_ipv4() == to.is_ipv4())
                .copied()
                .collect()
        };
        let known = of_family(own);
        let same_subnet = known.iter().find(|net| net.contains(&to));
        Some(HostLinkRoute {
            to,
            via: of_family(other_end).first()?.addr(),
            source: same_subnet
                .or(known.first())
                .or(of_family(end).first())
                .map(IpNet::addr),
        })
    };
    theirs.iter().filter_map(|net| route(net.addr())).collect()
}

/// The host's addresses on the parent interface, deprecated ones last.
fn host_addresses(observed: &Observed) -> Vec<IpNet> {
    let usable = observed
        .host_link
        .addresses
        .iter()
        .filter(|address| address.is_global() && !address.tentative);
    deprecated_last(usable)
}

/// The node's uplink addresses as they will be after the rest of the plan is applied.
fn node_addresses(uplink: &DesiredUplink, observed: &Observed) -> Vec<IpNet> {
    let mut found: Vec<Address> = reusable_uplink(uplink, observed)
        .map(|uplink| uplink.addresses.clone())
        .unwrap_or_default();
    let outdated = outdated(&uplink.addresses, &found);
    for address in &mut found {
        address.deprecated |= outdated.contains(&address.net);
    }
    let is_duplicate = |net: &IpNet| {
        !uplink.retry_duplicates
            && found
                .iter()
                .any(|address| address.net == *net && address.duplicate)
    };
    let mut nets: Vec<IpNet> = uplink
        .addresses
        .iter()
        .filter(|net| !is_link_local(net.addr()) && !is_duplicate(net))
        .copied()
        .collect();
    let advertised = found.iter().filter(|address| {
        uplink.auto.is_some() && address.lifetime.is_some() && address.is_global()
    });
    for net in deprecated_last(advertised) {
        let same_address = |known: &IpNet| known.addr() == net.addr();
        if !nets.iter().any(same_address) && !uplink.addresses.iter().any(same_address) {
            nets.push(net);
        }
    }
    nets
}

fn deprecated_last<'a>(addresses: impl Iterator<Item = &'a Address>) -> Vec<IpNet> {
    let mut addresses: Vec<&Address> = addresses.collect();
    addresses.sort_by_key(|address| address.deprecated);
    addresses.iter().map(|address| address.net).collect()
}

/// Keeps the current IPv4 network unless it collides; otherwise takes the first free one.
fn network(desired: &DesiredHostLink, observed: &Observed) -> Ipv4Net {
    let free = |network: &Ipv4Net| {
        let overlaps = |taken: &IpNet| match taken {
            IpNet::V4(taken) => taken.contains(network) || network.contains(taken),
            IpNet::V6(_) => false,
        };
        !observed.host_link.taken.iter().any(overlaps)
    };
    let (host, _) = observed.host_link.pair().unzip();
    let has = |network: &&Ipv4Net| {
        let [own, _] = pair_v4(**network);
        let net = IpNet::from(Ipv4Net::new_assert(own, network.prefix_len()));
        host.is_some_and(|host| host.addresses.iter().any(|address| address.net == net))
    };
    let networks = || desired.networks.iter().filter(|network| free(network));
    let chosen = networks().find(has).or_else(|| networks().next());
    // If all candidates collide, a collision is better than no link.
    *chosen
        .or(desired.networks.first())
        .expect("a pair has networks to choose from")
}

#[cfg(test)]
pub(super) mod tests;

//! Plans for the host link. The kernel model is in `plan/tests/kernel.rs`.

use proptest::prelude::*;

use super::*;
use crate::plan::plan;
use crate::plan::tests::any::found_addresses;
use crate::plan::tests::kernel::simulate;
use crate::plan::tests::{address, desired, link, net, settled, text};
use crate::stable_address::pair_networks;
use crate::state::{Desired, Kind, Link, ObservedHostLink};

const HOST: u32 = 40;
const NODE: u32 = 3;

/// A newly created veth pair: the host's end and the node's.
pub fn pair() -> (ObservedLink, ObservedLink) {
    let end = |name: &str, index, other| ObservedLink {
        link: Link {
            index,
            lower: Some(other),
            lower_in_other_netns: true,
            ..link(name, Kind::Veth)
        },
        addresses: Vec::new(),
        routes: Vec::new(),
    };
    (end("hepto-mars", HOST, NODE), end("host0", NODE, HOST))
}

/// The route as the kernel reports it after it was added.
pub fn route(route: &HostLinkRoute) -> Route {
    Route {
        destination: route.to.into(),
        gateway: Some(route.via),
        onlink: false,
        metric: BASE_METRIC,
        link: 7,
        source: route.source,
        origin: Origin::Static,
    }
}

fn linked(ipv6: bool) -> DesiredHostLink {
    let settings = |path: &str| vec![(path.to_owned(), "0".to_owned())];
    DesiredHostLink {
        name: "hepto-mars".into(),
        alias: "hepto:acides:mars".into(),
        sysctls: settings("net/ipv6/conf/host0/accept_ra"),
        host_sysctls: settings("net/ipv6/conf/hepto-mars/accept_ra"),
        ipv6,
        networks: pair_networks("hepto:acides:mars"),
    }
}

/// A converged node that now needs a host link, on a host with these addresses.
fn before_creation(host: &[&str]) -> (Desired, Observed) {
    let wanted = Desired {
        host_link: Some(linked(true)),
        ..desired()
    };
    let mut observed = settled();
    observed.host_link.addresses = host.iter().map(|text| address(text)).collect();
    (wanted, observed)
}

const ADDRESSES: [&str; 3] = ["192.168.1.10/24", "2001:db8:1::10/64", "fe80::77/64"];

/// The same node after the host link was created.
fn converged() -> (Desired, Observed) {
    let (wanted, observed) = before_creation(&ADDRESSES);
    let converged = simulate(&plan(&wanted, &observed), observed);
    assert_eq!(text(&plan(&wanted, &converged)), "");
    (wanted, converged)
}

pub fn wanted() -> impl Strategy<Value = Option<DesiredHostLink>> {
    proptest::option::of(any::<bool>().prop_map(linked))
}

pub fn found() -> impl Strategy<Value = ObservedHostLink> {
    let networks = pair_networks("hepto:acides:mars");
    let used = networks[..3]
        .iter()
        .map(|network| IpNet::from(*network))
        .collect::<Vec<_>>();
    let taken = proptest::sample::subsequence(used, 0..=3);
    // A pair from an earlier plan, a foreign link with the same name, or nothing.
    let variant = prop_oneof![Just(0), Just(1), Just(2)];
    (
        variant,
        taken,
        found_addresses(),
        any::<[bool; 2]>(),
        found_addresses(),
    )
        .prop_map(|(variant, taken, addresses, [up, marked], on_node)| {
            let mut state = ObservedHostLink {
                addresses,
                taken,
                ..ObservedHostLink::default()
            };
            let (mut host, mut node) = pair();
            host.link.alias = marked.then(|| "hepto:acides:mars".to_owned());
            host.link.up = up;
            node.link.up = !up;
            node.addresses = on_node;
            let old = |to: &str, metric| Route {
                metric,
                ..route(&HostLinkRoute {
                    to: to.parse().expect("an address"),
                    via: "fe80::2".parse().expect("an address"),
                    source: None,
                })
            };
            host.routes = vec![
                old("192.0.2.1", BASE_METRIC),
                old("203.0.113.7", BASE_METRIC),
                old("203.0.113.8", 7),
            ];
            match variant {
                0 => {
                    state.host = Some(host);
                    state.node = Some(node);
                }
                1 => {
                    state.node = Some(ObservedLink {
                        link: link("host0", Kind::Bridge),
                        ..node
                    })
                }
                _ => {}
            }
            state
        })
}

#[test]
fn each_end_routes_to_the_other_sides_addresses() {
    let (wanted, observed) = before_creation(&ADDRESSES);
    insta::assert_snapshot!(text(&plan(&wanted, &observed)), @r"
    host link: create a veth pair with the host end hepto-mars
    host link: set net/ipv6/conf/host0/accept_ra to 0
    host's end: set net/ipv6/conf/hepto-mars/accept_ra to 0
    host's end: mark as hepto:acides:mars
    host's end: set up
    host link: set up
    host's end: add the address 169.254.91.245/30
    host's end: add the address fe80::1/64
    host link: add the address 169.254.91.246/30
    host link: add the address fe80::2/64
    host link: add the address 2001:db8:1::1/128
    host link: add the address 192.168.1.123/32
    host's end: add the route to 2001:db8:1::1 via fe80::2 from 2001:db8:1::10
    host's end: add the route to 192.168.1.123 via 169.254.91.246 from 192.168.1.10
    host link: add the route to 192.168.1.10 via 169.254.91.245 from 192.168.1.123
    host link: add the route to 2001:db8:1::10 via fe80::1 from 2001:db8:1::1
    ");
}

#[test]
fn only_ipv4_is_routed_without_ipv6() {
    let (mut wanted, observed) = before_creation(&ADDRESSES);
    wanted.host_link = Some(linked(false));
    let steps = text(&plan(&wanted, &observed));
    assert!(
        steps.contains("add the route to 192.168.1.10 via"),
        "{steps}"
    );
    let of_pair = steps
        .lines()
        .filter(|line| line.contains("route") || line.contains("address"));
    assert!(of_pair.clone().all(|line| !line.contains("::")), "{steps}");
}

#[test]
fn host_without_addresses_uses_the_link_address_as_source() {
    let (wanted, observed) = before_creation(&["fe80::77/64", "169.254.9.9/16", "127.0.0.1/8"]);
    let steps = plan(&wanted, &observed);
    let at = |subject| -> Vec<String> {
        let routes = steps.iter().filter(|step| step.subject == subject);
        routes
            .filter(|step| matches!(step.action, Action::AddRoute(_)))
            .map(ToString::to_string)
            .collect()
    };
    assert_eq!(
        at(Subject::HostLink),
        [""; 0],
        "the node has nothing to reach"
    );
    insta::assert_snapshot!(at(Subject::HostEnd).join("\n"), @r"
    host's end: add the route to 2001:db8:1::1 via fe80::2 from fe80::1
    host's end: add the route to 192.168.1.123 via 169.254.91.246 from 169.254.91.245
    ");
}

#[test]
fn no_routes_for_a_family_that_the_node_lacks() {
    let (mut wanted, observed) = before_creation(&ADDRESSES);
    wanted.uplink.as_mut().unwrap().addresses.pop();
    let steps = text(&plan(&wanted, &observed));
    assert!(
        steps.contains("host link: add the route to 2001:db8:1::10"),
        "{steps}"
    );
    assert!(!steps.contains("add the route to 192.168"), "{steps}");
}

#[test]
fn routes_follow_address_changes() {
    let (mut wanted, mut converged) = converged();
    converged.host_link.addresses[0] = address("192.168.1.11/24");
    converged.host_link.addresses[1] = Address {
        duplicate: true,
        ..converged.host_link.addresses[1]
    };
    wanted.uplink.as_mut().unwrap().addresses[2] = net("192.168.1.124/24");
    insta::assert_snapshot!(text(&plan(&wanted, &converged)), @r"
    uplink: add the address 192.168.1.124/24
    uplink: remove the address 192.168.1.123/24
    host link: add the address 192.168.1.124/32
    host link: remove the address 192.168.1.123/32
    host's end: add the route to 2001:db8:1::1 via fe80::2 from fe80::1
    host's end: add the route to 192.168.1.124 via 169.254.91.246 from 192.168.1.11
    host's end: remove the route to 192.168.1.123 via 169.254.91.246 from 192.168.1.10
    host link: add the route to 192.168.1.11 via 169.254.91.245 from 192.168.1.124
    host link: remove the route to 192.168.1.10 via 169.254.91.245 from 192.168.1.123
    host link: remove the route to 2001:db8:1::10 via fe80::1 from 2001:db8:1::1
    ");
}

#[test]
fn host_gateway_is_never_routed_to_the_node() {
    let (wanted, mut observed) = before_creation(&ADDRESSES);
    observed.host_link.gateways = vec!["192.168.1.123".parse().unwrap()];
    let steps = text(&plan(&wanted, &observed));
    let to_it = "host's end: add the route to 192.168.1.123";
    assert!(!steps.contains(to_it), "{steps}");
    assert!(
        steps.contains("host's end: add the route to 2001:db8:1::1"),
        "{steps}"
    );
}

#[test]
fn link_is_deleted_when_disabled() {
    let (_, converged) = converged();
    assert_eq!(text(&plan(&desired(), &converged)), "host link: delete\n");
    let gone = simulate(&plan(&desired(), &converged), converged);
    assert_eq!(gone.host_link.host, None);
}

#[test]
fn foreign_link_with_the_same_name_is_ignored() {
    let (_, converged) = converged();
    for modify in [
        (|state: &mut ObservedHostLink| state.host.as_mut().unwrap().link.lower = Some(4))
            as fn(&mut ObservedHostLink),
        |state| state.node.as_mut().unwrap().link.lower = Some(41),
        |state| state.host.as_mut().unwrap().link.lower_in_other_netns = false,
        |state| state.host.as_mut().unwrap().link.kind = Kind::Other,
        |state| state.node = None,
    ] {
        let mut state = converged.clone();
        modify(&mut state.host_link);
        assert_eq!(state.host_link.pair(), None);
        assert_eq!(
            text(&plan(&desired(), &state)),
            "",
            "a foreign link is not deleted"
        );
    }
}

#[test]
fn colliding_network_is_skipped() {
    let (wanted, mut observed) = before_creation(&ADDRESSES);
    let networks = pair_networks("hepto:acides:mars");
    let [host, _] = pair_v4(networks[0]);
    observed.host_link.taken = vec![net("169.254.169.254/32"), IpNet::from(IpAddr::from(host))];
    let elsewhere = text(&plan(&wanted, &observed));
    let [host, _] = pair_v4(networks[1]);
    assert!(
        elsewhere.contains(&format!("host's end: add the address {host}/30")),
        "{elsewhere}"
    );
    // After a later collision the link is renumbered, and does not move back.
    let (wanted, mut converged) = converged();
    converged.host_link.taken = vec![IpNet::from(networks[0])];
    let moved = simulate(&plan(&wanted, &converged), converged);
    assert_eq!(text(&plan(&wanted, &moved)), "");
    let back = Observed {
        host_link: ObservedHostLink {
            taken: Vec::new(),
            ..moved.host_link.clone()
        },
        ..moved
    };
    assert_eq!(text(&plan(&wanted, &back)), "");
    let had = back.host_link.host.unwrap().addresses;
    assert!(
        had.iter()
            .any(|address| address.net.addr() == IpAddr::from(host)),
        "{had:?}"
    );
}

#[test]
fn foreign_addresses_and_routes_on_the_host_end_are_kept() {
    let (wanted, mut converged) = converged();
    let host = converged.host_link.host.as_mut().unwrap();
    host.addresses.extend([
        address("169.254.3.3/16"),
        address("fe80::1234/64"),
        address("10.0.0.1/8"),
    ]);
    host.routes.push(Route {
        metric: 7,
        ..host.routes[0]
    });
    assert_eq!(text(&plan(&wanted, &converged)), "");
}

#[test]
fn host_end_name_is_short_and_unique() {
    insta::assert_snapshot!(host_end("hepto:acides:mars"), @"hepto-marsb62d4");
    let names = ["acides:a", "acides:marseille", "other:marseille", "x:élan"]
        .map(|node| host_end(&format!("hepto:{node}")));
    let distinct: std::collections::BTreeSet<_> = names.iter().collect();
    assert_eq!(distinct.len(), names.len(), "{names:?}");
    assert!(names.iter().all(|name| name.len() <= 15), "{names:?}");
}

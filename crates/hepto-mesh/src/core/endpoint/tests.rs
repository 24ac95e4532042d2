use super::*;
use crate::core::testing;

fn endpoints(interface: &[&str]) -> Endpoints {
    let prefixes = testing::prefixes();
    let mut endpoints = Endpoints::new(51820, prefixes, &[]);
    let interface = interface
        .iter()
        .map(|text| text.parse().expect("valid address"));
    assert_eq!(endpoints.set_interface(interface.collect()), Change::Added);
    endpoints
}

fn socket(text: &str) -> SocketAddr {
    text.parse().expect("valid address")
}

fn name(text: &str) -> NodeName {
    text.parse().expect("valid name")
}

#[test]
fn record_lists_the_configured_port_while_a_fallback_port_is_in_use() {
    let mut endpoints = endpoints(&["192.168.1.2"]);
    let now = testing::now();
    let listed = |endpoints: &Endpoints, address: &str| {
        let own = endpoints.own(now);
        own.iter()
            .any(|endpoint| endpoint.address == socket(address))
    };
    endpoints.observe(&name("mars"), socket("30.0.0.1:4000"), now);
    assert!(endpoints.set_port(20000, now));
    endpoints.observe(&name("mars"), socket("30.0.0.1:5000"), now);
    assert!(endpoints.has_same_public_ips(now));
    for address in [
        "30.0.0.1:4000",
        "30.0.0.1:5000",
        "192.168.1.2:20000",
        "192.168.1.2:51820",
    ] {
        assert!(listed(&endpoints, address), "{address}");
    }
    endpoints.observe(&name("mars"), socket("30.0.0.2:5000"), now);
    assert!(!endpoints.has_same_public_ips(now));
    assert!(listed(&endpoints, "30.0.0.2:51820") && !listed(&endpoints, "30.0.0.1:4000"));
    assert!(endpoints.set_port(51820, now));
    assert!(listed(&endpoints, "30.0.0.2:51820") && !listed(&endpoints, "30.0.0.2:5000"));
    endpoints.observe(&name("mars"), socket("30.0.0.2:6000"), now);
    assert_eq!(endpoints.own(now).len(), 2);
}

#[test]
fn unusable_addresses_are_rejected() {
    let endpoints = endpoints(&["192.168.1.2"]);
    let inner = SocketAddr::new(endpoints.prefixes.overlay_v6(&name("mars"), 0).into(), 1);
    assert!(!endpoints.is_usable(inner));
    for text in [
        "127.0.0.1:1",
        "169.254.1.1:1",
        "224.0.0.1:1",
        "255.255.255.255:1",
        "0.0.0.0:1",
        "10.44.1.1:1",
        "192.0.2.1:0",
        "[::1]:1",
        "[fe80::1]:1",
        "[ff02::1]:1",
        "[::]:1",
        "[::ffff:127.0.0.1]:1",
        "[::ffff:10.44.1.1]:1",
    ] {
        assert!(!endpoints.is_usable(socket(text)), "{text}");
    }
    for text in [
        "192.168.7.1:1",
        "203.0.113.1:65535",
        "[2001:db8::1]:1",
        "[fd00::1]:1",
    ] {
        assert!(endpoints.is_usable(socket(text)), "{text}");
    }
    assert!(
        !endpoints.is_reachable(socket("[2001:db8::1]:1")),
        "no such family here"
    );
    assert!(
        !endpoints.is_reachable(socket("192.168.1.2:51820")),
        "ourselves"
    );
    assert!(
        endpoints.is_reachable(socket("192.168.1.2:51821")),
        "a neighbour on the same host's address"
    );
}

#[test]
fn one_observer_makes_a_candidate_and_two_confirm_it() {
    let now = testing::now();
    let mut endpoints = endpoints(&["192.168.1.2"]);
    endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
    endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
    assert_eq!(endpoints.observed(now), []);
    assert_eq!(
        endpoints.reflexive_candidates(now),
        [socket("203.0.113.5:4000")]
    );
    assert_eq!(
        endpoints.reflexive_candidates(now + OBSERVATION_LIFETIME),
        []
    );
    endpoints.observe(&name("b"), socket("[::ffff:203.0.113.5]:4000"), now);
    assert_eq!(endpoints.observed(now), [socket("203.0.113.5:4000")]);
    assert_eq!(endpoints.symmetric_nat(now), None);
    assert_eq!(endpoints.own(now).len(), 2);
    assert_eq!(endpoints.observed(now + OBSERVATION_LIFETIME), []);
    let moved = vec!["192.168.1.3".parse().expect("valid address")];
    assert_eq!(endpoints.set_interface(moved.clone()), Change::Moved);
    assert_eq!(endpoints.set_interface(moved), Change::Unchanged);
    assert_eq!(
        endpoints.observed(now),
        [],
        "observations of the old address are dropped"
    );
}

#[test]
fn port_mapping_is_published_like_a_port_forward() {
    let now = testing::now();
    let mut endpoints = endpoints(&["192.168.1.2"]);
    let mapped = socket("203.0.113.5:4711");
    assert!(endpoints.set_port_mappings(vec![mapped]));
    assert!(!endpoints.set_port_mappings(vec![mapped]));
    let endpoint = Endpoint::new(EndpointKind::Configured, mapped);
    assert!(endpoints.own(now).contains(&endpoint) && endpoints.is_own_endpoint(mapped));
    assert!(endpoints.set_port_mappings(Vec::new()));
    assert!(!endpoints.own(now).contains(&endpoint) && !endpoints.is_own_endpoint(mapped));
}

#[test]
fn changed_observation_invalidates_older_ones() {
    let now = testing::now();
    let later = testing::now() + Duration::from_secs(1);
    let mut endpoints = endpoints(&["192.168.1.2"]);
    let old = socket("203.0.113.5:4000");
    let new = socket("203.0.113.9:4000");
    for observer in ["a", "b", "c"] {
        endpoints.observe(&name(observer), old, now);
    }
    endpoints.observe(&name("b"), new, later);
    assert_eq!(endpoints.observed(later), []);
    assert_eq!(endpoints.reflexive_candidates(later), [new]);
    let another = socket("203.0.113.9:4001");
    endpoints.observe(&name("d"), another, later);
    assert_eq!(endpoints.reflexive_candidates(later), [new, another]);
    endpoints.observe(&name("a"), new, later);
    assert_eq!(endpoints.observed(later), [new]);
}

#[test]
fn new_symmetric_nat_address_drops_all_old_ports() {
    let now = testing::now();
    let mut endpoints = endpoints(&["192.168.1.2"]);
    endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
    endpoints.observe(&name("b"), socket("203.0.113.5:4001"), now);
    let first = ["203.0.113.5:4000", "203.0.113.5:4001"].map(socket);
    assert_eq!(endpoints.reflexive_candidates(now), first);
    for (observer, port) in [("c", 4010), ("d", 4011)] {
        let address = SocketAddr::new(first[0].ip(), port);
        endpoints.observe(&name(observer), address, now + Duration::from_secs(1));
    }
    assert_eq!(
        endpoints.reflexive_candidates(now)[..2],
        first,
        "the oldest observations are kept"
    );
    assert_eq!(endpoints.reflexive_candidates(now).len(), MAX_UNCONFIRMED);
    endpoints.observe(&name("b"), socket("203.0.113.9:4002"), now);
    assert_eq!(
        endpoints.reflexive_candidates(now),
        [socket("203.0.113.9:4002")]
    );
}

#[test]
fn observers_that_disagree_on_the_port_show_a_symmetric_nat() {
    let now = testing::now();
    let mut endpoints = endpoints(&["192.168.1.2"]);
    endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
    assert_eq!(endpoints.symmetric_nat(now), None);
    endpoints.observe(&name("lan"), socket("192.168.1.2:51820"), now);
    assert_eq!(
        endpoints.symmetric_nat(now),
        None,
        "a neighbour sees no NAT"
    );
    endpoints.observe(&name("b"), socket("203.0.113.5:4001"), now);
    assert_eq!(
        endpoints.symmetric_nat(now),
        Some("203.0.113.5".parse().expect("valid address"))
    );
    endpoints.configured = vec![socket("203.0.113.5:51820")];
    assert_eq!(
        endpoints.symmetric_nat(now),
        None,
        "a port is forwarded, as the notice recommends"
    );
    endpoints.configured.clear();
    endpoints.observe(&name("c"), socket("203.0.113.5:4001"), now);
    assert_eq!(endpoints.symmetric_nat(now), None);
}

#[test]
fn record_has_at_most_eight_endpoints_configured_first() {
    let now = testing::now();
    let many: Vec<String> = (1..=12).map(|host| format!("192.168.1.{host}")).collect();
    let mut own = endpoints(&many.iter().map(String::as_str).collect::<Vec<_>>());
    own.configured = vec![socket("203.0.113.7:51821"), socket("127.0.0.1:1")];
    let list = own.own(now);
    assert_eq!(list.len(), ENDPOINTS_MAX);
    assert!(list.is_sorted());
    assert_eq!(
        list[0],
        Endpoint::new(EndpointKind::Configured, socket("203.0.113.7:51821"))
    );
}

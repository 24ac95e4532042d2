//! TCP ports 80 and 443 in each protocol.

use super::*;
use crate::mapping::Conflict;

/// Starts a mapper of all three ports, and waits for their states.
fn web_mapper(router: &Router, enabled: bool, expected: &[State]) -> PortMapper {
    let mapper = router.mapper_with(Settings {
        web: true,
        ..router.settings(enabled)
    });
    expect_states(&mapper, expected);
    mapper
}

fn all_mapped(protocol: Protocol) -> [State; 3] {
    [PORT, 80, 443].map(|port| mapped(protocol, port))
}

#[test]
fn web_ports_are_mapped_with_nat_pmp_until_mapping_is_disabled() {
    let router = Router::start(30, Behavior::NatPmp);
    let mapper = web_mapper(&router, true, &all_mapped(Protocol::NatPmp));
    assert_eq!(router.table(), [(80, 80), (443, 443), (PORT, PORT)]);
    drop(mapper);
    let _mapper = web_mapper(&router, false, &[]);
    wait_until("all are deleted", || router.table().is_empty());
}

#[test]
fn pcp_server_without_prefer_failure_gets_its_other_port_back() {
    let router = Router::start(31, Behavior::Pcp);
    let expected = State::Unavailable {
        protocol: Protocol::Pcp,
        conflict: Conflict::OtherPort(80 + PCP_TCP_OFFSET),
    };
    let _mapper = web_mapper(&router, true, &[mapped(Protocol::Pcp, 4711), expected]);
    wait_until("the port is released", || router.table() == [(4711, PORT)]);
}

#[test]
fn stop_leaves_a_port_that_another_device_has_taken_since() {
    let router = Router::start(32, Behavior::Upnp);
    let mapper = web_mapper(&router, true, &all_mapped(Protocol::Upnp));
    assert_eq!(router.table(), [(80, 80), (443, 443), (PORT, PORT)]);
    let other = ("192.168.1.9".to_owned(), 443);
    router.table.lock().unwrap().insert(443, other.clone());
    stop(mapper);
    assert_eq!(*router.table.lock().unwrap(), [(443, other)].into());
}

#[test]
fn manual_rule_is_used_but_neither_renewed_nor_deleted() {
    let router = Router::start(33, Behavior::ManualRules);
    let rules = [80, 443].map(|port| (port, (OWN.to_owned(), port)));
    router.table.lock().unwrap().extend(rules);
    let mapper = web_mapper(&router, true, &all_mapped(Protocol::Upnp));
    stop(mapper);
    assert_eq!(router.table(), [(80, 80), (443, 443)]);
}

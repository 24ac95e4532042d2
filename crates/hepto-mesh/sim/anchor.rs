//! Anchors: name resolution, outages, and anchors that are the node itself.

use std::net::SocketAddr;

use hepto_diagnostic::{Code, diagnostic};
use hepto_mesh::core::{Anchor, AnchorState, Input, Notice};

use crate::router::Router;
use crate::world::{PORT, Payload, World, millis, seconds};

#[test]
fn an_anchor_by_name_is_resolved_and_followed() {
    let mut world = World::cluster(4, 2, 0);
    world.nodes[1].settings.anchors = vec![Anchor {
        host: "sleepy.example.org".into(),
        port: 51820,
    }];
    // Debian maps a machine's own host name to this address.
    let here = "127.0.1.1:51820".parse().expect("valid address");
    world.names.insert("sleepy.example.org".into(), vec![here]);
    world.boot(0);
    world.boot(1);
    world.advance(seconds(5));
    let now = world.now;
    assert_eq!(
        world.nodes[1].report(now).anchors[0].state,
        AnchorState::Unresolved
    );
    world
        .names
        .insert("sleepy.example.org".into(), vec![World::address(0)]);
    world.wait_until(seconds(36), "the name resolves later", |world| {
        world.connected(0, 1)
    });
    let now = world.now;
    assert_eq!(
        world.nodes[1].report(now).anchors[0].state,
        AnchorState::Responsive
    );
}

/// The anchor's public address has changed, and the other node's NAT drops its packets.
#[test]
fn unresponsive_anchor_is_resolved_again_soon() {
    let mut world = World::cluster(4, 2, 0);
    world.put_behind(1, Router::new([30, 0, 0, 1]));
    let host = "sleepy.example.org";
    world.nodes[1].settings.anchors = vec![Anchor {
        host: host.into(),
        port: PORT,
    }];
    world.names.insert(host.into(), vec![World::address(0)]);
    (0..2).for_each(|node| world.boot(node));
    world.wait_until(seconds(5), "start", |world| world.connected(0, 1));
    // While it responds, its name is resolved every five minutes.
    world.advance(seconds(40));
    let moved: SocketAddr = "40.0.0.7:51820".parse().expect("valid address");
    world.readdress(0, vec![moved.ip()]);
    world.names.insert(host.into(), vec![moved]);
    world.advance(seconds(1));
    world.wait_until(seconds(90), "found again", |world| world.connected(0, 1));
}

#[test]
fn anchor_is_unresponsive_only_after_the_timeout() {
    let mut world = World::cluster(4, 2, 1);
    let state = |world: &World| world.nodes[1].report(world.now).anchors[0].state;
    let addresses = std::mem::take(&mut world.nodes[1].addresses);
    world.boot(1);
    // Without an uplink, no request is sent and none can time out.
    world.advance(seconds(60));
    assert_eq!(state(&world), AnchorState::Pending);
    world.readdress(1, addresses);
    world.advance(seconds(1));
    assert_eq!(state(&world), AnchorState::Pending);
    world.advance(seconds(4));
    assert_eq!(state(&world), AnchorState::Unresponsive);
    world.boot(0);
    world.wait_until(seconds(5), "contact", |world| world.connected(0, 1));
    assert_eq!(state(&world), AnchorState::Responsive);
    // An anchor that responded before can become unresponsive again.
    world.kill(0);
    world.advance(seconds(70));
    assert_eq!(state(&world), AnchorState::Unresponsive);
}

#[test]
fn own_anchor_is_not_reported() {
    let mut world = World::cluster(5, 1, 1);
    // With hairpinning, the address is not the uplink's, so only the boot ID identifies the node.
    let public: SocketAddr = "203.0.113.9:51820".parse().expect("valid address");
    world.nodes[0].settings.anchors.push(Anchor {
        host: "203.0.113.9".into(),
        port: 51820,
    });
    world.nodes[0].addresses.push(public.ip());
    world.boot(0);
    world.nodes[0].addresses.truncate(1);
    world.readdress(0, vec![World::address(0).ip()]);
    world.advance(millis(50));
    world.nodes[0].addresses.push(public.ip());
    world.advance(seconds(60));
    let now = world.now;
    let states: Vec<AnchorState> = world.nodes[0]
        .report(now)
        .anchors
        .iter()
        .map(|anchor| anchor.state)
        .collect();
    assert_eq!(states, [AnchorState::ThisNode, AnchorState::ThisNode]);
    assert_eq!(world.nodes[0].notices, []);
    assert!(world.nodes[0].report(now).counters.own > 0);
}

#[test]
fn master_that_is_its_only_anchor_behind_nat_reports_nothing() {
    let mut world = World::cluster(5, 2, 0);
    let public: SocketAddr = "203.0.113.9:51820".parse().expect("valid address");
    world.names.insert("home.example.org".into(), vec![public]);
    world.nodes[0].settings.anchors = vec![Anchor {
        host: "home.example.org".into(),
        port: 51820,
    }];
    world.boot(0);
    world.advance(seconds(60));
    assert_eq!(world.nodes[0].notices, []);
    // Another node lists that address, connects over another path, and then stops.
    world.nodes[1].settings.endpoints = vec![public];
    world.nodes[1].settings.anchors = vec![Anchor {
        host: World::address(0).ip().to_string(),
        port: 51820,
    }];
    world.boot(1);
    world.wait_until(seconds(20), "contact", |world| world.connected(0, 1));
    world.kill(1);
    world.advance(seconds(300));
    let codes: Vec<_> = world.nodes[0].notices.iter().map(Notice::code).collect();
    assert_eq!(codes, [Code::E_MESH_ANCHORS]);
}

#[test]
fn configured_endpoint_counts_as_own_address() {
    let mut world = World::cluster(5, 2, 0);
    let public: SocketAddr = "203.0.113.9:51820".parse().expect("valid address");
    let names = [public, World::address(1)].map(|address| Anchor {
        host: address.ip().to_string(),
        port: address.port(),
    });
    world.nodes[0].settings.anchors = names.to_vec();
    world.nodes[0].settings.endpoints = vec![public];
    world.boot(0);
    world.advance(seconds(60));
    let anchors = world.nodes[0].report(world.now).anchors;
    let states: Vec<AnchorState> = anchors.iter().map(|anchor| anchor.state).collect();
    assert_eq!(states, [AnchorState::ThisNode, AnchorState::Unresponsive]);
    let expected = diagnostic!(E_MESH_ANCHORS::no_response, anchors = "20.0.0.2:51820");
    assert_eq!(world.nodes[0].notices[0].to_string(), expected.message());
}

#[test]
fn anchor_outage_and_recovery_are_reported_once() {
    let mut world = World::cluster(6, 2, 1);
    world.boot(1);
    world.advance(seconds(60));
    let codes = |world: &World| {
        world.nodes[1]
            .notices
            .iter()
            .map(Notice::code)
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(&world), [Code::E_MESH_ANCHORS]);
    world.boot(0);
    world.wait_until(seconds(4), "contact", |world| world.connected(0, 1));
    assert_eq!(codes(&world), [Code::E_MESH_ANCHORS, Code::I_MESH_ANCHOR]);
    assert_eq!(world.nodes[0].notices, []);
}

/// The session continues over IPv6, so only the polls could keep the stale IPv4 flow alive.
#[test]
fn polls_let_a_stale_flow_to_a_connected_anchor_expire() {
    let mut world = World::cluster(6, 2, 1);
    for (node, ipv6) in ["2001:db8:1::1", "2001:db8:2::1"].into_iter().enumerate() {
        let ipv6 = ipv6.parse().expect("valid address");
        world.nodes[node].addresses.push(ipv6);
    }
    world.put_behind_nat(1);
    world.router(1).lifetime = seconds(180);
    (0..2).for_each(|node| world.boot(node));
    world.wait_connected(seconds(5), "contact", &[0, 1]);
    let now = world.now;
    world
        .router(1)
        .change_public_ip_of_new_flows([30, 0, 9, 1], now);
    world.restart(1);
    let state = |world: &World| world.nodes[1].report(world.now).anchors[0].state;
    world.advance(seconds(60));
    assert!(world.connected(0, 1));
    assert_eq!(state(&world), AnchorState::Unresponsive);
    world.wait_until(seconds(240), "the anchor responds", |world| {
        state(world) == AnchorState::Responsive
    });
}

#[test]
fn outage_is_not_blamed_on_an_earlier_key_mismatch() {
    let mut world = World::cluster(6, 2, 1);
    world.boot(1);
    world.advance(seconds(1));
    let from = World::address(0);
    world.input(1, Input::ForeignKey { from });
    world.boot(0);
    world.wait_until(seconds(5), "contact", |world| world.connected(0, 1));
    world.kill(0);
    world.advance(seconds(300));
    let notices = &world.nodes[1].notices;
    assert!(
        matches!(
            notices[..],
            [
                Notice::ForeignKey { .. },
                Notice::AnchorsUnresponsive { foreign: false, .. }
            ]
        ),
        "{notices:?}"
    );
}

/// An on-path attacker without a key reflects each datagram before the anchor responds.
#[test]
fn anchor_is_reached_despite_reflected_hellos() {
    let mut world = World::cluster(7, 2, 1);
    world.latency = (20, 20);
    world.put_behind(1, Router::new([30, 0, 0, 1]));
    let reflect = |world: &mut World, time: u64| {
        for _ in 0..time {
            world.capture = Some(Vec::new());
            world.advance(millis(1));
            for (from, to, bytes) in world.capture.take().expect("capture is enabled") {
                if to == World::address(0) {
                    world.inject(to, from, Payload::Message(bytes));
                }
            }
        }
    };
    world.boot(1);
    // The anchor is not running yet.
    reflect(&mut world, 5000);
    assert!(world.nodes[1].report(world.now).counters.own > 0);
    world.boot(0);
    reflect(&mut world, 5000);
    assert!(world.connected(0, 1));
    let anchors = world.nodes[1].report(world.now).anchors;
    assert_eq!(anchors[0].state, AnchorState::Responsive);
}

#[test]
fn anchor_of_another_family_is_skipped_without_a_notice() {
    let mut world = World::cluster(7, 1, 0);
    let ipv6: SocketAddr = "[2001:db8::9]:51820".parse().expect("valid address");
    world.names.insert("home.example.org".into(), vec![ipv6]);
    world.nodes[0].settings.anchors = vec![Anchor {
        host: "home.example.org".into(),
        port: 51820,
    }];
    world.boot(0);
    let state = |world: &World| world.nodes[0].report(world.now).anchors[0].state;
    // The node may still get an address of that family.
    world.advance(seconds(9));
    assert_eq!(state(&world), AnchorState::Pending);
    world.advance(seconds(60));
    assert_eq!(state(&world), AnchorState::OtherFamily);
    assert_eq!(world.nodes[0].notices, []);
    // From now on its name is resolved every five minutes, like that of a responsive anchor.
    let address = World::address(9);
    world.names.insert("home.example.org".into(), vec![address]);
    world.advance(seconds(100));
    assert_eq!(state(&world), AnchorState::OtherFamily);
    world.advance(seconds(200));
    assert_eq!(state(&world), AnchorState::Unresponsive);
}

#[test]
fn egress_is_probed_only_while_isolated() {
    let mut world = World::cluster(8, 3, 1);
    (0..3).for_each(|node| world.boot(node));
    world.wait_connected(seconds(5), "start", &[0, 1, 2]);
    world.kill(0);
    world.advance(seconds(600));
    // One connected peer proves that egress works, even if the anchor is unresponsive.
    assert!(world.nodes.iter().all(|node| node.egress_probes.is_empty()));
    world.kill(2);
    world.advance(seconds(100));
    let others = vec![World::address(0), World::address(2)];
    assert_eq!(world.nodes[1].egress_probes, [others]);
    world.advance(seconds(300));
    assert_eq!(world.nodes[1].egress_probes.len(), 2);
}

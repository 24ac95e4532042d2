//! Pairs without a direct path connect through a member that both reach.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use hepto_mesh::seal::DATAGRAM_MIN;

use crate::router::Router;
use crate::seeds;
use crate::world::{PORT, World, millis, seconds};

/// Creates anchors followed by homes behind symmetric NATs, which cannot connect to each other
/// directly.
fn behind_symmetric_nats(seed: u64, anchors: usize, homes: usize) -> World {
    let mut world = World::cluster(seed, anchors + homes, anchors);
    for node in anchors..anchors + homes {
        let number = u8::try_from(node).expect("node index fits");
        world.put_behind(node, Router::symmetric([30, 0, 0, number]));
    }
    (0..anchors + homes).for_each(|node| world.boot(node));
    world
}

fn relay(world: &World, one: usize, other: usize) -> Option<String> {
    let name = &world.nodes[other].settings.node;
    let members = world.nodes[one].report(world.now).members;
    let member = members.into_iter().find(|member| member.name == *name);
    Some(member?.relay?.to_string())
}

#[test]
fn symmetric_nats_connect_through_an_anchor() {
    seeds(3, |seed| {
        let mut world = behind_symmetric_nats(seed, 1, 2 + seed as usize % 4);
        let all = world.running();
        world.wait_connected(seconds(15), "by relay", &all);
        world.advance(seconds(2));
        assert_eq!(relay(&world, 1, 2).as_deref(), Some("n0"));
        assert_eq!(relay(&world, 2, 1).as_deref(), Some("n0"));
        assert_eq!(relay(&world, 0, 1), None);
        for _ in 0..8 {
            world.advance(seconds(30));
            assert!(world.all_connected(&all), "all stay connected");
        }
        // The relay restarts, which interrupts the relayed pairs.
        world.restart(0);
        world.wait_connected(seconds(25), "again", &all);
    });
}

#[test]
fn relay_fails_over_and_disabled_relay_is_not_used() {
    seeds(3, |seed| {
        let mut world = behind_symmetric_nats(seed, 2, 2);
        world.wait_connected(seconds(15), "by relay", &[2, 3]);
        world.advance(seconds(2));
        let by = relay(&world, 2, 3).expect("a relay");
        let (used, other) = if by == "n0" { (0, "n1") } else { (1, "n0") };
        world.kill(used);
        world.wait_connected(seconds(25), "by the other", &[2, 3]);
        world.advance(seconds(2));
        assert_eq!(relay(&world, 2, 3).as_deref(), Some(other));

        let mut world = behind_symmetric_nats(seed, 1, 2);
        world.kill(0);
        world.nodes[0].settings.relay = Some(false);
        world.boot(0);
        world.advance(seconds(120));
        assert!(!world.reaches(1, 2) && world.all_connected(&[0, 1]));
    });
}

#[test]
fn ipv4_only_and_ipv6_only_homes_connect() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let ipv6: IpAddr = [0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into();
        let anchor = world.nodes[0].addresses[0];
        world.nodes[0].addresses = vec![anchor, ipv6];
        world.nodes[2].addresses = vec![[0x2001, 0xdb8, 2, 0, 0, 0, 0, 1].into()];
        let port = world.settings("n2", &[]).port;
        world.nodes[2].settings = world.settings("n2", &[(ipv6, port).into()]);
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(10), "by relay", &[0, 1, 2]);
    });
}

#[test]
fn direct_path_is_restored() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let [one, other] = [1, 2].map(|node| World::address(node).ip());
        world.blackholed.extend([(one, other), (other, one)]);
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(15), "by relay", &[1, 2]);
        world.advance_randomly(100);
        assert!(relay(&world, 1, 2).is_some() && world.is_relayed(1, 2));
        world.blackholed.clear();
        world.wait_until(seconds(100), "directly", |world| {
            relay(world, 1, 2).or(relay(world, 2, 1)).is_none() && world.connected(1, 2)
        });
        for _ in 0..60 {
            world.advance(seconds(1));
            assert!(world.connected(1, 2));
        }
    });
}

/// The relay's notification is lost, or arrives before the target knows the requester.
#[test]
fn relay_is_detected_without_its_notification() {
    seeds(4, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let [one, other] = [1, 2].map(|node| {
            world.put_behind_nat(node);
            IpAddr::V4(world.router(node).public)
        });
        world.blackholed.extend([(one, other), (other, one)]);
        world.drop_length = Some(DATAGRAM_MIN + 1 + 32);
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(15), "by relay", &[1, 2]);
        world.advance(seconds(20));
        assert_eq!(relay(&world, 2, 1).as_deref(), Some("n0"));
        world.blackholed.clear();
        world.wait_until(seconds(100), "directly", |world| {
            relay(world, 1, 2).or(relay(world, 2, 1)).is_none() && world.connected(1, 2)
        });
    });
}

/// Each router accepts replies for only 30 s, so both sides must send at about the same time.
#[test]
fn filtering_nats_restore_a_direct_path_after_any_relay_time() {
    seeds(5, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let [one, other] = [1, 2].map(|node| {
            world.put_behind_nat(node);
            world.router(node).lifetime = seconds(30);
            IpAddr::V4(world.router(node).public)
        });
        world.blackholed.extend([(one, other), (other, one)]);
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(15), "by relay", &[1, 2]);
        world.advance_randomly(7200);
        world.blackholed.clear();
        world.wait_until(seconds(700), "directly", |world| {
            world.connected(1, 2) && !world.is_relayed(1, 2) && !world.is_relayed(2, 1)
        });
    });
}

/// The first HELLO to arrive is dropped, and its conntrack entry occupies the port that the reply
/// needs. So the HELLOs must cross.
#[test]
fn peers_connect_directly_despite_conntrack_port_clash() {
    seeds(5, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        for node in [1, 2] {
            world.put_behind_nat(node);
            world.router(node).unsolicited_flows = Some(BTreeMap::new());
        }
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(15), "by relay", &[1, 2]);
        world.wait_until(seconds(1200), "directly", |world| {
            world.connected(1, 2) && !world.is_relayed(1, 2) && !world.is_relayed(2, 1)
        });
        println!("{:?}", world.now - world.start);
    });
}

/// Through the relay, only the new session arrived, and not the new boot ID.
#[test]
fn restarted_relayed_peer_stays_live_when_going_direct() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        (0..3).for_each(|node| world.boot(node));
        let both = |world: &World| world.all_connected(&[1, 2]);
        world.wait_until(seconds(5), "directly", both);
        let [one, other] = [1, 2].map(|node| World::address(node).ip());
        world.blackholed.extend([(one, other), (other, one)]);
        world.wait_until(seconds(40), "by relay", both);
        world.kill(2);
        world.advance(seconds(1));
        world.boot(2);
        world.wait_until(seconds(30), "by relay again", both);
        world.advance(seconds(10));
        world.blackholed.clear();
        while world.is_relayed(1, 2) || world.is_relayed(2, 1) {
            world.advance(millis(10));
            assert!(world.reports_live(1, 2) && world.reports_live(2, 1));
        }
    });
}

/// Both anchors sent to the home first, so its Linux router uses a different port towards each. All
/// other peers would need a third port.
#[test]
fn direct_path_is_found_when_all_observers_see_clashed_ports() {
    seeds(4, |seed| {
        let mut world = World::cluster(seed, 4, 2);
        for node in [2, 3] {
            world.put_behind_nat(node);
        }
        let now = world.now;
        let inner = SocketAddr::new(world.nodes[2].addresses[0], PORT);
        let other_host = SocketAddr::from(([9, 9, 9, 9], PORT));
        let router = world.router(2);
        router.unsolicited_flows = Some(BTreeMap::new());
        let outer = router.outbound(inner, other_host, now);
        for anchor in [0, 1] {
            router.track_unsolicited(World::address(anchor), outer, now);
        }
        (0..4).for_each(|node| world.boot(node));
        let is_connected = |world: &World| world.connected(2, 3);
        world.wait_until(seconds(20), "through an anchor", is_connected);
        world.advance(seconds(60));
        assert!(world.is_relayed(2, 3));
        let direct = |world: &World| is_connected(world) && !world.is_relayed(2, 3);
        world.wait_until(seconds(600), "directly", direct);
    });
}

//! A cluster over time: outages, address changes and long absences.

use hepto_mesh::core::{GossipState, Input, Saved, SavedMember};

use crate::router::Router;
use crate::seeds;
use crate::world::{World, cluster, name, seconds};

/// A cluster whose nodes all reach one another.
pub fn connected_cluster(seed: u64, number: usize) -> World {
    let mut world = World::cluster(seed, number, 1);
    (0..number).for_each(|node| world.boot(node));
    let all = world.running();
    world.wait_connected(seconds(10), "start", &all);
    world
}

#[test]
fn outage_of_90_seconds_heals_within_15() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        // Covers every session age: rekeying, expired, new.
        world.advance_randomly(240);
        world.nodes[1].offline_until = world.now + seconds(90);
        world.advance(seconds(90));
        world.wait_connected(seconds(15), "healed", &[0, 1, 2, 3]);
    });
}

#[test]
fn outage_of_ten_minutes_heals_within_15_seconds() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.nodes[0].offline_until = world.now + seconds(600);
        world.advance(seconds(600));
        assert!(world.all_connected(&[1, 2, 3]), "the anchor is not needed");
        world.wait_connected(seconds(15), "healed", &[0, 1, 2, 3]);
    });
}

#[test]
fn a_node_that_moves_is_found_again_and_keeps_its_overlay_address() {
    seeds(5, |seed| {
        let mut world = connected_cluster(seed, 4);
        let hosts = world.nodes[0].hosts[&name("n2")].clone();
        for _ in 0..3 {
            world.advance_randomly(200);
            let address = std::net::Ipv4Addr::from(0x2800_0000 + world.random_below(1000));
            world.readdress(2, vec![address.into()]);
            world.wait_connected(seconds(3), "found again", &[0, 1, 2, 3]);
        }
        assert_eq!(world.nodes[0].hosts[&name("n2")], hosts);
    });
}

#[test]
fn peer_behind_nat_reconnects_to_a_moved_node() {
    seeds(5, |seed| {
        let mut world = World::cluster(seed, 4, 2);
        world.put_behind(3, Router::new([30, 0, 0, 1]));
        (0..4).for_each(|node| world.boot(node));
        world.wait_connected(seconds(60), "all connected", &[0, 1, 2, 3]);
        world.advance(seconds(30));
        world.readdress(0, vec!["40.0.0.7".parse().expect("valid address")]);
        // The record arrives with the next sync, every 15 s.
        world.wait_connected(seconds(20), "reached at its new address", &[0, 1, 2, 3]);
    });
}

#[test]
fn a_node_that_moved_while_it_was_off_is_found_again() {
    let mut world = connected_cluster(1, 4);
    world.kill(2);
    world.advance(seconds(30));
    world.nodes[2].addresses = vec!["40.0.0.7".parse().expect("valid address")];
    world.boot(2);
    world.wait_connected(seconds(3), "found again", &[0, 1, 2, 3]);
}

#[test]
fn hosts_are_complete_and_a_join_keeps_sessions() {
    let mut world = connected_cluster(2, 5);
    world.advance(seconds(30));
    for node in 0..5 {
        assert_eq!(world.nodes[node].hosts.len(), 5);
    }
    let handshakes: Vec<usize> = world.nodes.iter().map(|node| node.handshakes).collect();
    let late = world.add(world.settings("late", &[World::address(0)]));
    world.boot(late);
    world.wait_connected(seconds(3), "the sixth", &[0, 1, 2, 3, 4, 5]);
    world.advance(seconds(1000));
    let after: usize = world.nodes.iter().map(|node| node.handshakes).sum();
    assert!(
        after <= handshakes.iter().sum::<usize>() + 10,
        "the core starts no handshake where there is a session"
    );
}

/// Marks the matching members of a stopped node as idle for a month. It edits the stored state,
/// because simulating 30 days would take too many events.
fn make_dormant(world: &mut World, node: usize, matches: impl Fn(&SavedMember) -> bool) {
    let mut saved = Saved::decode(&world.nodes[node].disk, &cluster()).expect("valid peer store");
    for member in saved.members.iter_mut().filter(|member| matches(member)) {
        member.idle = seconds(30 * 24 * 3600);
    }
    world.nodes[node].disk = saved.encode();
}

#[test]
fn a_peer_without_contact_for_30_days_is_dormant_and_its_hello_wakes_it() {
    let mut world = connected_cluster(7, 3);
    world.advance(seconds(10));
    let key = world.nodes[2].identity.wireguard_public();
    world.kill(2);
    for node in [0, 1] {
        world.kill(node);
        let n2 = |member: &SavedMember| member.record.name() == &name("n2");
        make_dormant(&mut world, node, n2);
        world.boot(node);
    }
    world.advance(seconds(20));
    let now = world.now;
    assert!(!world.nodes[0].tunnel.has(&key));
    let report = world.nodes[0].report(now);
    assert!(
        report
            .members
            .iter()
            .any(|member| member.name == name("n2") && member.dormant)
    );
    assert!(
        world.nodes[0].hosts.contains_key(&name("n2")),
        "it is still known by name"
    );
    world.boot(2);
    world.wait_connected(seconds(3), "awake", &[0, 1, 2]);
}

#[test]
fn gossip_state_of_a_dormant_peer_applies_when_it_wakes() {
    let mut world = connected_cluster(7, 2);
    world.advance(seconds(10));
    world.kill(1);
    world.kill(0);
    make_dormant(&mut world, 0, |_| true);
    world.boot(0);
    assert!(world.nodes[0].report(world.now).members[0].dormant);
    world.input(0, Input::GossipState(name("n1"), GossipState::Alive));
    world.boot(1);
    world.wait_connected(seconds(3), "awake", &[0, 1]);
    let members = world.nodes[0].report(world.now).members;
    assert_eq!(members[0].gossip, GossipState::Alive);
}

#[test]
fn peer_behind_nat_reconnects_to_a_node_offline_for_a_month() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 4, 2);
        world.put_behind_nat(2);
        (0..4).for_each(|node| world.boot(node));
        let all = |world: &World| world.all_connected(&[0, 1, 2, 3]);
        world.wait_until(seconds(60), "start", all);
        world.advance(seconds(10));
        world.kill(3);
        world.kill(2);
        make_dormant(&mut world, 2, |member| member.record.name() == &name("n3"));
        world.router(2).restart();
        world.boot(2);
        world.advance(seconds(60));
        world.boot(3);
        world.wait_until(seconds(20), "back", all);
    });
}

/// The node kept running without an uplink, so its peers are dormant too, and their records may be
/// unchanged.
#[test]
fn node_disconnected_for_a_month_contacts_its_peers_again() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 4, 2);
        world.put_behind_nat(2);
        world.put_behind_nat(3);
        (0..4).for_each(|node| world.boot(node));
        let all = |world: &World| world.all_connected(&[0, 1, 2, 3]);
        world.wait_until(seconds(60), "start", all);
        world.advance(seconds(10));
        world.kill(3);
        world.kill(2);
        make_dormant(&mut world, 2, |member| member.record.name() == &name("n3"));
        world.router(2).restart();
        world.boot(2);
        world.advance(seconds(120));
        let known = world.nodes[2].core().own_record();
        let known = known.clone();
        let mut saved = Saved::decode(&world.nodes[3].disk, &cluster()).expect("valid peer store");
        let mut members = saved.members.iter_mut();
        let stored = members.find(|member| member.record.name() == &name("n2"));
        stored.expect("peer is known").record = known;
        world.nodes[3].disk = saved.encode();
        make_dormant(&mut world, 3, |_| true);
        world.router(3).restart();
        world.boot(3);
        world.wait_until(seconds(60), "back", all);
    });
}

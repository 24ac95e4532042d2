//! Paths die without a word, and others are found within seconds.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use hepto_mesh::core::Anchor;

use crate::router::Router;
use crate::seeds;
use crate::world::{PORT, World, millis, seconds};

/// `homes` nodes behind routers after `anchors` that everyone reaches, all of them connected.
fn behind_routers(seed: u64, anchors: usize, homes: usize) -> World {
    let mut world = World::cluster(seed, anchors + homes, anchors);
    for node in anchors..anchors + homes {
        let number = u8::try_from(node).expect("few nodes");
        world.put_behind(node, Router::new([30, 0, 0, number]));
    }
    (0..anchors + homes).for_each(|node| world.boot(node));
    let all = world.running();
    world.within(seconds(10), "start", |world| world.all_connected(&all));
    let age = u64::from(world.below(200_000));
    world.pass(millis(age));
    assert!(world.all_connected(&all));
    world
}

fn redial(world: &mut World, node: usize) {
    let public = Ipv4Addr::from(0x3200_0000 + world.below(1 << 16));
    world.router(node).redial(public);
}

#[test]
fn homes_behind_routers_meet_when_one_node_sees_both() {
    seeds(5, |seed| drop(behind_routers(seed, 1, 5)));
}

#[test]
fn a_home_with_a_new_public_address_is_back_within_20_seconds_with_one_anchor() {
    seeds(8, |seed| {
        let homes = 2 + seed as usize % 5;
        let mut world = behind_routers(seed, 1, homes);
        let all = world.running();
        for _ in 0..3 {
            redial(&mut world, 1);
            world.within(seconds(20), "back", |world| world.all_connected(&all));
            let pause = u64::from(world.below(60_000));
            world.pass(millis(pause));
        }
    });
}

#[test]
fn the_same_while_one_of_two_anchors_is_down() {
    seeds(4, |seed| {
        let mut world = behind_routers(seed, 2, 3);
        world.kill(0);
        let pause = u64::from(world.below(100_000));
        world.pass(millis(pause));
        redial(&mut world, 3);
        world.within(seconds(20), "back", |world| {
            world.all_connected(&[1, 2, 3, 4])
        });
    });
}

/// Their routers let in only who was called, and no third node could tell of another port.
#[test]
fn two_homes_without_an_anchor_keep_the_ports_at_which_they_reach_one_another() {
    seeds(4, |seed| {
        let mut world = behind_routers(seed, 1, 2);
        // The outage ends during a probe, with a new public address: the node stays on its fallback port.
        world.nodes[1].cut_until = world.now + seconds(60);
        world.within(seconds(40), "a probe", |world| world.nodes[1].port != PORT);
        redial(&mut world, 1);
        world.nodes[1].cut_until = world.now;
        let direct = |world: &World| world.connected(1, 2) && !world.is_relayed(1, 2);
        world.within(seconds(60), "back", direct);
        assert_ne!(world.nodes[1].port, PORT);
        world.kill(0);
        for minute in 0..15 {
            world.pass(seconds(60));
            assert!(world.connected(1, 2), "after {minute} minutes");
        }
    });
}

/// The two ends of a pair of homes with both families.
fn with_ipv6(world: &mut World, node: usize) -> (IpAddr, IpAddr) {
    let number = u16::try_from(node).expect("few nodes");
    let ipv6: IpAddr = [0x2001, 0xdb8, number, 0, 0, 0, 0, 1].into();
    let ipv4 = world.nodes[node].addresses[0];
    world.nodes[node].addresses.push(ipv6);
    (ipv4, ipv6)
}

#[test]
fn a_family_that_dies_between_two_homes_leaves_the_other_within_20_seconds() {
    for both in [true, false] {
        seeds(4, |seed| {
            let mut world = World::cluster(seed, 3, 1);
            let addresses: Vec<_> = (0..3).map(|node| with_ipv6(&mut world, node)).collect();
            (0..3).for_each(|node| world.boot(node));
            let all = |world: &World| world.all_connected(&[0, 1, 2]);
            world.within(seconds(10), "start", all);
            let age = u64::from(world.below(200_000));
            world.pass(millis(age));
            let (one, other) = (addresses[1], addresses[2]);
            let key = world.nodes[2].identity.wireguard_public();
            let (_, used) = world.nodes[1]
                .tunnel
                .live(&key, world.now)
                .expect("a session");
            let used = if used.is_ipv6() {
                (one.1, other.1)
            } else {
                (one.0, other.0)
            };
            world.dead.insert(used);
            if both {
                world.dead.insert((used.1, used.0));
            }
            world.within(seconds(20), "by the other family", all);
            world.pass(seconds(60));
            assert!(all(&world), "and it stays so");
        });
    }
}

/// Who still hears the other sees nothing wrong, yet has to call too: its firewall lets in only who was called.
#[test]
fn a_direction_that_dies_between_two_homes_behind_firewalls_leaves_the_other_family() {
    seeds(8, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        for node in 0..3 {
            with_ipv6(&mut world, node);
        }
        world.nodes[0].settings.relay = Some(false);
        for node in [1, 2] {
            let number = u8::try_from(node).expect("few nodes");
            world.put_behind(node, Router::new([30, 0, 0, number]));
        }
        (0..3).for_each(|node| world.boot(node));
        let all = |world: &World| world.all_connected(&[0, 1, 2]);
        world.within(seconds(10), "start", all);
        // The firewalls forget whom the nodes called at first, by either family.
        let age = u64::from(world.below(200_000));
        world.pass(seconds(600) + millis(age));
        let seen = |of: usize, from: usize| {
            let key = world.nodes[of].identity.wireguard_public();
            let (_, address) = world.nodes[from].tunnel.live(&key, world.now)?;
            Some(address.ip())
        };
        let ends = (
            seen(1, 2).expect("a session"),
            seen(2, 1).expect("a session"),
        );
        world.dead.insert(ends);
        world.within(seconds(30), "by the other family", all);
        world.pass(seconds(60));
        assert!(all(&world), "and it stays so");
    });
}

/// The anchors are names, of homes whose owners let a name follow.
#[test]
fn anchors_whose_names_follow_are_found_elsewhere_within_30_seconds() {
    for anchors in [1, 2] {
        seeds(4, |seed| {
            let mut world = World::cluster(seed, anchors + 2, 0);
            let host = |number: usize| format!("anchor{number}.example.org");
            for number in 0..anchors {
                world
                    .names
                    .insert(host(number), vec![World::address(number)]);
            }
            for node in 0..anchors + 2 {
                let anchor = |number| Anchor {
                    host: host(number),
                    port: PORT,
                };
                world.nodes[node].settings.anchors = (0..anchors).map(anchor).collect();
                if node >= anchors {
                    let number = u8::try_from(node).expect("few nodes");
                    world.put_behind(node, Router::new([30, 0, 0, number]));
                }
                world.boot(node);
            }
            let all = world.running();
            world.within(seconds(30), "start", |world| world.all_connected(&all));
            let age = u64::from(world.below(200_000));
            world.pass(millis(age));
            // Another line each, at once.
            for number in 0..anchors {
                let moved: SocketAddr = SocketAddr::new([40, 0, 0, number as u8].into(), PORT);
                world.readdress(number, vec![moved.ip()]);
                world.names.insert(host(number), vec![moved]);
            }
            world.pass(millis(10));
            world.within(seconds(30), "found again", |world| {
                world.all_connected(&all)
            });
        });
    }
}

#[test]
fn who_is_gone_is_shown_as_gone() {
    seeds(4, |seed| {
        let mut world = behind_routers(seed, 1, 4);
        let others = [0, 1, 3, 4];
        let gone = |world: &World| others.iter().all(|node| !world.claims(*node, 2));
        assert!(others.iter().all(|node| world.claims(*node, 2)));
        let in_order = seed % 2 == 0;
        if in_order {
            world.stop(2);
            world.within(seconds(2), "its farewell is heard", gone);
        } else {
            world.kill(2);
            world.within(seconds(15), "its silence is noticed", gone);
        }
        world.pass(seconds(100));
        assert!(gone(&world));
        world.boot(2);
        let all = world.running();
        world.within(seconds(5), "it is back", |world| world.all_connected(&all));
    });
}

/// For an hour.
#[test]
fn nobody_is_taken_for_lost_on_lines_that_lose_a_twentieth() {
    seeds(1, |seed| {
        let mut world = behind_routers(seed, 2, 4);
        let all = world.running();
        world.loss = 50;
        for second in 0..3600 {
            world.pass(seconds(1));
            for one in &all {
                let members = world.nodes[*one].report(world.now).members;
                let lost = members.iter().find(|member| !member.live);
                assert!(lost.is_none(), "n{one} lost {lost:?} after {second} s");
            }
        }
    });
}

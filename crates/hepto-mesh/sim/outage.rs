//! Peers lose each other while no anchor is up.
//!
//! The invariant: two nodes that have met before, and are reachable at the same addresses as then,
//! reconnect within [`RECONNECT_TIMEOUT`] once both are online. No third node is needed, whatever
//! ports they tried in between.

use std::time::Duration;

use crate::router::Router;
use crate::seeds;
use crate::world::{PORT, World, millis, seconds};

/// Detecting the loss (13 s), leaving a fallback port (15 s), one probe of the other node (5 s),
/// and retries.
const RECONNECT_TIMEOUT: Duration = seconds(45);

/// One anchor and connected agents: each either on the Internet or behind a NAT that preserves
/// ports and accepts only replies.
fn cluster(seed: u64, behind_nat: &[bool]) -> World {
    let mut world = World::cluster(seed, 1 + behind_nat.len(), 1);
    for (node, _) in (1u8..).zip(behind_nat).filter(|(_, nat)| **nat) {
        let mut router = Router::new([30, 0, 0, node]);
        router.preserves_ports = true;
        router.lifetime = seconds(world.choose(&[(1, 30), (1, 120)]));
        world.put_behind(node.into(), router);
    }
    (0..world.nodes.len()).for_each(|node| world.boot(node));
    let all = world.running();
    world.wait_connected(seconds(30), "start", &all);
    let age = world.random_below(120_000);
    world.advance(seconds(60) + millis(age.into()));
    world
}

fn disconnect(world: &mut World, node: usize, duration: Duration) {
    let until = &mut world.nodes[node].offline_until;
    *until = (*until).max(world.now + duration);
}

/// Waits until all agents are online, then checks the invariant, and that they stay connected.
fn expect_reconnection(world: &mut World) {
    let agents: Vec<usize> = (1..world.nodes.len()).collect();
    let online = agents
        .iter()
        .map(|node| world.nodes[*node].offline_until)
        .max();
    world.advance(online.expect("agents").saturating_duration_since(world.now));
    world.advance(RECONNECT_TIMEOUT);
    for second in 0..300 {
        let ports: Vec<u16> = world.nodes.iter().map(|node| node.port).collect();
        assert!(
            world.all_connected(&agents),
            "apart {second} s after the timeout, on the ports {ports:?}"
        );
        world.advance(seconds(1));
    }
}

#[test]
fn agents_reconnect_after_overlapping_outages_and_the_loss_of_the_anchor() {
    for behind_nat in [[false, false], [false, true], [true, false], [true, true]] {
        for delay in [0, 35, 70, 105, 140] {
            seeds(1, |seed| {
                let mut world = cluster(seed, &behind_nat);
                disconnect(&mut world, 1, seconds(180));
                world.advance(seconds(delay));
                disconnect(&mut world, 2, seconds(40));
                world.advance(seconds(40 + 15));
                world.kill(0);
                expect_reconnection(&mut world);
            });
        }
    }
}

#[test]
fn agents_reconnect_without_an_anchor_after_any_outages_and_restarts() {
    seeds(24, |seed| {
        let agents = 2 + seed % 3;
        let behind_nat: Vec<bool> = (0..agents)
            .map(|bit| (seed / 3) & (1 << bit) == 0)
            .collect();
        let mut world = cluster(seed, &behind_nat);
        let events = 2 + world.random_below(8);
        let anchor_fails_at = world.random_below(events);
        for event in 0..events {
            let node = 1 + (u64::from(world.random_below(12)) % agents) as usize;
            if world.random_below(5) == 0 {
                world.restart(node);
            } else {
                let duration = 1 + world.random_below(240);
                disconnect(&mut world, node, seconds(duration.into()));
            }
            let interval = world.random_below(120_000);
            world.advance(millis(interval.into()));
            if event == anchor_fails_at {
                world.kill(0);
            }
        }
        expect_reconnection(&mut world);
    });
}

#[test]
fn node_is_back_on_its_configured_port_soon_after_an_outage() {
    for behind_nat in [[false, false], [true, true]] {
        for outage in (20..70).step_by(3) {
            seeds(1, |seed| {
                let mut world = cluster(seed, &behind_nat);
                disconnect(&mut world, 1, seconds(outage));
                world.advance(seconds(outage + 20));
                assert_eq!(world.nodes[1].port, PORT, "after {outage} s offline");
                assert!(world.all_connected(&[0, 1, 2]), "after {outage} s offline");
            });
        }
    }
}

//! Agents behind NAT follow a master that was their only anchor.

use std::net::SocketAddr;

use hepto_mesh::core::AnchorState;

use super::{destroy, expect_loser, restore, start};
use crate::router::Mapping;
use crate::seeds;
use crate::world::{PORT, World, seconds};

const MASTER: usize = 4;
const ALL: [usize; 4] = [1, 2, 3, MASTER];

/// Three agents without a port forward, and a restored master that has not started.
fn after_loss(seed: u64, preserves_ports: bool, agent: Option<usize>) -> World {
    let mut world = World::cluster(seed, 4, 1);
    for node in 1..4 {
        world.put_behind_nat(node);
        world.router(node).preserves_ports = preserves_ports;
    }
    let snapshot = start(&mut world);
    destroy(&mut world, 0);
    world.advance_randomly(700);
    restore(&mut world, &snapshot, agent);
    world
}

/// Puts the master on the machine of n1: in NAT mode, or with its own address.
fn colocate(world: &mut World, is_nat_mode: bool) {
    world.put_into(MASTER, world.nodes[1].router.expect("n1 has a router"));
    world.nodes[MASTER].settings.port = PORT + 1;
    if is_nat_mode {
        world.nodes[MASTER].addresses = world.nodes[1].addresses.clone();
    }
}

fn forward_port(world: &mut World, node: usize) {
    let port = world.nodes[node].settings.port;
    let inner = SocketAddr::new(world.nodes[node].addresses[0], port);
    world.router(node).forwards.push((port, inner));
}

fn follow(world: &mut World) {
    world.boot(MASTER);
    world.wait_connected(seconds(90), "the agents follow", &ALL);
    world.advance(seconds(90));
}

/// A power failure in all homes, routers included.
fn reboot_all(world: &mut World) {
    for node in ALL {
        world.kill(node);
        world.restart_routers(node);
    }
    let first = world.random_below(4) as usize;
    for offset in 0..4 {
        world.advance_randomly(20);
        world.boot(ALL[(first + offset) % 4]);
    }
    world.wait_connected(seconds(120), "all reconnect", &ALL);
}

#[test]
fn second_node_without_a_port_forward_gets_direct_paths() {
    seeds(2, |seed| {
        let mut world = after_loss(seed, true, Some(1));
        let anchor = |world: &World| world.nodes[2].report(world.now).anchors[0].state;
        assert_ne!(anchor(&world), AnchorState::Obsolete);
        colocate(&mut world, seed % 2 == 0);
        follow(&mut world);
        assert!(!world.is_relayed(2, MASTER) && !world.is_relayed(3, MASTER));
        reboot_all(&mut world);
        world.advance(seconds(60));
        assert_eq!(anchor(&world), AnchorState::Obsolete);
        world.boot(0);
        expect_loser(&mut world, 0, MASTER, &[1, 2, 3]);
    });
}

#[test]
fn agent_relays_if_its_router_changes_ports() {
    seeds(2, |seed| {
        let mut world = after_loss(seed, false, Some(1));
        colocate(&mut world, seed % 2 == 0);
        follow(&mut world);
        assert!(world.is_relayed(2, MASTER));
        world.restart(MASTER);
        world.wait_connected(seconds(60), "the master reconnects", &ALL);
    });
}

#[test]
fn master_with_a_port_forward_replaces_the_anchor() {
    seeds(2, |seed| {
        let mut world = after_loss(seed, false, Some(1));
        colocate(&mut world, seed % 2 == 0);
        forward_port(&mut world, MASTER);
        follow(&mut world);
        world.router(2).change_public_ip([31, 0, 0, 2]);
        world.router(3).mapping = Mapping::AddressAndPortDependent;
        reboot_all(&mut world);
    });
}

#[test]
fn new_machine_needs_one_path_to_one_agent() {
    seeds(3, |seed| {
        let mut world = after_loss(seed, true, None);
        match seed % 3 {
            0 => world.put_into(MASTER, world.nodes[1].router.expect("n1 has a router")),
            1 => {
                world.put_behind_nat(MASTER);
                forward_port(&mut world, 2);
            }
            _ => world.nodes[MASTER].addresses = std::mem::take(&mut world.nodes[0].addresses),
        }
        world.nodes[MASTER].settings.port += u16::from(seed % 3 == 0);
        follow(&mut world);
        reboot_all(&mut world);
    });
}

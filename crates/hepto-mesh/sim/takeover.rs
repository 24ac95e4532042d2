//! The only master, n0, is restored on other machines. Exactly one of them remains.

use std::net::IpAddr;
use std::time::Duration;

use hepto_diagnostic::Code;
use hepto_mesh::core::{GossipState, Input, KnownMaster, Settings, Succession};
use rand_core::Rng;

use crate::seeds;
use crate::trust::has_notice;
use crate::world::{World, cluster, name, seconds};

mod connectivity;
mod decisions;

/// Starts all nodes, and returns the peer store in the master's snapshot.
fn start(world: &mut World) -> Vec<u8> {
    (0..world.nodes.len()).for_each(|node| world.boot(node));
    world.wait_connected(seconds(120), "contact", &world.running());
    world.advance(seconds(70));
    world.nodes[0].disk.clone()
}

/// Adds a stopped master, restored with the help of `agent`. Its clock is wrong by up to 54 years.
fn restore(world: &mut World, snapshot: &[u8], agent: Option<usize>) -> usize {
    let reachable = |agent: usize| {
        let members = world.nodes[agent].report(world.now).members;
        1 + members.iter().filter(|member| member.live).count()
    };
    let (disk, restored) = Succession {
        cluster: &cluster(),
        master: &name("n0"),
        snapshot,
        agent: agent.map(|agent| &world.nodes[agent].disk[..]),
        known_generation: 0,
        reachable: agent.map_or(0, reachable),
        random: world.rng.next_u32(),
    }
    .prepare();
    let master = world.add(Settings {
        restored,
        ..world.settings("n0", &[])
    });
    world.nodes[master].identity = world.nodes[0].identity.clone();
    world.nodes[master].disk = disk;
    world.nodes[master].clock = seconds(world.random_below(3_400_000_000).into());
    master
}

/// Restores and starts a master, and waits until it is connected to `agents`.
fn take_over(world: &mut World, snapshot: &[u8], agent: Option<usize>, agents: &[usize]) -> usize {
    let master = restore(world, snapshot, agent);
    world.boot(master);
    world.wait_connected(
        seconds(60),
        "the agents follow",
        &[agents, &[master]].concat(),
    );
    world.advance(seconds(20));
    master
}

fn destroy(world: &mut World, node: usize) {
    world.kill(node);
    world.advance(seconds(20));
}

/// Separates two groups of nodes, which need not exist yet.
fn partition(world: &mut World, left: &[usize], right: &[usize]) {
    let ip = |node: &usize| -> IpAddr { World::address(*node).ip() };
    for one in left.iter().map(ip) {
        for other in right.iter().map(ip) {
            world.blackholed.extend([(one, other), (other, one)]);
        }
    }
}

fn has_lost(world: &World, node: usize) -> bool {
    has_notice(world, node, Code::E_MESH_MOVED)
}

/// Waits until `loser` stops. Meanwhile, `agents` never lose their session with `winner`.
fn expect_loser(world: &mut World, loser: usize, winner: usize, agents: &[usize]) {
    world.wait_until(seconds(120), "the loser stops", |world| {
        assert!(
            agents.iter().all(|agent| world.reaches(*agent, winner)),
            "an agent was captured"
        );
        has_lost(world, loser)
    });
    world.stop(loser);
    assert!(!has_lost(world, winner));
}

fn known_master(world: &World, node: usize) -> KnownMaster {
    KnownMaster::read(&world.nodes[node].disk, &cluster(), &name("n0")).expect("n0 is known")
}

#[test]
fn returning_master_stops_and_stays_stopped() {
    seeds(4, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        // An earlier release restored it, with a clock in the year 2096.
        world.nodes[0].settings.restored = 4_000_000_000;
        let snapshot = start(&mut world);
        partition(&mut world, &[0], &[1, 2, 3]);
        world.advance(seconds(20));
        let master = take_over(&mut world, &snapshot, Some(1), &[1, 2]);
        // It either still has its sessions, or has a higher sequence.
        for _ in 0..seed % 2 * 3 {
            world.restart(0);
        }
        world.advance_randomly(60);
        world.blackholed.clear();
        expect_loser(&mut world, 0, master, &[1, 2]);

        world.nodes[0].notices.clear();
        world.boot(0);
        assert!(has_lost(&world, 0), "without any contact");
        assert_eq!(
            known_master(&world, 0).generation,
            world.nodes[master].settings.restored
        );
    });
}

/// Gossip takes minutes to detect a failure, so it may report no change during a takeover.
#[test]
fn gossip_state_survives_a_new_generation() {
    seeds(1, |seed| {
        let mut world = World::cluster(seed, 2, 1);
        let snapshot = start(&mut world);
        world.input(1, Input::GossipState(name("n0"), GossipState::Alive));
        destroy(&mut world, 0);
        take_over(&mut world, &snapshot, Some(1), &[1]);
        let members = world.nodes[1].report(world.now).members;
        assert_eq!(members[0].gossip, GossipState::Alive);
    });
}

#[test]
fn loser_that_receives_no_mesh_message_gets_no_session() {
    seeds(1, |seed| {
        let mut world = World::cluster(seed, 2, 1);
        let snapshot = start(&mut world);
        partition(&mut world, &[0], &[1, 2]);
        let master = take_over(&mut world, &snapshot, Some(1), &[1]);
        let now = world.now;
        let agent = *world.nodes[1].tunnel.own();
        let [from, to] = [0, 1].map(World::address);
        let initiation = world.nodes[0]
            .tunnel
            .handshake(&agent, to, Duration::MAX, now);
        let (_, initiation) = initiation.expect("the agent is a peer");
        let (_, response) = world.nodes[1].tunnel.receive(&initiation, from, now);
        let response = response.expect("the WireGuard key is the master's");
        assert!(!world.nodes[0].tunnel.receive(&response, to, now).0);
        // The loser's timestamp does not lock the winner out.
        world.restart(master);
        world.wait_connected(seconds(20), "the winner reconnects", &[1, master]);
    });
}

#[test]
fn one_of_two_concurrent_takeovers_remains() {
    seeds(4, |seed| {
        let mut world = World::cluster(seed, 5, 1);
        let snapshot = start(&mut world);
        let is_even = seed % 2 == 0;
        let (left, right) = [1, 2, 3, 4].split_at(if is_even { 2 } else { 3 });
        partition(&mut world, &[left, &[5]].concat(), &[right, &[6]].concat());
        destroy(&mut world, 0);
        let mut sides =
            [left, right].map(|side| (take_over(&mut world, &snapshot, Some(side[0]), side), side));
        sides.sort_by_key(|(master, _)| world.nodes[*master].settings.restored);
        let [(loser, _), (winner, side)] = sides;
        assert!(is_even || side == left, "the larger side wins");
        world.restart(if seed % 4 < 2 { loser } else { winner });
        world.advance(seconds(20));
        world.advance_randomly(200);
        world.blackholed.clear();
        expect_loser(&mut world, loser, winner, side);
        world.wait_connected(seconds(60), "all follow", &[1, 2, 3, 4, winner]);
    });
}

#[test]
fn one_snapshot_is_restored_repeatedly() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let snapshot = start(&mut world);
        let mut master = 0;
        let mut lost = Vec::new();
        for agent in [Some(1), Some(2), None, None, Some(1), None] {
            destroy(&mut world, master);
            lost.push(master);
            master = take_over(&mut world, &snapshot, agent, &[1, 2]);
            assert_eq!(
                known_master(&world, 1).generation,
                world.nodes[master].settings.restored
            );
        }
        for loser in lost {
            world.boot(loser);
            expect_loser(&mut world, loser, master, &[1, 2]);
        }
    });
}

#[test]
fn restore_displaces_a_running_master_only_from_its_own_snapshot() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        let snapshot = start(&mut world);
        destroy(&mut world, 0);
        let master = take_over(&mut world, &snapshot, Some(1), &[1, 2]);
        let stale = restore(&mut world, &snapshot, None);
        world.boot(stale);
        expect_loser(&mut world, stale, master, &[1, 2]);

        let snapshot = world.nodes[master].disk.clone();
        let moved = take_over(&mut world, &snapshot, None, &[1, 2]);
        expect_loser(&mut world, master, moved, &[1, 2]);
    });
}

#[test]
fn former_master_stops_although_its_successor_is_offline() {
    let mut world = World::cluster(0, 2, 1);
    let snapshot = start(&mut world);
    destroy(&mut world, 0);
    let first = take_over(&mut world, &snapshot, None, &[1]);
    destroy(&mut world, first);
    let second = take_over(&mut world, &snapshot, Some(1), &[1]);
    destroy(&mut world, second);
    world.boot(first);
    expect_loser(&mut world, first, second, &[]);
}

#[test]
fn abandoned_restore_does_not_displace_an_offline_master() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 2, 1);
        let snapshot = start(&mut world);
        destroy(&mut world, 0);
        let abandoned = restore(&mut world, &snapshot, None);
        partition(&mut world, &[abandoned], &[1]);
        world.boot(abandoned);
        let master = take_over(&mut world, &snapshot, Some(1), &[1]);
        match seed % 2 {
            0 => world.restart(abandoned),
            _ => world.advance(seconds(900)),
        }
        destroy(&mut world, master);
        world.blackholed.clear();
        expect_loser(&mut world, abandoned, master, &[]);
    });
}

//! Random faults in random clusters. Once the faults stop, all nodes must reconnect.

use std::collections::BTreeSet;

use crate::seeds;
use crate::world::{World, seconds};

fn run_chaos(seed: u64, traced: bool) -> World {
    let mut world = World::cluster(seed, 0, 0);
    world.traced = traced;
    let count = 4 + world.random_below(7) as usize;
    let anchors = 1 + world.random_below(3) as usize;
    let addresses: Vec<_> = (0..anchors).map(World::address).collect();
    for node in 0..count {
        world.add(world.settings(&format!("n{node}"), &addresses));
    }
    world.loss = world.random_below(200);
    let slowest = 5 + u64::from(world.random_below(150));
    world.latency = (1, slowest);
    for node in 0..count {
        world.boot(node);
        world.advance_randomly(3);
    }
    for _ in 0..12 {
        world.advance_randomly(40);
        let node = world.random_below(u32::try_from(count).expect("count fits")) as usize;
        match world.random_below(4) {
            0 => world.nodes[node].offline_until = world.now + seconds(10 * (seed % 20)),
            1 if world.nodes[node].core.is_some() => world.kill(node),
            2 if node >= anchors => {
                let address = std::net::Ipv4Addr::from(0x2800_0000 + world.random_below(1 << 16));
                world.readdress(node, vec![address.into()]);
            }
            _ if world.nodes[node].core.is_none() => world.boot(node),
            _ => {}
        }
    }
    world
}

fn recover(world: &mut World) {
    world.loss = 0;
    for node in 0..world.nodes.len() {
        world.nodes[node].offline_until = world.now;
        if world.nodes[node].core.is_none() {
            world.boot(node);
        }
    }
}

#[test]
fn cluster_reconnects_after_random_faults() {
    seeds(6, |seed| {
        let mut world = run_chaos(seed, false);
        recover(&mut world);
        let all = world.running();
        world.wait_connected(seconds(30), "all connected", &all);
        world.advance(seconds(40));
        assert!(world.all_connected(&all), "all stay connected");
        for node in &all {
            let machine = &world.nodes[*node];
            assert_eq!(machine.hosts.len(), all.len(), "hosts of n{node}");
            let distinct: BTreeSet<_> = machine.hosts.values().flatten().collect();
            assert_eq!(distinct.len(), 2 * all.len(), "addresses are distinct");
            assert_eq!(machine.hosts, world.nodes[0].hosts, "all agree");
            let report = machine.report(world.now);
            assert_eq!(
                (report.counters.records_bad, report.counters.malformed),
                (0, 0)
            );
        }
    });
}

#[test]
fn same_seed_gives_same_trace() {
    assert_eq!(run_chaos(5, true).trace(), run_chaos(5, true).trace());
    assert_ne!(run_chaos(5, true).trace(), run_chaos(6, true).trace());
}

/// Uses 100 nodes if `HEPTO_SIM_SEEDS` is set, which takes a minute of CPU time, and 20 otherwise.
#[test]
fn a_large_cluster_comes_up_and_survives_a_partition() {
    let count = if std::env::var_os("HEPTO_SIM_SEEDS").is_some() {
        100
    } else {
        20
    };
    let mut world = World::cluster(1, count, 3);
    world.loss = 10;
    (0..count).for_each(|node| world.boot(node));
    let all = world.running();
    // Checking all pairs after each event would take longer than the simulation.
    let sampled = |world: &World| (world.now - world.start).subsec_millis() < 20;
    world.wait_until(seconds(30), "all up", |world| {
        sampled(world) && world.all_connected(&all)
    });
    for node in 0..count / 2 {
        world.nodes[node].offline_until = world.now + seconds(60);
    }
    world.advance(seconds(62));
    world.wait_until(seconds(20), "healed", |world| {
        sampled(world) && world.all_connected(&all)
    });
}

//! Rendezvous traffic of an idle cluster.

use hepto_mesh::core::{GossipState, Input, UnreachableReason};

use crate::seeds;
use crate::world::{World, name, seconds};

/// Measures each node's send rate over ten minutes, in bytes per second including IPv4 and UDP
/// headers.
fn rates(world: &mut World, nodes: &[usize]) -> Vec<usize> {
    world.capture = Some(Vec::new());
    world.advance(seconds(600));
    let capture = world.capture.take().expect("capture is enabled");
    let rate = |node: &usize| {
        let sent = capture
            .iter()
            .filter(|datagram| datagram.0 == World::address(*node));
        sent.map(|(_, _, bytes)| bytes.len() + 28).sum::<usize>() / 600
    };
    nodes.iter().map(rate).collect()
}

#[test]
fn idle_traffic_is_low_even_with_an_offline_node() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 10, 2);
        (0..10).for_each(|node| world.boot(node));
        let all = world.running();
        world.wait_connected(seconds(10), "start", &all);
        world.advance(seconds(300));
        let baseline = rates(&mut world, &all);
        assert!(
            baseline.iter().all(|rate| (1..15).contains(rate)),
            "{baseline:?}"
        );
        world.kill(9);
        world.advance(seconds(3600));
        let one_offline = rates(&mut world, &all[..9]);
        // The others contact it, and sync with each other at the full rate again.
        assert!(
            one_offline.iter().all(|rate| (20..80).contains(rate)),
            "{one_offline:?}"
        );
    });
}

/// Gossip probes rarely to save traffic, and the diagnosis must not wait for it.
#[test]
fn offline_node_is_diagnosed_while_gossip_still_lists_it() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        (0..3).for_each(|node| world.boot(node));
        let all = world.running();
        world.wait_connected(seconds(10), "start", &all);
        for peer in ["n1", "n2"] {
            world.input(0, Input::GossipState(name(peer), GossipState::Alive));
        }
        let reason = |world: &World| {
            let mut members = world.nodes[0].report(world.now).members.into_iter();
            Some(
                members
                    .find(|peer| peer.name == name("n2"))?
                    .unreachable?
                    .reason,
            )
        };
        world.kill(2);
        world.advance(seconds(90));
        assert_eq!(reason(&world), Some(UnreachableReason::PeerOffline));
        // By now gossip would have detected a failure, so some member reaches the node.
        world.advance(seconds(600));
        assert_eq!(reason(&world), Some(UnreachableReason::Blocked));
    });
}

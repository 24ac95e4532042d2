//! Overlay key rotation: all members get the key within seconds and keep their sessions. Offline
//! nodes can rejoin, and revoked ones cannot.

use std::time::Duration;

use hepto_diagnostic::Code;
use hepto_mesh::key_derivation::OverlayKey;
use hepto_mesh::revoke_accept_lock::Facts;
use hepto_mesh::rotation;
use hepto_mesh::statement::{Content, StatementKind};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::lifecycle::connected_cluster;
use crate::seeds;
use crate::trust::{decide, decide_at, has_notice, is_excluded, revoke};
use crate::world::{KEY, World, cluster, name, seconds};

pub const GRACE: Duration = Duration::from_secs(3600);

pub fn new_key(facts: &Facts, sequence: u64, rng: &mut ChaCha20Rng) -> Vec<Content> {
    let key = rotation::generate(facts, rng);
    rotation::statements(facts, sequence, &key, GRACE, &[], rng)
}

pub fn rotate(world: &mut World) {
    let mut rng = ChaCha20Rng::seed_from_u64(world.rng.next_u64());
    decide(world, |facts, sequence| new_key(facts, sequence, &mut rng));
}

pub fn key(world: &World, node: usize) -> &OverlayKey {
    world.nodes[node].core().overlay_key()
}

/// Whether all `nodes` have the same key, and it is not the initial one.
pub fn have_new_key(world: &World, nodes: &[usize]) -> bool {
    let first: OverlayKey = KEY.parse().expect("valid key");
    let mut nodes = nodes.iter().map(|node| key(world, *node));
    let one = nodes.next().expect("node exists");
    *one != first && nodes.all(|other| other == one)
}

pub fn restart(world: &mut World, node: usize) {
    world.kill(node);
    world.advance(seconds(3));
    world.boot(node);
}

#[test]
fn rotation_reaches_all_but_revoked_nodes_and_keeps_sessions() {
    seeds(4, |seed| {
        let mut world = connected_cluster(seed, 6);
        world.advance_randomly(300);
        world.kill(5);
        world.advance(seconds(60));
        revoke(&mut world, "n3");
        world.wait_until(seconds(5), "n3 is out", |world| {
            is_excluded(world, &[0, 1, 2, 4], 3)
        });
        rotate(&mut world);
        world.wait_until(seconds(5), "all have it", |world| {
            have_new_key(world, &[0, 1, 2, 4])
        });
        let end = world.now + seconds(400);
        let was_interrupted = world.advance_until(end, |world| !world.all_connected(&[0, 1, 2, 4]));
        assert!(!was_interrupted, "a session ended");
        let report = world.nodes[1].report(world.now);
        let rotation = report.rotation.expect("the grace period is running");
        assert_eq!(rotation.lacking, [name("n5")]);
        assert!(rotation.outdated.is_empty() && rotation.remaining < GRACE);

        world.boot(5);
        world.wait_connected(seconds(20), "n5 is back", &[0, 1, 2, 4, 5]);
        world.wait_until(seconds(5), "n5 has it", |world| {
            have_new_key(world, &[0, 1, 2, 4, 5])
        });
        for node in [0, 4, 1, 5, 2] {
            restart(&mut world, node);
            world.wait_connected(seconds(20), "it is back", &[0, 1, 2, 4, 5]);
        }
        assert!(is_excluded(&world, &[0, 1, 2, 4, 5], 3));
        world.advance(GRACE);
        let nodes = &world.nodes;
        assert!(
            [0, 1, 2, 4, 5]
                .iter()
                .all(|node| nodes[*node].report(world.now).rotation.is_none())
        );
        for node in [0, 4, 5] {
            restart(&mut world, node);
        }
        world.wait_connected(seconds(30), "all connect", &[0, 1, 2, 4, 5]);
        assert!(is_excluded(&world, &[0, 1, 2, 4, 5], 3));
    });
}

/// The cluster is open, so only the key keeps outsiders out.
#[test]
fn earlier_key_admits_no_new_node() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(60));
        // When it returns, it relays the attacker's record for as long as it has only the earlier
        // key.
        world.kill(2);
        rotate(&mut world);
        world.advance(seconds(10));
        let anchors = [World::address(0), World::address(2)];
        let thief = world.add(world.settings("thief", &anchors));
        world.boot(thief);
        world.boot(2);
        world.wait_connected(seconds(30), "n2 is back", &[0, 1, 2, 3]);
        world.advance(seconds(70));
        assert!((0..4).all(|node| !world.connected(node, thief)));
        assert!(has_notice(&world, 0, Code::W_MESH_EARLIER_KEY));
        assert!(has_notice(&world, thief, Code::E_MESH_OLD_KEY));
        let mut settings = world.settings("late", &anchors);
        settings.keys = key(&world, 0).derive(&cluster());
        let late = world.add(settings);
        world.boot(late);
        world.wait_connected(
            seconds(20),
            "a node with the new key joins",
            &[0, 1, 2, 3, late],
        );
        let reports_rotation = |world: &World, node: usize| {
            world.nodes[node].rotated_key.as_ref() == Some(key(world, 0))
        };
        world.wait_until(seconds(5), "all report the rotated key", |world| {
            [0, 1, 2, 3, late]
                .iter()
                .all(|node| reports_rotation(world, *node))
        });
        restart(&mut world, late);
        assert!(reports_rotation(&world, late), "it remembers");
    });
}

#[test]
fn node_offline_for_two_rotations_rejoins() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(60));
        world.kill(3);
        for _ in 0..2 {
            rotate(&mut world);
            world.advance(seconds(100));
        }
        assert!(have_new_key(&world, &[0, 1, 2]));
        restart(&mut world, 1);
        world.boot(3);
        world.wait_connected(seconds(20), "n3 is back", &[0, 1, 2, 3]);
        world.wait_until(seconds(5), "n3 has it", |world| {
            have_new_key(world, &[0, 1, 2, 3])
        });
    });
}

#[test]
fn concurrent_rotations_converge_on_one_key() {
    seeds(10, |seed| {
        let mut world = World::cluster(seed, 4, 1);
        for node in &mut world.nodes {
            node.settings.masters.push(name("n1"));
        }
        (0..4).for_each(|node| world.boot(node));
        world.wait_connected(seconds(10), "start", &[0, 1, 2, 3]);
        world.advance(seconds(60));
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        for master in [0, 1] {
            decide_at(&mut world, master, |facts, sequence| {
                new_key(facts, sequence, &mut rng)
            });
        }
        world.wait_until(seconds(10), "one key", |world| {
            have_new_key(world, &[0, 1, 2, 3])
        });
        restart(&mut world, 2);
        world.wait_connected(seconds(20), "n2 is back", &[0, 1, 2, 3]);
    });
}

/// Simulates a release that does not support rotation.
#[test]
fn node_without_the_new_key_stays_for_the_grace_period() {
    seeds(5, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(60));
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        decide(&mut world, |facts, sequence| {
            let mut contents = new_key(facts, sequence, &mut rng);
            let of_n3 = |content: &&mut Content| {
                content.kind == StatementKind::Keys && content.name == Some(name("n3"))
            };
            // Corrupt the share so that it cannot be opened.
            let share = contents.iter_mut().find(of_n3).expect("a share");
            share.tail[2] ^= 1;
            contents
        });
        world.advance(seconds(30));
        assert!(have_new_key(&world, &[0, 1, 2]) && !have_new_key(&world, &[0, 3]));
        for node in [3, 0, 1] {
            restart(&mut world, node);
            world.wait_connected(seconds(20), "all connect", &[0, 1, 2, 3]);
        }
        world.advance(GRACE);
        restart(&mut world, 3);
        world.advance(seconds(60));
        assert!((0..3).all(|node| !world.connected(node, 3)));
        assert!(world.all_connected(&[0, 1, 2]));
    });
}

/// First one node is reset to the initial key. Then an administrator sets a new key on all nodes
/// manually, as before rotations existed.
#[test]
fn manual_key_is_kept_and_retired_key_is_ignored() {
    seeds(5, |seed| {
        let mut world = connected_cluster(seed, 3);
        world.advance(seconds(30));
        rotate(&mut world);
        world.advance(seconds(30));
        let first: OverlayKey = KEY.parse().expect("valid key");
        world.kill(1);
        world.nodes[1].settings.keys = first.derive(&cluster());
        world.boot(1);
        assert!(have_new_key(&world, &[0, 1, 2]));
        world.wait_connected(seconds(20), "n1 is back", &[0, 1, 2]);
        let own: OverlayKey = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345"
            .parse()
            .expect("valid key");
        for node in 0..3 {
            world.kill(node);
            world.nodes[node].settings.keys = own.derive(&cluster());
        }
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(20), "all connect", &[0, 1, 2]);
        world.advance(seconds(60));
        assert!((0..3).all(|node| *key(&world, node) == own));
        assert!(world.nodes.iter().all(|node| node.rotated_key.is_none()));
        assert!(world.nodes[0].report(world.now).rotation.is_none());
    });
}

//! Keys only move forward: a member that missed a rotation gets the key, and a retired key does not
//! return unnoticed.

use hepto_diagnostic::Code;
use hepto_mesh::core::{Conflict, Input};
use hepto_mesh::key_derivation::OverlayKey;
use hepto_mesh::revoke_accept_lock;
use hepto_mesh::statement::Statement;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;

use crate::conflict::{conflicts, masters, split};
use crate::lifecycle::connected_cluster;
use crate::rotation::{GRACE, have_new_key, key, new_key, restart, rotate};
use crate::seeds;
use crate::trust::{decide, decide_at, has_notice, revoke};
use crate::world::{KEY, World, cluster, name, seconds};

/// Writes a key file, and restarts the node.
fn write_key(world: &mut World, node: usize, key: &OverlayKey) {
    world.nodes[node].settings.keys = key.derive(&cluster());
    restart(world, node);
}

#[test]
fn node_accepted_after_a_rotation_gets_the_key_from_a_peer() {
    seeds(5, |seed| {
        let mut world = masters(seed, 4, 1);
        revoke(&mut world, "n3");
        rotate(&mut world);
        world.advance(seconds(100));
        assert!(!have_new_key(&world, &[3]), "it is revoked");
        decide(&mut world, |facts, sequence| {
            revoke_accept_lock::accept(facts, sequence, &name("n3")).unwrap()
        });
        world.wait_until(seconds(30), "n3 has the key", |world| {
            have_new_key(world, &[0, 1, 2, 3])
        });
        world.advance(GRACE);
        write_key(&mut world, 3, &KEY.parse().unwrap());
        world.wait_connected(seconds(20), "n3 is back", &[0, 1, 2, 3]);
    });
}

#[test]
fn rotation_that_overtakes_a_revocation_does_not_leak_the_key() {
    seeds(5, |seed| {
        let mut world = masters(seed, 4, 1);
        decide(&mut world, revoke_accept_lock::close);
        world.advance(seconds(10));
        split(&mut world, &[0]);
        revoke(&mut world, "n3");
        let facts = world.nodes[0].report(world.now).facts;
        let master = world.nodes[0].identity.clone();
        let rng = &mut ChaCha20Rng::seed_from_u64(seed);
        for content in new_key(&facts, facts.next_sequence(&master.public()), rng) {
            let statement = Statement::sign(content, &cluster(), &master);
            world.input(1, Input::Statement(statement.raw()));
        }
        world.advance(seconds(300));
        assert!(have_new_key(&world, &[1, 2]) && !have_new_key(&world, &[3]));
    });
}

#[test]
fn first_key_written_back_after_two_rotations_is_ignored() {
    seeds(2, |seed| {
        let mut world = connected_cluster(seed, 3);
        for _ in 0..2 {
            world.advance(seconds(30));
            rotate(&mut world);
            world.advance(GRACE + seconds(60));
        }
        let current = key(&world, 0).clone();
        for node in 0..3 {
            write_key(&mut world, node, &KEY.parse().unwrap());
            assert_eq!(*key(&world, node), current);
            assert_eq!(
                *world.nodes[node].settings.keys.overlay(),
                current,
                "the key file"
            );
            assert!(has_notice(&world, node, Code::W_MESH_KEY_IGNORED));
            assert!(
                world.nodes[node].report(world.now).rotation.is_none(),
                "no new grace period"
            );
        }
        world.wait_connected(seconds(20), "all meet", &[0, 1, 2]);
    });
}

#[test]
fn key_replaced_by_hand_is_reported_when_it_returns_and_a_typo_is_not() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed, 3);
        let [first, second]: [OverlayKey; 2] =
            [KEY, "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345"].map(|key| key.parse().unwrap());
        world.advance(seconds(10));
        for key in [&second, &first] {
            write_key(&mut world, 2, key);
            world.advance(seconds(30));
        }
        assert_eq!(conflicts(&world, 2), []);
        for (key, expected) in [(&second, vec![]), (&first, vec![Conflict::KeyRetired])] {
            (0..3).for_each(|node| write_key(&mut world, node, key));
            world.advance(seconds(60));
            assert!(world.all_connected(&[0, 1, 2]));
            assert_eq!(conflicts(&world, 1), expected);
        }
        rotate(&mut world);
        world.advance(seconds(10));
        assert_eq!(conflicts(&world, 1), []);
    });
}

#[test]
fn key_given_to_a_concurrently_revoked_node_is_reported_until_the_next_rotation() {
    seeds(5, |seed| {
        let mut world = masters(seed, 5, 3);
        split(&mut world, &[1, 4]);
        revoke(&mut world, "n4");
        let rng = &mut ChaCha20Rng::seed_from_u64(seed);
        decide_at(&mut world, 1, |facts, sequence| {
            new_key(facts, sequence, rng)
        });
        world.advance(seconds(30));
        world.blackholed.clear();
        world.advance(seconds(120));
        assert!(have_new_key(&world, &[0, 1, 2, 3, 4]));
        assert_eq!(
            conflicts(&world, 3),
            [Conflict::KeyExposed { name: name("n4") }]
        );
        rotate(&mut world);
        world.advance(seconds(30));
        assert_eq!(conflicts(&world, 3), []);
        assert_ne!(key(&world, 3), key(&world, 4));
    });
}

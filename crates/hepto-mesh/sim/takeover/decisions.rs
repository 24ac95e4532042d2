//! Revocations and key rotations survive a takeover.

use hepto_mesh::core::{Conflict, KnownMaster};
use hepto_mesh::{revoke_accept_lock, rotation};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use super::{destroy, expect_loser, known_master, partition, restore, start, take_over};
use crate::rotation::{GRACE, have_new_key};
use crate::seeds;
use crate::trust::{decide_at, is_excluded};
use crate::world::{World, cluster, name, seconds};

/// All new keys have the same ID, which is the worst case for concurrent rotations.
fn revoke_and_rotate(world: &mut World, master: usize, node: &str) {
    decide_at(world, master, |facts, sequence| {
        revoke_accept_lock::revoke(facts, sequence, &name(node)).expect("node exists")
    });
    let mut rng = ChaCha20Rng::seed_from_u64(world.rng.next_u64());
    decide_at(world, master, |facts, sequence| {
        let mut keys = std::iter::repeat_with(|| rotation::generate(facts, &mut rng));
        let key = keys
            .find(|key| key.derive(&cluster()).key_id == 0)
            .expect("the iterator is infinite");
        rotation::statements(facts, sequence, &key, GRACE, &[], &mut rng)
    });
    world.advance(seconds(10));
}

#[test]
fn agent_supplies_what_the_snapshot_lacks() {
    seeds(1, |seed| {
        let mut world = World::cluster(seed, 2, 1);
        let snapshot = start(&mut world);
        let agent = world.add(world.settings("n2", &[World::address(0)]));
        world.boot(agent);
        world.advance(seconds(10));
        revoke_and_rotate(&mut world, 0, "n1");
        world.kill(1);
        world.advance(GRACE);
        destroy(&mut world, 0);
        let known = known_master(&world, agent);
        assert_eq!(
            (known.identity, known.is_revoked),
            (world.nodes[0].identity.public(), false)
        );
        let revoked = KnownMaster::read(&world.nodes[agent].disk, &cluster(), &name("n1"));
        assert!(revoked.expect("n1 is known").is_revoked);

        let master = restore(&mut world, &snapshot, Some(agent));
        world.boot(master);
        assert!(is_excluded(&world, &[master], 1) && have_new_key(&world, &[master, agent]));
        world.wait_connected(seconds(10), "the agent follows", &[agent, master]);
    });
}

#[test]
fn snapshot_supplies_what_the_agent_lacks() {
    seeds(1, |seed| {
        let mut world = World::cluster(seed, 3, 1);
        start(&mut world);
        partition(&mut world, &[1], &[0, 2]);
        revoke_and_rotate(&mut world, 0, "n2");
        let snapshot = world.nodes[0].disk.clone();
        destroy(&mut world, 0);
        let master = take_over(&mut world, &snapshot, Some(1), &[1]);
        assert!(is_excluded(&world, &[1, master], 2) && have_new_key(&world, &[1, master]));
    });
}

#[test]
fn new_machine_learns_later_decisions_from_its_peers() {
    seeds(2, |seed| {
        let mut world = World::cluster(seed, 4, 1);
        let snapshot = start(&mut world);
        revoke_and_rotate(&mut world, 0, "n3");
        destroy(&mut world, 0);
        let master = take_over(&mut world, &snapshot, None, &[1, 2]);
        assert!(is_excluded(&world, &[1, 2, master], 3) && have_new_key(&world, &[1, 2, master]));
    });
}

/// Both sign with one identity and the same sequences, and only the loser has its statements.
#[test]
fn decisions_of_both_masters_hold() {
    seeds(4, |seed| {
        let mut world = World::cluster(seed, 5, 1);
        let snapshot = start(&mut world);
        partition(&mut world, &[0], &[1, 2, 3, 4, 5]);
        let master = take_over(&mut world, &snapshot, Some(1), &[1, 2, 3, 4]);
        revoke_and_rotate(&mut world, 0, "n3");
        revoke_and_rotate(&mut world, master, "n4");
        // The next sessions use the winner's key.
        world.restart(master);
        world.advance(seconds(10));
        world.blackholed.clear();
        expect_loser(&mut world, 0, master, &[1, 2]);
        world.advance(seconds(90));
        let members = [1, 2, master];
        assert!(is_excluded(&world, &members, 3) && is_excluded(&world, &members, 4));
        assert!(have_new_key(&world, &members) && world.all_connected(&members));
        world.restart(1);
        world.wait_connected(seconds(30), "n1 reconnects", &members);
        // Each new key was sealed for the node that the other master revoked.
        let conflicts = world.nodes[master].report(world.now).conflicts;
        assert!(
            matches!(conflicts[..], [Conflict::KeyExposed { .. }]),
            "{conflicts:?}"
        );
    });
}

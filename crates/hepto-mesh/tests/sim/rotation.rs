//! A new overlay key: all members have it within seconds and lose no session by it, who was off comes back, who was shut out
//! does not.

use std::time::Duration;

use hepto_mesh::key::OverlayKey;
use hepto_mesh::order::Facts;
use hepto_mesh::rotation;
use hepto_mesh::statement::{Content, StatementKind};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::life::up;
use crate::seeds;
use crate::trust::{is_out, revoke, say, say_at, was_told};
use crate::world::{KEY, World, cluster, name, seconds};

pub const GRACE: Duration = Duration::from_secs(3600);

pub fn new_key(facts: &Facts, sequence: u64, rng: &mut ChaCha20Rng) -> Vec<Content> {
    let key = rotation::generate(facts, rng);
    rotation::order(facts, sequence, &key, GRACE, &[], rng)
}

pub fn rotate(world: &mut World) {
    let mut rng = ChaCha20Rng::seed_from_u64(world.rng.next_u64());
    say(world, |facts, sequence| new_key(facts, sequence, &mut rng));
}

pub fn key(world: &World, node: usize) -> &OverlayKey {
    world.nodes[node]
        .core
        .as_ref()
        .expect("it runs")
        .overlay_key()
}

/// Whether all of them have one key, and it is not the first.
pub fn have_new_key(world: &World, nodes: &[usize]) -> bool {
    let first: OverlayKey = KEY.parse().expect("a key");
    let mut nodes = nodes.iter().map(|node| key(world, *node));
    let one = nodes.next().expect("a node");
    *one != first && nodes.all(|other| other == one)
}

pub fn restart(world: &mut World, node: usize) {
    world.kill(node);
    world.pass(seconds(3));
    world.boot(node);
}

#[test]
fn all_but_who_was_shut_out_have_another_key_and_no_session_ends() {
    seeds(4, |seed| {
        let mut world = up(seed, 6);
        let before = u64::from(world.below(300));
        world.pass(seconds(before));
        world.kill(5);
        world.pass(seconds(60));
        revoke(&mut world, "n3");
        world.within(seconds(5), "n3 is out", |world| {
            is_out(world, &[0, 1, 2, 4], 3)
        });
        rotate(&mut world);
        world.within(seconds(5), "all have it", |world| {
            have_new_key(world, &[0, 1, 2, 4])
        });
        let end = world.now + seconds(400);
        let is_cut = world.pass_until(end, |world| !world.all_connected(&[0, 1, 2, 4]));
        assert!(!is_cut, "a session ended");
        let report = world.nodes[1].report(world.now);
        let rotation = report.rotation.expect("the earlier key holds");
        assert_eq!(rotation.lacking, [name("n5")]);
        assert!(rotation.outdated.is_empty() && rotation.left < GRACE);

        world.boot(5);
        world.within(seconds(20), "n5 is back", |world| {
            world.all_connected(&[0, 1, 2, 4, 5])
        });
        world.within(seconds(5), "n5 has it", |world| {
            have_new_key(world, &[0, 1, 2, 4, 5])
        });
        for node in [0, 4, 1, 5, 2] {
            restart(&mut world, node);
            world.within(seconds(20), "it is back", |world| {
                world.all_connected(&[0, 1, 2, 4, 5])
            });
        }
        assert!(is_out(&world, &[0, 1, 2, 4, 5], 3));
        world.pass(GRACE);
        let nodes = &world.nodes;
        assert!(
            [0, 1, 2, 4, 5]
                .iter()
                .all(|node| nodes[*node].report(world.now).rotation.is_none())
        );
        for node in [0, 4, 5] {
            restart(&mut world, node);
        }
        world.within(seconds(30), "all are there", |world| {
            world.all_connected(&[0, 1, 2, 4, 5])
        });
        assert!(is_out(&world, &[0, 1, 2, 4, 5], 3));
    });
}

/// The cluster is open, so nothing but the key keeps strangers out.
#[test]
fn the_earlier_key_lets_in_nobody_who_is_new() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(60));
        // It tells the thief's news when it is back, as long as it has the earlier key alone.
        world.kill(2);
        rotate(&mut world);
        world.pass(seconds(10));
        let anchors = [World::address(0), World::address(2)];
        let settings = world.settings("thief", &anchors);
        let thief = world.add(settings);
        world.boot(thief);
        world.boot(2);
        world.within(seconds(30), "n2 is back", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
        world.pass(seconds(70));
        assert!((0..4).all(|node| !world.connected(node, thief)));
        assert!(was_told(&world, 0, "W-MESH-EARLIER-KEY"));
        assert!(was_told(&world, thief, "E-MESH-OLD-KEY"));
        let mut settings = world.settings("late", &anchors);
        settings.keys = key(&world, 0).derive(&cluster());
        let late = world.add(settings);
        world.boot(late);
        world.within(seconds(20), "who has the new key comes in", |world| {
            world.all_connected(&[0, 1, 2, 3, late])
        });
        let is_told = |world: &World, node: usize| {
            world.nodes[node].replacement.as_ref() == Some(key(world, 0))
        };
        world.within(seconds(5), "and hears what it is", |world| {
            [0, 1, 2, 3, late].iter().all(|node| is_told(world, *node))
        });
        restart(&mut world, late);
        assert!(is_told(&world, late), "it remembers");
    });
}

#[test]
fn who_was_off_while_the_key_changed_twice_comes_back() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(60));
        world.kill(3);
        for _ in 0..2 {
            rotate(&mut world);
            world.pass(seconds(100));
        }
        assert!(have_new_key(&world, &[0, 1, 2]));
        restart(&mut world, 1);
        world.boot(3);
        world.within(seconds(20), "n3 is back", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
        world.within(seconds(5), "n3 has it", |world| {
            have_new_key(world, &[0, 1, 2, 3])
        });
    });
}

#[test]
fn two_masters_that_change_the_key_at_once_end_with_one() {
    seeds(10, |seed| {
        let mut world = World::cluster(seed, 4, 1);
        for node in &mut world.nodes {
            node.settings.masters.push(name("n1"));
        }
        (0..4).for_each(|node| world.boot(node));
        world.within(seconds(10), "start", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
        world.pass(seconds(60));
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        for master in [0, 1] {
            say_at(&mut world, master, |facts, sequence| {
                new_key(facts, sequence, &mut rng)
            });
        }
        world.within(seconds(10), "one key", |world| {
            have_new_key(world, &[0, 1, 2, 3])
        });
        restart(&mut world, 2);
        world.within(seconds(20), "n2 is back", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
    });
}

/// As a program that does not take keys.
#[test]
fn who_takes_no_key_stays_until_the_earlier_one_ends() {
    seeds(5, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(60));
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        say(&mut world, |facts, sequence| {
            let mut contents = new_key(facts, sequence, &mut rng);
            let of_n3 =
                |it: &&mut Content| it.kind == StatementKind::Keys && it.name == Some(name("n3"));
            // It cannot be opened.
            let share = contents.iter_mut().find(of_n3).expect("a share");
            share.tail[2] ^= 1;
            contents
        });
        world.pass(seconds(30));
        assert!(have_new_key(&world, &[0, 1, 2]) && !have_new_key(&world, &[0, 3]));
        for node in [3, 0, 1] {
            restart(&mut world, node);
            world.within(seconds(20), "all are there", |world| {
                world.all_connected(&[0, 1, 2, 3])
            });
        }
        world.pass(GRACE);
        restart(&mut world, 3);
        world.pass(seconds(60));
        assert!((0..3).all(|node| !world.connected(node, 3)));
        assert!(world.all_connected(&[0, 1, 2]));
    });
}

/// Somebody gives all nodes a key of his own, as before there were rotations; and one is reset to the first.
#[test]
fn a_key_that_was_changed_by_hand_stays_and_an_earlier_one_does_not() {
    seeds(5, |seed| {
        let mut world = up(seed, 3);
        world.pass(seconds(30));
        rotate(&mut world);
        world.pass(seconds(30));
        let first: OverlayKey = KEY.parse().expect("a key");
        world.kill(1);
        world.nodes[1].settings.keys = first.derive(&cluster());
        world.boot(1);
        assert!(have_new_key(&world, &[0, 1, 2]));
        world.within(seconds(20), "n1 is back", |world| {
            world.all_connected(&[0, 1, 2])
        });
        let own: OverlayKey = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345".parse().expect("a key");
        for node in 0..3 {
            world.kill(node);
            world.nodes[node].settings.keys = own.derive(&cluster());
        }
        (0..3).for_each(|node| world.boot(node));
        world.within(seconds(20), "all meet", |world| {
            world.all_connected(&[0, 1, 2])
        });
        world.pass(seconds(60));
        assert!((0..3).all(|node| *key(&world, node) == own));
        assert!(world.nodes.iter().all(|node| node.replacement.is_none()));
        assert!(world.nodes[0].report(world.now).rotation.is_none());
    });
}

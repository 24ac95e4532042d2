//! What the operator says, and who is a member by it: on every node within seconds, over restarts and cuts.

use hepto_mesh::core::{Input, Notice};
use hepto_mesh::identity::Identity;
use hepto_mesh::order::{self, Facts};
use hepto_mesh::statement::{Content, Statement};

use crate::life::up;
use crate::seeds;
use crate::tunnel::Tunnel;
use crate::world::{World, cluster, name, seconds};

/// Has the master n0 say something.
pub fn say(world: &mut World, order: impl FnOnce(&Facts, u64) -> Vec<Content>) {
    say_at(world, 0, order);
}

/// Has this master say something.
pub fn say_at(world: &mut World, master: usize, order: impl FnOnce(&Facts, u64) -> Vec<Content>) {
    let facts = world.nodes[master].report(world.now).facts;
    let identity = world.nodes[master].identity.clone();
    for content in order(&facts, facts.next(&identity.public())) {
        let statement = Statement::sign(content, &cluster(), &identity);
        world.input(master, Input::Statement(statement.raw()));
    }
}

pub fn revoke(world: &mut World, node: &str) {
    say(world, |facts, sequence| {
        order::revoke(facts, sequence, &name(node)).expect("a node")
    });
}

/// Whether nobody among `nodes` has anything to do with `lost`.
pub fn is_out(world: &World, nodes: &[usize], lost: usize) -> bool {
    let lost_name = &world.nodes[lost].settings.node;
    nodes.iter().all(|node| {
        let members = world.nodes[*node].report(world.now).members;
        !world.connected(*node, lost) && members.iter().all(|member| member.name != *lost_name)
    })
}

pub fn was_told(world: &World, node: usize, code: &str) -> bool {
    let mut notices = world.nodes[node].notices.iter().map(Notice::code);
    notices.any(|said| said == code)
}

#[test]
fn who_is_shut_out_is_gone_within_seconds_and_does_not_come_back() {
    seeds(10, |seed| {
        let mut world = up(seed, 6);
        let before = u64::from(world.below(300));
        world.pass(seconds(before));
        // One home is dark meanwhile.
        world.nodes[5].cut_until = world.now + seconds(100);
        revoke(&mut world, "n3");
        world.within(seconds(5), "n3 is out", |world| {
            is_out(world, &[0, 1, 2, 4], 3)
        });
        assert!(
            world.all_connected(&[0, 1, 2, 4]),
            "the others are none the worse"
        );
        world.pass(seconds(100));
        world.within(seconds(20), "n5 knows", |world| is_out(world, &[5], 3));
        assert!(was_told(&world, 3, "E-MESH-SHUT-OUT"));
        assert!(was_told(&world, 0, "W-MESH-RETURNED"), "it asks its anchor");
        for node in [3, 1] {
            world.kill(node);
            world.pass(seconds(5));
            world.boot(node);
        }
        world.within(seconds(20), "n1 is back", |world| {
            world.all_connected(&[0, 1, 2, 4, 5])
        });
        world.pass(seconds(60));
        assert!(is_out(&world, &[0, 1, 2, 4, 5], 3));
    });
}

/// The thief has all that the node had: the overlay key and both key pairs.
#[test]
fn a_stolen_machine_comes_back_under_no_name() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(30));
        revoke(&mut world, "n3");
        world.pass(seconds(10));
        world.kill(3);
        let stolen = world.nodes[3].identity.clone();
        let fresh = Identity::generate(&mut world.rng);
        for (under, identity) in [
            ("n3", &fresh),
            ("x", &stolen),
            ("y", &fresh),
            ("n1", &fresh),
        ] {
            let settings = world.settings(under, &[World::address(0), World::address(1)]);
            let thief = world.add(settings);
            world.nodes[thief].identity = identity.clone();
            world.nodes[thief].tunnel = Tunnel::new(identity.wireguard_public());
            world.boot(thief);
            world.pass(seconds(60));
            for node in 0..3 {
                assert!(!world.connected(node, thief), "as {under}");
            }
            world.kill(thief);
        }
        assert!(world.all_connected(&[0, 1, 2]));
        assert_eq!(world.nodes[0].report(world.now).members.len(), 2);
    });
}

#[test]
fn a_name_is_given_to_the_machine_that_asks_for_it() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(30));
        // Its disk is lost, and its identity with it.
        world.kill(3);
        let fresh = Identity::generate(&mut world.rng);
        world.nodes[3].tunnel = Tunnel::new(fresh.wireguard_public());
        world.nodes[3].identity = fresh.clone();
        world.nodes[3].disk.clear();
        world.boot(3);
        world.pass(seconds(30));
        assert!(
            (0..3).all(|node| !world.connected(node, 3)),
            "the name is another identity's"
        );
        say(&mut world, |facts, sequence| {
            order::accept(facts, sequence, &name("n3")).expect("it asks")
        });
        world.within(seconds(20), "it is a member", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
        let held = world.nodes[1].report(world.now).members;
        let held = held.into_iter().find(|member| member.name == name("n3"));
        assert_eq!(held.expect("n3").fingerprint, fresh.fingerprint());
    });
}

#[test]
fn a_closed_cluster_lets_in_who_is_accepted_and_keeps_who_was_away() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(60));
        world.kill(2);
        say(&mut world, order::close);
        let settings = world.settings("late", &[World::address(0)]);
        let late = world.add(settings);
        world.boot(late);
        world.pass(seconds(30));
        assert!(!world.connected(0, late) && was_told(&world, late, "E-MESH-CLOSED"));
        assert!(was_told(&world, 0, "W-MESH-UNINVITED"));
        world.boot(2);
        world.within(seconds(20), "n2 is back", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
        say(&mut world, |facts, sequence| {
            order::accept(facts, sequence, &name("late")).expect("it asks")
        });
        world.within(seconds(30), "it is let in", |world| {
            world.all_connected(&[0, 1, 2, 3, 4])
        });
        say(&mut world, order::open);
        let settings = world.settings("later", &[World::address(0)]);
        let later = world.add(settings);
        world.pass(seconds(10));
        world.boot(later);
        world.within(seconds(20), "the next comes by itself", |world| {
            world.connected(0, later)
        });
    });
}

#[test]
fn a_forgotten_node_is_in_nobodys_list_and_new_when_it_comes_back() {
    seeds(10, |seed| {
        let mut world = up(seed, 4);
        world.pass(seconds(60));
        world.kill(3);
        world.pass(seconds(30));
        say(&mut world, |facts, sequence| {
            order::forget(facts, sequence, &name("n3")).expect("a node")
        });
        world.within(seconds(20), "all forget it", |world| {
            is_out(world, &[0, 1, 2], 3)
        });
        world.pass(seconds(60));
        assert!(is_out(&world, &[0, 1, 2], 3), "nobody brings it back");
        world.boot(3);
        world.within(seconds(20), "it is new", |world| {
            world.all_connected(&[0, 1, 2, 3])
        });
    });
}

//! The operator's decisions take effect on every node within seconds, and survive restarts and
//! outages.

use hepto_diagnostic::Code;
use hepto_mesh::core::{Input, Notice};
use hepto_mesh::identity::Identity;
use hepto_mesh::revoke_accept_lock::{self, Facts};
use hepto_mesh::statement::{Content, Statement};

use crate::lifecycle::connected_cluster;
use crate::seeds;
use crate::tunnel::Tunnel;
use crate::world::{World, cluster, name, seconds};

/// Signs and submits a decision on the master n0.
pub fn decide(world: &mut World, build: impl FnOnce(&Facts, u64) -> Vec<Content>) {
    decide_at(world, 0, build);
}

/// Signs and submits a decision on this master.
pub fn decide_at(
    world: &mut World,
    master: usize,
    build: impl FnOnce(&Facts, u64) -> Vec<Content>,
) {
    let facts = world.nodes[master].report(world.now).facts;
    let identity = world.nodes[master].identity.clone();
    for content in build(&facts, facts.next_sequence(&identity.public())) {
        let statement = Statement::sign(content, &cluster(), &identity);
        world.input(master, Input::Statement(statement.raw()));
    }
}

pub fn revoke(world: &mut World, node: &str) {
    decide(world, |facts, sequence| {
        revoke_accept_lock::revoke(facts, sequence, &name(node)).expect("node exists")
    });
}

/// Whether none of `nodes` lists `excluded` or is connected to it.
pub fn is_excluded(world: &World, nodes: &[usize], excluded: usize) -> bool {
    let excluded_name = &world.nodes[excluded].settings.node;
    nodes.iter().all(|node| {
        let members = world.nodes[*node].report(world.now).members;
        !world.connected(*node, excluded)
            && members.iter().all(|member| member.name != *excluded_name)
    })
}

pub fn has_notice(world: &World, node: usize, code: Code) -> bool {
    let mut notices = world.nodes[node].notices.iter().map(Notice::code);
    notices.any(|reported| reported == code)
}

#[test]
fn revoked_node_is_removed_within_seconds_and_stays_out() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 6);
        world.advance_randomly(300);
        // One home is offline during the revocation.
        world.nodes[5].offline_until = world.now + seconds(100);
        revoke(&mut world, "n3");
        world.wait_until(seconds(5), "n3 is out", |world| {
            is_excluded(world, &[0, 1, 2, 4], 3)
        });
        assert!(
            world.all_connected(&[0, 1, 2, 4]),
            "the others stay connected"
        );
        world.advance(seconds(100));
        world.wait_until(seconds(20), "n5 knows", |world| is_excluded(world, &[5], 3));
        assert!(has_notice(&world, 3, Code::E_MESH_SHUT_OUT));
        assert!(
            has_notice(&world, 0, Code::W_MESH_RETURNED),
            "it contacts its anchor"
        );
        for node in [3, 1] {
            world.kill(node);
            world.advance(seconds(5));
            world.boot(node);
        }
        world.wait_connected(seconds(20), "n1 is back", &[0, 1, 2, 4, 5]);
        world.advance(seconds(60));
        assert!(is_excluded(&world, &[0, 1, 2, 4, 5], 3));
    });
}

/// The thief has all of the node's secrets: the overlay key and both key pairs.
#[test]
fn stolen_machine_cannot_rejoin_under_any_name() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(30));
        revoke(&mut world, "n3");
        world.advance(seconds(10));
        world.kill(3);
        let stolen = world.nodes[3].identity.clone();
        let fresh = Identity::generate(&mut world.rng);
        for (under, identity) in [
            ("n3", &fresh),
            ("x", &stolen),
            ("y", &fresh),
            ("n1", &fresh),
        ] {
            let thief = world.add(world.settings(under, &[World::address(0), World::address(1)]));
            world.nodes[thief].identity = identity.clone();
            world.nodes[thief].tunnel = Tunnel::new(identity.wireguard_public());
            world.boot(thief);
            world.advance(seconds(60));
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
fn accept_gives_the_name_to_the_applicant() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(30));
        // The node loses its disk, including its identity.
        world.kill(3);
        let fresh = Identity::generate(&mut world.rng);
        world.nodes[3].tunnel = Tunnel::new(fresh.wireguard_public());
        world.nodes[3].identity = fresh.clone();
        world.nodes[3].disk.clear();
        world.boot(3);
        world.advance(seconds(30));
        assert!(
            (0..3).all(|node| !world.connected(node, 3)),
            "the name is another identity's"
        );
        decide(&mut world, |facts, sequence| {
            revoke_accept_lock::accept(facts, sequence, &name("n3")).expect("node has applied")
        });
        world.wait_connected(seconds(20), "it is a member", &[0, 1, 2, 3]);
        let found = world.nodes[1].report(world.now).members;
        let found = found.into_iter().find(|member| member.name == name("n3"));
        assert_eq!(found.expect("n3").fingerprint, fresh.fingerprint());
    });
}

#[test]
fn closed_cluster_admits_accepted_nodes_and_keeps_offline_members() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(60));
        world.kill(2);
        decide(&mut world, revoke_accept_lock::close);
        let late = world.add(world.settings("late", &[World::address(0)]));
        world.boot(late);
        world.advance(seconds(30));
        assert!(!world.connected(0, late) && has_notice(&world, late, Code::E_MESH_CLOSED));
        assert!(has_notice(&world, 0, Code::W_MESH_UNINVITED));
        world.boot(2);
        world.wait_connected(seconds(20), "n2 is back", &[0, 1, 2, 3]);
        decide(&mut world, |facts, sequence| {
            revoke_accept_lock::accept(facts, sequence, &name("late")).expect("node has applied")
        });
        world.wait_connected(seconds(30), "it is admitted", &[0, 1, 2, 3, 4]);
        decide(&mut world, revoke_accept_lock::open);
        let later = world.add(world.settings("later", &[World::address(0)]));
        world.advance(seconds(10));
        world.boot(later);
        world.wait_until(
            seconds(20),
            "the next node joins without an accept",
            |world| world.connected(0, later),
        );
    });
}

#[test]
fn forgotten_node_is_removed_and_rejoins_as_new() {
    seeds(10, |seed| {
        let mut world = connected_cluster(seed, 4);
        world.advance(seconds(60));
        world.kill(3);
        world.advance(seconds(30));
        decide(&mut world, |facts, sequence| {
            revoke_accept_lock::forget(facts, sequence, &name("n3")).expect("node exists")
        });
        world.wait_until(seconds(20), "all forget it", |world| {
            is_excluded(world, &[0, 1, 2], 3)
        });
        world.advance(seconds(60));
        assert!(is_excluded(&world, &[0, 1, 2], 3), "nobody brings it back");
        world.boot(3);
        world.wait_connected(seconds(20), "it is new", &[0, 1, 2, 3]);
    });
}

//! Conflicts that need manual action: every node reports them, and the suggested command resolves
//! them.

use hepto_diagnostic::Code;
use hepto_mesh::core::{Conflict, Holder, Input};
use hepto_mesh::identity::{Identity, digest};
use hepto_mesh::revoke_accept_lock;
use hepto_mesh::statement::Statement;

use crate::rotation::restart;
use crate::seeds;
use crate::trust::{decide, decide_at, has_notice, is_excluded, revoke};
use crate::tunnel::Tunnel;
use crate::world::{World, cluster, name, seconds};

/// A connected cluster of anchors whose first nodes are masters.
pub fn masters(seed: u64, nodes: usize, masters: usize) -> World {
    let mut world = World::cluster(seed, nodes, nodes);
    for node in 0..nodes {
        let settings = &mut world.nodes[node].settings;
        settings.masters = (0..masters)
            .map(|index| name(&format!("n{index}")))
            .collect();
        settings.relay = Some(false);
        world.boot(node);
    }
    world.advance(seconds(20));
    world
}

/// Partitions these nodes from all others.
pub fn split(world: &mut World, cut: &[usize]) {
    for one in cut {
        for other in (0..world.nodes.len()).filter(|node| !cut.contains(node)) {
            let [one, other] = [*one, other].map(|node| World::address(node).ip());
            world.blackholed.extend([(one, other), (other, one)]);
        }
    }
}

pub fn conflicts(world: &World, node: usize) -> Vec<Conflict> {
    world.nodes[node].report(world.now).conflicts
}

fn revoke_at(world: &mut World, master: usize, node: &str) {
    decide_at(world, master, |facts, sequence| {
        revoke_accept_lock::revoke(facts, sequence, &name(node)).expect("the revocation fits")
    });
}

fn accept_at(world: &mut World, master: usize, node: &str) {
    decide_at(world, master, |facts, sequence| {
        revoke_accept_lock::accept(facts, sequence, &name(node)).expect("the acceptance fits")
    });
}

fn set_masters(world: &mut World, node: usize, masters: &[&str]) {
    world.nodes[node].settings.masters = masters.iter().map(|master| name(master)).collect();
    restart(world, node);
}

/// n0 and n1 have revoked each other across a partition, which has healed.
fn dispute(seed: u64) -> World {
    let mut world = masters(seed, 5, 3);
    if seed >= 3 {
        decide(&mut world, revoke_accept_lock::close);
        world.advance(seconds(10));
    }
    split(&mut world, &[1, 4]);
    revoke_at(&mut world, 0, "n1");
    revoke_at(&mut world, 1, "n0");
    world.advance(seconds(30));
    world.blackholed.clear();
    world.advance(seconds(120));
    for node in 2..5 {
        let one = name("n0");
        let other = name("n1");
        assert_eq!(conflicts(&world, node), [Conflict::Dispute { one, other }]);
        assert!(is_excluded(&world, &[node], 0) && is_excluded(&world, &[node], 1));
        assert!(world.nodes[node].report(world.now).closed);
    }
    assert!(world.all_connected(&[2, 3, 4]));
    world
}

fn assert_resolved(world: &mut World, members: &[usize], revoked: &[usize]) {
    world.advance(seconds(120));
    assert!(world.all_connected(members));
    assert!(
        revoked
            .iter()
            .all(|node| is_excluded(world, members, *node))
    );
    for node in members {
        assert_eq!(conflicts(world, *node), [], "n{node}");
    }
}

#[test]
fn third_master_settles_a_dispute_for_either_side() {
    seeds(6, |seed| {
        let mut world = dispute(seed);
        let (winner, loser) = if seed % 2 == 0 { (0, 1) } else { (1, 0) };
        accept_at(&mut world, 2, &format!("n{winner}"));
        assert_resolved(&mut world, &[winner, 2, 3, 4], &[loser]);
    });
}

#[test]
fn third_master_keeps_both_sides_of_a_dispute_out() {
    seeds(3, |seed| {
        let mut world = dispute(seed);
        revoke_at(&mut world, 2, "n1");
        assert_resolved(&mut world, &[2, 3, 4], &[0, 1]);
    });
}

#[test]
fn edit_of_the_masters_settles_a_dispute_without_a_third_master() {
    seeds(3, |seed| {
        let mut world = masters(seed, 4, 2);
        split(&mut world, &[1, 3]);
        revoke_at(&mut world, 0, "n1");
        revoke_at(&mut world, 1, "n0");
        world.advance(seconds(30));
        world.blackholed.clear();
        world.advance(seconds(120));
        assert!(world.connected(2, 3) && world.nodes[2].report(world.now).closed);
        for node in [0, 2, 3] {
            set_masters(&mut world, node, &["n0"]);
        }
        world.advance(seconds(60));
        assert_eq!(
            conflicts(&world, 2),
            [Conflict::Overruled { name: name("n0") }]
        );
        accept_at(&mut world, 0, "n0");
        assert_resolved(&mut world, &[0, 2, 3], &[1]);
    });
}

#[test]
fn master_revoked_by_two_cannot_backdate_a_revocation_of_either() {
    seeds(5, |seed| {
        let mut world = masters(seed, 5, 3);
        split(&mut world, &[1, 4]);
        for master in [0, 2] {
            revoke_at(&mut world, master, "n1");
            revoke_at(&mut world, 1, &format!("n{master}"));
        }
        world.advance(seconds(30));
        world.blackholed.clear();
        world.advance(seconds(120));
        let overruled = ["n0", "n2"].map(|node| Conflict::Overruled { name: name(node) });
        assert_eq!(conflicts(&world, 3), overruled);
        accept_at(&mut world, 2, "n0");
        accept_at(&mut world, 2, "n2");
        assert_resolved(&mut world, &[0, 2, 3, 4], &[1]);
    });
}

#[test]
fn new_master_that_missed_a_revocation_adopts_it_and_a_member_has_the_rest_confirmed() {
    seeds(5, |seed| {
        let mut world = masters(seed, 4, 1);
        world.kill(1);
        revoke(&mut world, "n3");
        world.advance(seconds(10));
        world.kill(0);
        set_masters(&mut world, 2, &["n1"]);
        set_masters(&mut world, 1, &["n1"]);
        world.advance(seconds(200));
        assert!(is_excluded(&world, &[1, 2], 3));
        assert!(matches!(
            conflicts(&world, 2)[0],
            Conflict::Unconfirmed { .. }
        ));
        assert!(matches!(
            conflicts(&world, 1)[0],
            Conflict::Disagreement { .. }
        ));
        let contents = revoke_accept_lock::confirm(&world.nodes[2].report(world.now).facts);
        decide_at(&mut world, 1, |_, _| contents);
        assert_resolved(&mut world, &[1, 2], &[3]);
        assert!(world.nodes[1].report(world.now).closed);
    });
}

#[test]
fn former_master_with_its_old_config_decides_nothing() {
    seeds(5, |seed| {
        let mut world = masters(seed, 4, 1);
        (1..4).for_each(|node| set_masters(&mut world, node, &["n1"]));
        world.advance(seconds(20));
        revoke(&mut world, "n3");
        world.advance(seconds(200));
        assert!(world.all_connected(&[1, 2, 3]));
        assert_eq!(world.nodes[1].report(world.now).holders, []);
    });
}

#[test]
fn operator_key_settles_a_dispute_that_an_offline_master_has_confirmed() {
    seeds(3, |seed| {
        let mut world = dispute(seed);
        world.kill(2);
        let operator = Identity::generate(&mut world.rng);
        for node in [0, 3, 4] {
            world.nodes[node].settings.operator = Some(digest(&operator.public()));
            restart(&mut world, node);
        }
        world.advance(seconds(30));
        for is_accept in [true, false] {
            let facts = world.nodes[3].report(world.now).facts;
            let contents = if is_accept {
                revoke_accept_lock::accept(
                    &facts,
                    facts.next_sequence(&operator.public()),
                    &name("n0"),
                )
                .unwrap()
            } else {
                revoke_accept_lock::confirm(&facts)
            };
            for content in contents {
                world.input(
                    3,
                    Input::Statement(Statement::sign(content, &cluster(), &operator).raw()),
                );
            }
        }
        assert_resolved(&mut world, &[0, 3, 4], &[1]);
    });
}

#[test]
fn accept_does_not_restore_a_revoked_master_that_has_not_applied() {
    let mut world = masters(1, 3, 3);
    world.kill(1);
    revoke(&mut world, "n1");
    let facts = world.nodes[0].report(world.now).facts;
    assert_eq!(
        revoke_accept_lock::accept(&facts, 512, &name("n1")),
        Err(revoke_accept_lock::DecisionError::NoApplicant(name("n1")))
    );
}

#[test]
fn each_of_two_revocations_signed_together_locks_the_cluster() {
    let mut world = masters(1, 4, 1);
    let facts = world.nodes[0].report(world.now).facts;
    for node in ["n2", "n3"] {
        decide(&mut world, |_, _| {
            revoke_accept_lock::revoke(&facts, 256, &name(node)).unwrap()
        });
        assert!(world.nodes[0].report(world.now).closed);
        decide(&mut world, revoke_accept_lock::open);
    }
}

#[test]
fn node_that_joined_during_a_lock_is_dropped_everywhere() {
    seeds(5, |seed| {
        let mut world = masters(seed, 4, 1);
        let late = world.add(world.settings("n4", &[World::address(2)]));
        split(&mut world, &[0]);
        world.boot(late);
        world.wait_connected(seconds(20), "it joins", &[1, 2, 3, 4]);
        decide(&mut world, revoke_accept_lock::close);
        world.blackholed.clear();
        assert_resolved(&mut world, &[0, 1, 2, 3], &[late]);
    });
}

#[test]
fn master_that_lost_its_disk_has_its_name_back_and_the_old_identity_no_vote() {
    seeds(5, |seed| {
        let mut world = masters(seed, 5, 3);
        revoke_at(&mut world, 1, "n4");
        world.advance(seconds(10));
        let backup = world.nodes[2].disk.clone();
        let old = world.nodes[1].identity.public();
        let fresh = Identity::generate(&mut world.rng);
        world.kill(1);
        world.nodes[1].tunnel = Tunnel::new(fresh.wireguard_public());
        world.nodes[1].identity = fresh;
        world.nodes[1].disk.clear();
        world.boot(1);
        world.advance(seconds(30));
        accept_at(&mut world, 0, "n1");
        assert_resolved(&mut world, &[0, 1, 2, 3], &[4]);
        let revocations = world.nodes[1]
            .report(world.now)
            .facts
            .log
            .unwrap()
            .revocations;
        assert!(
            revocations
                .iter()
                .any(|revocation| revocation.identity == old && revocation.is_in_force)
        );

        // A restored node still relays the record of the old identity.
        world.nodes[1].notices.clear();
        world.kill(2);
        world.nodes[2].disk = backup;
        world.boot(2);
        assert_resolved(&mut world, &[0, 1, 2, 3], &[4]);
        assert!(!has_notice(&world, 1, Code::E_MESH_NAME_TAKEN));
    });
}

/// More statements than one digest holds, and more than a signer may make of one kind.
#[test]
fn flood_of_statements_neither_blocks_nor_hides_a_revocation() {
    let mut world = masters(1, 4, 2);
    let flooder = world.nodes[1].identity.clone();
    let flood: Vec<Vec<u8>> = (0..2100)
        .flat_map(|number| revoke_accept_lock::withdraw(256 + number, &name("guest")))
        .map(|content| {
            Statement::sign(content, &cluster(), &flooder)
                .raw()
                .to_vec()
        })
        .collect();
    for node in 0..3 {
        let now = world.now;
        let core = world.nodes[node].core.as_mut().unwrap();
        assert_eq!(core.submit(&flood, now), 2048);
        world.input(node, Input::Timeout);
    }
    revoke_at(&mut world, 1, "n3");
    world.advance(seconds(20));
    for node in 0..3 {
        let holders = world.nodes[node].report(world.now).holders;
        assert!(
            holders
                .iter()
                .any(|(node, holder)| *node == name("n3") && matches!(holder, Holder::Revoked(_)))
        );
    }
}

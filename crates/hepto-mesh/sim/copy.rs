//! Nodes whose disk is an old backup, a copy of another machine's, or empty.

use hepto_diagnostic::{Code, Severity};
use hepto_mesh::core::{Notice, Saved, Settings};

use crate::lifecycle::connected_cluster;
use crate::seeds;
use crate::tunnel::Tunnel;
use crate::world::{World, cluster, name, seconds};

/// The old machine is powered on again after its node was restored elsewhere from a snapshot.
#[test]
fn later_restore_wins_a_shared_identity() {
    for seed in 0..20 {
        let mut world = World::cluster(seed, 3, 1);
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(20), "contact", &[0, 1, 2]);
        world.advance(seconds(120));
        world.kill(2);
        // Restored from a much older state.
        let settings = Settings {
            restored: 1_700_000_500,
            ..world.nodes[2].settings.clone()
        };
        let identity = world.nodes[2].identity.clone();
        let moved = world.add(settings);
        world.nodes[moved].tunnel = Tunnel::new(identity.wireguard_public());
        world.nodes[moved].identity = identity;
        world.boot(moved);
        world.wait_connected(seconds(120), "the restored node connects", &[0, 1, moved]);
        world.advance(seconds(60));
        let codes = |world: &World, node: usize| -> Vec<_> {
            world.nodes[node].notices.iter().map(Notice::code).collect()
        };
        world.boot(2);
        world.advance(seconds(120));
        assert!(
            codes(&world, 2).contains(&Code::E_MESH_MOVED),
            "{seed}: {:?}",
            codes(&world, 2)
        );
        assert!(
            !codes(&world, moved).contains(&Code::E_MESH_MOVED),
            "{seed}"
        );
        // The old machine stops in response to the notice, and the others reconnect to the restored
        // one.
        world.kill(2);
        world.wait_connected(seconds(300), "the restored node reconnects", &[0, 1, moved]);
    }
}

/// The old machine is powered on again, with a newer record than the restored node has.
#[test]
fn restored_node_reports_old_machine_but_not_stale_records() {
    seeds(10, |seed| {
        let count = |world: &World, node: usize, code: Code| {
            let notices = world.nodes[node].notices.iter();
            notices.filter(|notice| notice.code() == code).count()
        };
        let mut world = World::cluster(seed, 3, 1);
        // The old machine was once restored too, so its sequence also skips ahead at each start.
        world.nodes[2].settings.restored = 1_700_000_500;
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(20), "contact", &[0, 1, 2]);
        let master_snapshot = world.nodes[2].disk.clone();
        for _ in 0..3 {
            world.restart(2);
            world.wait_connected(seconds(20), "return", &[0, 1, 2]);
            world.advance(seconds(20));
        }
        world.kill(2);

        let moved = world.add(Settings {
            restored: 1_700_001_000,
            ..world.nodes[2].settings.clone()
        });
        world.nodes[moved].identity = world.nodes[2].identity.clone();
        world.nodes[moved].disk = master_snapshot;
        world.boot(moved);
        world.wait_connected(seconds(120), "the restored node connects", &[0, 1, moved]);
        world.advance(seconds(60));
        assert!(
            count(&world, moved, Code::I_MESH_SEQUENCE) > 0,
            "{seed}: it received the old machine's record from before the restore"
        );
        assert_eq!(count(&world, moved, Code::W_MESH_OLD_MACHINE), 0, "{seed}");

        // Two starts without any contact put the old machine ahead, however far the sequences skip.
        for _ in 0..2 {
            world.boot(2);
            world.kill(2);
        }
        world.boot(2);
        world.wait_until(seconds(120), "both report the conflict", |world| {
            count(world, moved, Code::W_MESH_OLD_MACHINE) > 0
                && count(world, 2, Code::E_MESH_MOVED) > 0
        });
        world.kill(2);
        world.wait_connected(seconds(300), "the restored node reconnects", &[0, 1, moved]);
        world.advance(seconds(60));
        assert_eq!(
            count(&world, moved, Code::W_MESH_OLD_MACHINE),
            1,
            "{seed}: once"
        );
        assert_eq!(count(&world, moved, Code::E_MESH_MOVED), 0, "{seed}");
    });
}

#[test]
fn restored_backup_advances_past_its_newer_record() {
    let mut world = connected_cluster(5, 3);
    let backup = world.nodes[2].disk.clone();
    for _ in 0..3 {
        world.restart(2);
        world.wait_connected(seconds(3), "return", &[0, 1, 2]);
    }
    world.kill(2);
    world.nodes[2].disk = backup;
    world.nodes[2].addresses = vec!["40.0.0.9".parse().expect("valid address")];
    world.boot(2);
    world.wait_connected(seconds(5), "return", &[0, 1, 2]);
    world.advance(seconds(20));
    let now = world.now;
    let own = world.nodes[2].report(now).own.sequence;
    let stored = |node: usize| {
        let saved = Saved::decode(&world.nodes[node].disk, &cluster()).expect("valid peer store");
        let member = saved
            .members
            .iter()
            .find(|member| member.record.name() == &name("n2"))
            .cloned();
        member.expect("peer is known").record.content().sequence
    };
    assert_eq!((stored(0), stored(1)), (own, own));
    assert!(world.nodes[2].notices.contains(&Notice::SequenceBehind));
}

/// The restored node reuses the start counter of the run that followed the backup.
#[test]
fn a_backup_that_is_one_start_old_does_not_hide_a_new_address() {
    seeds(5, |seed| {
        let mut world = connected_cluster(seed, 3);
        world.advance(seconds(10));
        let backup = world.nodes[2].disk.clone();
        world.restart(2);
        world.advance(seconds(10));
        world.kill(2);
        world.nodes[2].disk = backup;
        let moved = "40.0.0.9".parse().expect("valid address");
        world.nodes[2].addresses = vec![moved];
        world.boot(2);
        world.wait_until(seconds(20), "all know where it is", |world| {
            (0..2).all(|node| {
                let members = world.nodes[node].report(world.now).members;
                let found = members.into_iter().find(|member| member.name == name("n2"));
                found.is_some_and(|member| member.endpoints[0].address.ip() == moved)
            })
        });
    });
}

#[test]
fn duplicate_nodes_are_reported_and_limit_disk_writes() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed, 3);
        world.advance(seconds(30));
        let settings = world.nodes[2].settings.clone();
        let duplicate = world.add(settings);
        world.nodes[duplicate].identity = world.nodes[2].identity.clone();
        world.nodes[duplicate].disk = world.nodes[2].disk.clone();
        world.boot(duplicate);
        world.advance(seconds(1200));
        for node in [2, duplicate] {
            let notices = world.nodes[node].notices.iter().map(Notice::code);
            let count = notices.filter(|code| *code == Code::E_MESH_TWIN).count();
            assert_eq!(count, 1, "{seed}: by n{node}");
            let saved =
                Saved::decode(&world.nodes[node].disk, &cluster()).expect("valid peer store");
            assert!(saved.starts < 30, "{seed}: {} starts", saved.starts);
        }
    });
}

/// Storage was copied to create a second node. The copy cannot connect, and the reason is reported.
#[test]
fn renamed_copy_is_reported_and_the_original_stays() {
    seeds(5, |seed| {
        let mut world = connected_cluster(seed, 3);
        world.advance(seconds(30));
        let settings = Settings {
            node: name("copy"),
            ..world.nodes[2].settings.clone()
        };
        let copy = world.add(settings);
        world.nodes[copy].identity = world.nodes[2].identity.clone();
        world.nodes[copy].disk = world.nodes[2].disk.clone();
        // The original is offline, so the copy learns from the others whose keys it has.
        world.kill(2);
        world.boot(copy);
        world.advance(seconds(60));
        let codes = |world: &World, node: usize| -> Vec<_> {
            let notices = world.nodes[node].notices.iter();
            notices
                .map(Notice::code)
                .filter(|code| code.severity() == Severity::Error)
                .collect()
        };
        assert_eq!(codes(&world, copy), [Code::E_MESH_COPY], "{seed}");
        assert_eq!(codes(&world, 0), [Code::E_MESH_TUNNEL_KEY], "{seed}");
        world.boot(2);
        world.wait_connected(seconds(60), "the original is back", &[0, 1, 2]);
        world.advance(seconds(120));
        assert!(
            !codes(&world, 2).contains(&Code::E_MESH_TUNNEL_KEY),
            "{seed}"
        );
        let both = world.nodes[copy]
            .notices
            .iter()
            .chain(&world.nodes[2].notices);
        for notice in both.filter(|notice| notice.code() == Code::E_MESH_COPY) {
            let fix = notice.diagnostic().fix().expect("notice has a fix");
            assert!(fix.contains("move") && !fix.contains("remove"), "{fix}");
        }
    });
}

#[test]
fn an_empty_disk_under_a_pinned_name_is_refused_and_reported_on_both_sides() {
    let mut world = connected_cluster(6, 3);
    world.kill(2);
    world.nodes[2].disk = Vec::new();
    let identity = hepto_mesh::identity::Identity::generate(&mut world.rng);
    world.nodes[2].identity = identity;
    world.boot(2);
    world.advance(seconds(30));
    assert!(!world.reaches(2, 0) && !world.reaches(0, 2));
    let codes = |node: usize| {
        world.nodes[node]
            .notices
            .iter()
            .map(Notice::code)
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(0), [Code::E_MESH_IDENTITY]);
    assert_eq!(codes(2), [Code::E_MESH_NAME_TAKEN]);
}

//! Standby copies.

use super::*;
use crate::sim::machine::Machine;

fn annotate(world: &mut World, value: &str) {
    world.api.annotate("standby", value);
    world.run(30 * SECOND);
}

/// Returns a world in which any node may keep the copy, and `node` does.
fn with_standby(failover: &str, node: &str) -> World {
    let mut world = steady(failover);
    annotate(&mut world, node);
    annotate(&mut world, "true");
    assert!(world.run_until(MINUTE, World::is_converged));
    assert_eq!(world.standby_nodes(), [node]);
    world
}

fn full_restores(world: &World, node: &str) -> u32 {
    world.machines[index(node)].disks[&volume_ids()[0]].full_restores
}

fn edit(world: &mut World, node: &str, change: impl Fn(&mut Machine)) {
    change(&mut world.machines[index(node)]);
    world.refresh(index(node));
    world.run(MINUTE);
}

#[test]
fn failover_prefers_the_copy_and_another_node_gets_the_next_one() {
    for (mode, node) in [
        ("manual", "mars"),
        ("manual", "pluto"),
        ("automatic", "mars"),
        ("automatic", "pluto"),
    ] {
        let mut world = with_standby(mode, node);
        world.power_off(CERES);
        if mode == "manual" {
            world.run(MINUTE);
            assert_eq!(execute(&mut world, &failover(false)), None);
        }
        assert!(world.run_until(10 * MINUTE, runs_elsewhere));
        assert_eq!(
            (NAMES[world.primary()], full_restores(&world, node)),
            (node, 1)
        );
        world.run(MINUTE);
        assert!(matches!(world.standby_nodes()[..], [next] if next != node));
        world.boot(CERES);
        world.check_recovery();
    }
}

#[test]
fn copy_outlasts_restarts_and_a_cancelled_move_and_serves_the_next_move() {
    let mut world = with_standby("manual", "pluto");
    // The new controller has no report from the copy's node.
    world.power_off(PLUTO);
    world.crash(0);
    world.boot(0);
    world.run(MINUTE);
    world.boot(PLUTO);
    world.run(MINUTE);
    assert!(world.run_until(MINUTE, World::is_converged));
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::StopPods);
    world.cancel();
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_CANCELLED));
    assert!(world.run_until(2 * MINUTE, World::is_converged));
    assert_eq!(full_restores(&world, "mars"), 0);
    assert_eq!(execute(&mut world, &move_to("pluto")), None);
    assert_eq!(full_restores(&world, "pluto"), 1);
    world.check_recovery();
}

#[test]
fn target_needs_no_room_for_what_its_copy_holds() {
    let mut world = with_standby("manual", "pluto");
    for machine in &mut world.machines {
        let facts = &mut machine.node.as_mut().unwrap().facts;
        facts.space = Some(crate::model::Space {
            available: 1,
            capacity: 1,
        });
    }
    assert!(refusal(&mut world, &move_to("mars")).contains("MiB"));
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
}

#[test]
fn copy_yields_to_backups_and_pods_and_returns_only_with_ample_room() {
    let shortages: [fn(&mut Machine, usize); 3] = [
        |machine, level| machine.used = [0, 900 << 20, 950 << 20][level],
        |machine, level| machine.available = [1 << 30, 25 << 20, 10 << 20][level],
        |machine, level| machine.disk(volume_ids()[0]).is_full = level > 0,
    ];
    for shortage in shortages {
        let mut world = with_standby("manual", "mars");
        for (node, level, expected) in [
            ("mars", 2, &["pluto"][..]),
            ("pluto", 2, &[]),
            ("pluto", 1, &[]),
            ("pluto", 0, &["pluto"]),
        ] {
            edit(&mut world, node, |machine| shortage(machine, level));
            assert_eq!(world.standby_nodes(), expected, "{node} at {level}");
            assert_eq!(
                problems(&mut world).contains(&Code::W_VOLUME_STANDBY),
                expected.is_empty()
            );
        }
        assert_eq!(full_restores(&world, "pluto"), 2);
    }
}

#[test]
fn copy_is_deleted_when_it_is_no_longer_wanted_or_allowed() {
    for (name, value, expected) in [
        ("standby", "false", &[][..]),
        ("backup", "false", &[]),
        ("standby", "mars", &["mars"]),
        ("backup-nodes", "mars", &["mars"]),
    ] {
        let mut world = with_standby("manual", "pluto");
        world.api.annotate(name, value);
        world.run(MINUTE);
        assert_eq!(world.standby_nodes(), expected, "{name}: {value}");
    }
}

#[test]
fn wrong_node_and_failing_update_are_reported() {
    let mut world = steady("manual");
    for value in ["yes", "venus", "ceres"] {
        annotate(&mut world, value);
        assert_eq!(problems(&mut world), [Code::W_VOLUME_STANDBY; 2]);
        assert!(world.standby_nodes().is_empty());
    }
    annotate(&mut world, "pluto");
    edit(&mut world, "pluto", |machine| {
        machine.disk(volume_ids()[0]).is_repository_broken = true
    });
    assert!(
        world.status().problems[0]
            .message()
            .ends_with("damaged pack")
    );
    edit(&mut world, "pluto", |machine| {
        machine.disk(volume_ids()[0]).is_repository_broken = false
    });
    world.check_recovery();
}

#[test]
fn failover_reads_the_newest_capture_and_prefers_the_repository_beside_the_copy() {
    for (last_on_pluto, source) in [("old", "mars"), ("new", "pluto")] {
        let mut world = with_standby("manual", "pluto");
        world.power_off(CERES);
        world.run(5 * MINUTE);
        let start = world.now(0).wall.0 - 100;
        for (node, capture, delay) in [(0, "old", 0), (0, "new", 10), (PLUTO, last_on_pluto, 20)] {
            for disk in world.machines[node].disks.values_mut() {
                let (mut snapshot, data) = disk.repository.last().unwrap().clone();
                snapshot.id = format!("{node}{capture}");
                snapshot.capture = capture.into();
                snapshot.time.0 = start + delay;
                disk.repository.push((snapshot, data));
            }
            world.refresh(node);
        }
        world.command(0, &failover(false), Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        let task = world
            .api
            .data
            .record
            .assignments()
            .next()
            .unwrap()
            .restore
            .as_ref()
            .unwrap();
        assert_eq!((&*task.node, &*task.from), ("pluto", source));
        assert!(task.snapshot.ends_with("new"));
    }
}

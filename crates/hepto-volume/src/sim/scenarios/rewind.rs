//! Which operations give the application a new rewind ID.

use super::*;

/// Runs the command, and checks that a new ID is published before `has_started` holds.
fn assert_rewinds(world: &mut World, command: &Command, has_started: impl Fn(&World) -> bool) {
    let before = world.ledger.rewind_ids.len();
    world.command(0, command, Duration::ZERO).unwrap();
    run_to(world, Step::Restore);
    let deadline = world.time + 5 * MINUTE;
    while world.ledger.rewind_ids.len() == before {
        assert!(!has_started(world) && world.time < deadline);
        world.run(Duration::from_millis(10));
    }
    // The next leader publishes the same ID.
    world.reset_master(0);
    assert_eq!(result(world), None);
    assert!(has_started(world));
    assert_eq!(world.ledger.rewind_ids.len(), before + 1);
    assert_eq!(world.api.data.record.rewind, None);
}

fn has_claim(world: &World, name: &str) -> bool {
    world.api.data.cluster.claims.contains_key(name)
}

fn failover_to(node: &str) -> Command {
    Command::Failover {
        name: NAMESPACE.into(),
        to: Some(node.into()),
        force: false,
    }
}

#[test]
fn each_restore_of_the_same_backup_has_its_own_id() {
    let mut world = steady("manual");
    let command = restore(&mut world, None);
    for _ in 0..2 {
        assert_rewinds(&mut world, &command, |world| {
            world.api.attached_to().is_some()
        });
    }
}

#[test]
fn id_precedes_a_new_claim() {
    let mut world = steady("manual");
    let command = restore(&mut world, Some("copy"));
    assert_rewinds(&mut world, &command, |world| has_claim(world, "copy"));

    let Command::Restore { points, .. } = restore(&mut world, None) else {
        unreachable!()
    };
    world.api.data.cluster.claims.remove("db");
    world.run(10 * SECOND);
    let command = Command::Undelete {
        name: NAMESPACE.into(),
        points,
        in_place: Default::default(),
        nodes: [(volume_ids()[0], "ceres".into())].into(),
    };
    assert_rewinds(&mut world, &command, |world| has_claim(world, "db"));
}

#[test]
fn failover_rewinds_with_or_without_a_standby_copy() {
    for standby in ["false", "pluto"] {
        let mut world = steady("manual");
        world.api.annotate("standby", standby);
        world.run(MINUTE);
        world.power_off(CERES);
        world.run(MINUTE);
        assert_rewinds(&mut world, &failover_to("pluto"), |world| {
            world.api.attached_to() == Some(PLUTO)
        });
    }
}

#[test]
fn id_precedes_the_data_if_the_primary_is_the_target_as_in_a_takeover() {
    let mut world = steady("manual");
    for id in volume_ids() {
        let lost = world.machines[CERES].disk(id).live.take();
        world.ledger.write_off(id, &lost.unwrap());
    }
    world.refresh(CERES);
    world.run(MINUTE);
    assert_rewinds(&mut world, &failover_to("ceres"), |world| {
        world.machines[CERES].disks[&volume_ids()[0]].live.is_some()
    });
}

#[test]
fn move_and_rollback_rewind_nothing_but_a_partial_restore_does() {
    let mut world = steady("manual");
    assert_eq!(execute(&mut world, &move_to("venus")), None);
    world.run(MINUTE);
    for (cancellations, ids) in [(1, 0), (2, 1)] {
        let command = restore(&mut world, None);
        world.command(0, &command, Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        (0..cancellations).for_each(|_| world.cancel());
        assert!(result(&mut world).is_some());
        assert_eq!(world.ledger.rewind_ids.len(), ids);
    }
}

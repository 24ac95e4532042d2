//! Bulk disks, and disks that fail. The claim `files` is a bulk volume.

use super::*;
use crate::model::{DiskFailure, DiskFailures};

fn read_only() -> DiskFailures {
    let main = Some(DiskFailure {
        disk: "/srv".into(),
        error: Some("read-only".into()),
        holds_state: true,
        ..DiskFailure::default()
    });
    DiskFailures { main, bulk: None }
}

fn unmounted() -> DiskFailures {
    let bulk = Some(DiskFailure::default());
    DiskFailures { main: None, bulk }
}

fn set_failures(world: &mut World, machine: usize, failures: DiskFailures) {
    world.machines[machine].disk_failures = failures;
    world.refresh(machine);
}

#[test]
fn unusable_disk_is_one_problem_whose_failover_fences_the_primary_first() {
    for failures in [read_only(), unmounted()] {
        let mut world = steady("manual");
        set_failures(&mut world, CERES, failures);
        world.machines[CERES].kubelet_stalled_until = Duration::MAX;
        // A new leader has no earlier report.
        world.reset_master(0);
        world.run(5 * MINUTE);
        assert_eq!(problems(&mut world), [Code::E_VOLUME_DISK]);
        let problem = world.status().problems.remove(0);
        assert!(
            problem
                .fix_or_default()
                .contains("`hepto-node volume failover blog`")
        );
        let mut points = std::iter::repeat_with(|| world.restore_points(CLAIMS.len())).flatten();
        let restore_all = Command::Restore {
            name: NAMESPACE.into(),
            points: points.next().unwrap(),
            path: None,
            into: None,
        };
        for command in [move_to("venus"), restore_all] {
            assert_eq!(
                world.command(0, &command, Duration::ZERO),
                Err(problem.clone())
            );
        }

        world.command(0, &failover(false), Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        let last = writes(&world, 0);
        assert_eq!(result(&mut world), None);
        assert!(world.run_until(MINUTE, runs_elsewhere));
        assert_eq!(writes(&world, 1).len(), last.len());

        world.power_off(CERES);
        set_failures(&mut world, CERES, DiskFailures::default());
        world.machines[CERES].kubelet_stalled_until = Duration::ZERO;
        world.boot(CERES);
        world.check_recovery();
    }
}

#[test]
fn unusable_disk_fails_over_automatically() {
    for failures in [read_only(), unmounted()] {
        let mut world = steady("automatic");
        set_failures(&mut world, CERES, failures);
        assert!(world.run_until(3 * MINUTE, runs_elsewhere));
    }
}

#[test]
fn backup_node_that_cannot_store_a_revocation_does_not_confirm_it() {
    let mut world = steady("automatic");
    set_failures(&mut world, PLUTO, read_only());
    world.sides[CERES] = 1;
    assert!(!world.run_until(3 * MINUTE, runs_elsewhere));
    assert!(problems(&mut world).contains(&Code::E_VOLUME_DISK));
}

#[test]
fn unmounted_disk_is_no_target_until_it_returns() {
    let mut world = steady("manual");
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::Backup);
    set_failures(&mut world, PLUTO, unmounted());
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_DISK));
    assert!(refusal(&mut world, &move_to("pluto")).contains("not mounted"));
    assert_eq!(problems(&mut world), []);
    set_failures(&mut world, PLUTO, DiskFailures::default());
    assert_eq!(execute(&mut world, &move_to("pluto")), None);
}

#[test]
fn space_is_checked_per_disk_and_summed_on_a_single_one() {
    let mut world = steady("manual");
    world.run(MINUTE);
    let enough_for_one = world.status().volumes[0].size.unwrap() * 3 / 2;
    let mut check = |available, bulk_available| {
        world.machines[PLUTO].available = available;
        world.machines[PLUTO].bulk_available = bulk_available;
        world.refresh(PLUTO);
        world
            .command(0, &move_to("pluto"), Duration::ZERO)
            .map_err(|error| error.message())
    };
    assert!(
        check(enough_for_one, None)
            .unwrap_err()
            .starts_with("pluto has")
    );
    assert!(
        check(1, Some(1 << 30))
            .unwrap_err()
            .starts_with("pluto has")
    );
    assert!(
        check(1 << 30, Some(1))
            .unwrap_err()
            .starts_with("the bulk disk")
    );
    assert_eq!(check(enough_for_one, Some(enough_for_one)), Ok(()));
}

#[test]
fn failover_prefers_the_backup_node_with_a_bulk_disk() {
    for machine in [0, PLUTO] {
        let mut world = steady("manual");
        world.machines[machine].bulk_available = Some(1 << 30);
        world.refresh(machine);
        world.power_off(CERES);
        assert_eq!(execute(&mut world, &failover(false)), None);
        assert_eq!(world.primary(), machine);
    }
}

#[test]
fn standby_copy_needs_room_on_its_own_disk() {
    let mut world = steady("manual");
    world.machines[PLUTO].bulk_available = Some(1);
    world.refresh(PLUTO);
    world.api.annotate("standby", "pluto");
    world.run(2 * MINUTE);
    let has_copy = |id| world.machines[PLUTO].disks[&id].is_standby;
    assert_eq!(volume_ids().map(has_copy), [true, false]);
}

//! Failover, fencing and a restored datastore.

use super::*;
use crate::model::{Operation, OperationKind, TaskId};

#[test]
fn automatic_failover_keeps_and_reports_the_last_writes() {
    let mut world = steady("automatic");
    world.api.annotate("failover-delay", "5m");
    world.run(MINUTE);
    // The worst case: the primary's clock is slow, and the master's is fast.
    for (machine, rate) in [(CERES, 96), (0, 104)] {
        world.power_off(machine);
        world.machines[machine].clock_rate = rate;
        world.boot(machine);
    }
    assert!(world.run_until(MINUTE, World::is_converged));
    let start = world.time;
    world.sides[CERES] = 1;
    assert!(world.run_until(10 * MINUTE, runs_elsewhere));
    assert_seconds(world.time - start, 240..420);
    world.sides[CERES] = 0;
    let is_reported = |world: &mut World| problems(world).contains(&Code::W_VOLUME_DIVERGED);
    assert!(world.run_until(2 * MINUTE, is_reported));
    world.check_recovery();
}

#[test]
fn failover_reports_the_capture_time_of_its_backup() {
    let mut world = steady("automatic");
    world.power_off(CERES);
    let disks = world
        .machines
        .iter()
        .flat_map(|machine| machine.disks.values());
    let snapshots = disks.flat_map(|disk| &disk.repository);
    let captured = snapshots
        .filter_map(|(snapshot, _)| snapshot.captured)
        .max();
    assert!(world.run_until(3 * MINUTE, runs_elsewhere));
    assert!(problems(&mut world).contains(&Code::W_VOLUME_FAILED_OVER));
    let last = world.api.data.record.last_failover.as_ref().unwrap();
    assert_eq!((&*last.from, Some(last.data_time)), ("ceres", captured));
}

#[test]
#[should_panic = "two writers"]
fn invariants_detect_a_broken_fence() {
    let mut world = steady("automatic");
    world.machines[CERES].is_guard_broken = true;
    world.sides[CERES] = 1;
    world.run(2 * MINUTE);
}

#[test]
fn failover_ignores_snapshots_that_an_unrelated_node_reports() {
    let mut world = steady("automatic");
    let venus = index("venus");
    for id in volume_ids() {
        let (mut snapshot, data) = world.machines[PLUTO].disks[&id].repository[0].clone();
        snapshot.epoch = 99;
        let machine = &mut world.machines[venus];
        machine.disk(id).repository.push((snapshot, data));
        let assignment = world.api.data.record.volumes[&id].assignment.clone();
        machine.node.as_mut().unwrap().recover(assignment);
    }
    world.refresh(venus);
    world.reset_master(0);
    world.run(10 * SECOND);
    world.power_off(CERES);
    assert!(world.run_until(3 * MINUTE, runs_elsewhere));
    assert_ne!(world.primary(), venus);
}

#[test]
fn downgraded_primary_is_not_failed_over_automatically() {
    for has_started in [false, true] {
        let mut world = steady("automatic");
        world.machines[CERES].is_guard_broken = true;
        world.crash(CERES);
        if has_started {
            run_to(&mut world, Step::Fence);
        }
        world.downgraded = Some(CERES);
        assert!(!world.run_until(3 * MINUTE, runs_elsewhere));
        assert_eq!(world.primary(), CERES);
        assert_eq!(world.api.data.record.operation.is_some(), has_started);
    }
}

#[test]
fn primary_that_reaches_a_backup_node_keeps_running() {
    let mut world = steady("automatic");
    world.broken_link = Some([0, CERES]);
    let has_stopped = |world: &mut World| world.time - world.ledger.last_write.0 > SECOND;
    assert!(!world.run_until(2 * MINUTE, has_stopped));
    assert_eq!(world.primary(), CERES);
}

#[test]
fn primary_keeps_running_without_backup_nodes_while_the_master_grants_leases() {
    let mut world = steady("automatic");
    world.masters[0].is_leader = false;
    world.masters[1].is_leader = true;
    world.power_off(0);
    world.power_off(PLUTO);
    let has_stopped = |world: &mut World| world.time - world.ledger.last_write.0 > SECOND;
    assert!(!world.run_until(2 * MINUTE, has_stopped));
}

#[test]
fn automatic_failover_needs_the_annotation_and_every_backup_node() {
    for (policy, side_of_pluto) in [("manual", 0), ("automatic", 2)] {
        let mut world = steady(policy);
        world.sides[CERES] = 1;
        world.sides[PLUTO] = side_of_pluto;
        assert!(!world.run_until(2 * MINUTE, runs_elsewhere));
    }
}

#[test]
fn failover_waits_for_a_backup_node_that_still_grants_leases() {
    let mut world = steady("automatic");
    world.sides[CERES] = 1;
    run_to(&mut world, Step::Fence);
    world.sides[PLUTO] = 1;
    assert!(!world.run_until(MINUTE, runs_elsewhere));
    assert!(problems(&mut world).contains(&Code::W_VOLUME_STUCK));
    world.sides = [0; 4];
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_FAILED));
    world.check_recovery();
    assert_eq!(world.primary(), CERES);
}

#[test]
fn failover_replaces_a_directory_that_is_gone() {
    let mut world = steady("manual");
    let id = volume_ids()[0];
    let lost = world.machines[CERES]
        .disks
        .get_mut(&id)
        .unwrap()
        .live
        .take();
    world.ledger.write_off(id, &lost.unwrap());
    world.refresh(CERES);
    assert_eq!(problems(&mut world), [Code::W_VOLUME_MISSING]);
    let name = NAMESPACE.into();
    let to = Some("ceres".into());
    let force = false;
    assert_eq!(
        execute(&mut world, &Command::Failover { name, to, force }),
        None
    );
    world.check_recovery();
}

#[test]
fn restored_master_adopts_a_move() {
    for is_before_first_record in [true, false] {
        let mut world = steady("manual");
        let mut snapshot = world.api.data.clone();
        if is_before_first_record {
            snapshot.cluster.records.clear();
            snapshot.record = Default::default();
        }
        assert_eq!(execute(&mut world, &move_to("venus")), None);
        world.restore_datastore(snapshot);
        world.run(MINUTE);
        world.check_recovery();
        assert_eq!(NAMES[world.primary()], "venus");
    }
}

#[test]
fn restored_master_does_not_lift_the_fence_of_an_old_primary() {
    let mut world = steady("automatic");
    let snapshot = world.api.data.clone();
    world.sides[CERES] = 1;
    assert!(world.run_until(2 * MINUTE, runs_elsewhere));
    world.restore_datastore(snapshot);
    // Only venus and ceres, which know nothing of the failover, are with the new master.
    world.sides = [1, 0, 0, 1];
    world.power_off(index("venus"));
    world.machines[index("venus")].forget();
    world.boot(index("venus"));
    world.masters[0].is_leader = false;
    world.masters[1].is_leader = true;
    world.run(2 * MINUTE);
    world.sides = [0; 4];
    world.check_recovery();
}

#[test]
fn forged_assignment_is_not_adopted() {
    let mut world = steady("manual");
    let mut assignment = world.api.data.record.assignments().next().unwrap().clone();
    assignment.version.epoch = 9;
    assignment.primary = "pluto".into();
    let delivery = Delivery {
        rank: None,
        source_password: None,
        exclusions: None,
        assignment,
        password: None,
        fork: None,
        recovery_key: None,
    };
    let request = SyncRequest {
        deliveries: vec![delivery],
        ..SyncRequest::default()
    };
    world.serve(PLUTO, PLUTO, request);
    world.run(MINUTE);
    assert_eq!(world.primary(), CERES);
}

#[test]
fn automatic_failover_of_only_one_claim_is_reported_and_fences_nothing() {
    let mut world = steady("manual");
    let claim = world.api.data.cluster.claims.get_mut("db").unwrap();
    claim.annotations = [("hepto-node/failover".into(), "automatic".into())].into();
    world.run(MINUTE);
    assert_eq!(problems(&mut world), [Code::W_VOLUME_POLICY]);
    assert!(
        world
            .api
            .data
            .record
            .assignments()
            .all(|assignment| assignment.lease().is_none())
    );
}

#[test]
fn backup_node_grants_no_lease_for_a_revoked_epoch() {
    let mut world = steady("automatic");
    world.sides[CERES] = 1;
    run_to(&mut world, Step::Fence);
    world.run(2 * SECOND);
    world.sides[CERES] = 0;
    world.broken_link = Some([0, CERES]);
    world.machines[CERES].kubelet_stalled_until = Duration::MAX;
    assert!(world.run_until(MINUTE, runs_elsewhere));
}

#[test]
fn failover_wins_against_a_higher_epoch_that_the_restored_master_does_not_know() {
    let mut world = steady("manual");
    let snapshot = world.api.data.clone();
    // Only venus and ceres learn of two new epochs. The backup nodes keep the first.
    world.masters[0].is_leader = false;
    world.masters[1].is_leader = true;
    world.run(5 * SECOND);
    world.sides = [1, 0, 0, 1];
    for _ in 0..2 {
        let mut record = world.api.data.record.clone();
        let mut repair = Operation::new(TaskId(0), OperationKind::Repair, volume_ids().into());
        repair.step = Step::Reopen;
        record.operation = Some(repair);
        world.write_record(world.api.record_version(), record);
        assert_eq!(result(&mut world), None);
    }
    world.power_off(CERES);
    world.restore_datastore(snapshot);
    world.masters[0].is_leader = true;
    world.masters[1].is_leader = false;
    world.sides = [0; 4];
    world.run(MINUTE);
    assert_eq!(execute(&mut world, &failover(false)), None);
    world.boot(CERES);
    world.check_recovery();
    let mut assignments = world.api.data.record.assignments();
    assert!(
        assignments
            .all(|assignment| assignment.version.epoch == 4 && assignment.primary != "ceres")
    );
}

#[test]
fn no_automatic_failover_from_a_primary_that_never_got_its_lease() {
    let mut world = steady("manual");
    world.sides[CERES] = 1;
    world.api.annotate("failover", "automatic");
    assert!(!world.run_until(2 * MINUTE, runs_elsewhere));
}

#[test]
fn unreadable_directory_is_failed_over_automatically() {
    // A primary whose state is on the dead disk does not respond to the master either.
    for broken_link in [None, Some([0, CERES])] {
        let mut world = steady("automatic");
        world.broken_link = broken_link;
        world.machines[CERES].disk(volume_ids()[0]).is_unreadable = true;
        world.refresh(CERES);
        assert!(world.run_until(3 * MINUTE, runs_elsewhere));
    }
}

#[test]
fn briefly_unreadable_directory_starts_no_failover() {
    let mut world = steady("automatic");
    world.api.annotate("failover-delay", "5m");
    world.run(MINUTE);
    for is_unreadable in [true, false, true, false] {
        world.machines[CERES].disk(volume_ids()[0]).is_unreadable = is_unreadable;
        world.refresh(CERES);
        assert!(!world.run_until(MINUTE, |world| world.api.data.record.operation.is_some()));
    }
}

/// Returns the source and the snapshot of the first volume's restore.
fn restore_source(world: &World) -> (usize, String) {
    let entry = &world.api.data.record.volumes[&volume_ids()[0]];
    let task = entry.assignment.restore.as_ref().unwrap();
    (index(&task.from), task.snapshot.clone())
}

#[test]
fn failover_prefers_a_consistent_capture_unless_it_is_much_older() {
    for (age, is_preferred) in [(600, true), (7200, false)] {
        let mut world = steady("manual");
        world.power_off(CERES);
        for id in volume_ids() {
            let repository = &mut world.machines[PLUTO].disk(id).repository;
            let (mut live, data) = repository.last().unwrap().clone();
            live.id = "live".into();
            live.capture = "live".into();
            live.is_consistent = false;
            live.time.0 += age;
            repository.push((live, data));
        }
        world.refresh(PLUTO);
        world.run(MINUTE);
        world.command(0, &failover(false), Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        assert_eq!(restore_source(&world).1 != "live", is_preferred);
    }
}

#[test]
fn failover_falls_back_to_the_other_backup_node_once() {
    for (policy, is_other_broken) in [("automatic", false), ("manual", false), ("manual", true)] {
        let mut world = steady(policy);
        world.power_off(CERES);
        if policy == "manual" {
            world.run(MINUTE);
            world.command(0, &failover(false), Duration::ZERO).unwrap();
        }
        let id = volume_ids()[0];
        for machine in [0, PLUTO] {
            world.machines[machine].disk(id).is_repository_broken = true;
        }
        run_to(&mut world, Step::Restore);
        let other = if restore_source(&world).0 == 0 {
            PLUTO
        } else {
            0
        };
        world.machines[other].disk(id).is_repository_broken = is_other_broken;
        let expected = is_other_broken.then_some(Code::E_VOLUME_FAILED);
        assert_eq!(result(&mut world), expected);
        assert_eq!(world.primary() == CERES, is_other_broken);
    }
}

#[test]
fn automatic_failover_selects_another_backup_if_its_source_goes_offline() {
    let mut world = steady("automatic");
    world.power_off(CERES);
    // Only pluto has the newest backups.
    for id in volume_ids() {
        let repository = &mut world.machines[PLUTO].disk(id).repository;
        let (mut newest, data) = repository.last().unwrap().clone();
        newest.id = "newest".into();
        newest.capture = "newest".into();
        newest.time.0 += 1;
        repository.push((newest, data));
    }
    world.refresh(PLUTO);
    run_to(&mut world, Step::Restore);
    assert_eq!(restore_source(&world).0, PLUTO);
    world.power_off(PLUTO);
    assert_eq!(result(&mut world), None);
    assert!(![CERES, PLUTO].contains(&world.primary()));
}

#[test]
fn move_attaches_the_volumes_although_a_new_directory_is_lost() {
    let mut world = steady("manual");
    let id = volume_ids()[0];
    let venus = index("venus");
    world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
    assert!((0..5 * MINUTE.as_millis()).any(|_| {
        world.run(Duration::from_millis(1));
        let disk = world.machines[venus].disks.get(&id);
        disk.is_some_and(|disk| disk.live.is_some())
    }));
    // The master learns of the loss together with the end of the installation.
    world.sides[venus] = 1;
    world.run(5 * SECOND);
    world.sides[venus] = 0;
    let lost = world.machines[venus].disk(id).live.take();
    world.ledger.write_off(id, &lost.unwrap());
    world.refresh(venus);
    run_to(&mut world, Step::Attach);
    let operation = world.api.data.record.operation.clone().unwrap();
    assert_eq!(
        operation.error.map(|error| error.code()),
        Some(Code::E_VOLUME_REFUSED)
    );
}

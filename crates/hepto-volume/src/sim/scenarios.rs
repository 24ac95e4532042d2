//! Specific situations. The invariants are checked throughout each.

mod allowed_nodes;
mod disks;
mod exclusions;
mod failover;
mod instances;
mod joining_homes;
mod many_namespaces;
mod overlapping_faults;
mod placement;
mod readiness;
mod restore;
mod rewind;
mod safe_failover;
mod standby;
mod takeover;

use std::ops::Range;
use std::time::Duration;

use hepto_diagnostic::Code;

use super::api::{CLAIMS, NAMESPACE, volume_ids};
use super::{NAMES, SECOND, World, index};
use crate::command::Command;
use crate::core::controller::Effect;
use crate::core::node::{Access, Denied};
use crate::model::{Lifecycle, RestorePoint, SnapshotKind, Step};
use crate::requests::{Delivery, SyncRequest};
use crate::status::Protection;

const CERES: usize = 2;
const PLUTO: usize = 3;
const DAY: u64 = 24 * 3600;
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a world whose application runs on ceres, with backups on mars and pluto.
fn steady(failover: &str) -> World {
    let mut world = World::new(1);
    world.api.annotate("failover", failover);
    assert!(world.run_until(MINUTE, World::is_converged));
    assert_eq!(backup_nodes(&world), ["mars", "pluto"]);
    world.run(5 * SECOND);
    world
}

fn backup_nodes(world: &World) -> Vec<String> {
    let mut assignments = world.api.data.record.assignments();
    assignments.next().unwrap().backup_nodes.clone()
}

fn move_to(node: &str) -> Command {
    let name = NAMESPACE.into();
    let to = node.into();
    Command::Move { name, to }
}

fn failover(force: bool) -> Command {
    let name = NAMESPACE.into();
    let to = None;
    Command::Failover { name, to, force }
}

fn restore(world: &mut World, into: Option<&str>) -> Command {
    Command::Restore {
        name: "blog/db".into(),
        points: std::iter::repeat_with(|| world.restore_points(1))
            .flatten()
            .next()
            .unwrap(),
        path: None,
        into: into.map(String::from),
    }
}

/// Waits for the operation in progress, and returns its error.
fn result(world: &mut World) -> Option<Code> {
    assert!(world.run_until(15 * MINUTE, |world| {
        world.api.data.record.operation.is_none()
    }));
    let finished = world.api.data.record.finished.last().unwrap();
    finished.error.as_ref().map(|error| error.code())
}

fn execute(world: &mut World, command: &Command) -> Option<Code> {
    world.command(0, command, Duration::ZERO).unwrap();
    result(world)
}

fn refusal(world: &mut World, command: &Command) -> String {
    world
        .command(0, command, Duration::ZERO)
        .unwrap_err()
        .message()
}

fn run_to(world: &mut World, step: Step) {
    let current = |world: &World| {
        world
            .api
            .data
            .record
            .operation
            .as_ref()
            .map(|operation| operation.step)
    };
    let is_reached = (0..3000).any(|_| {
        world.run(Duration::from_millis(100));
        current(world) == Some(step)
    });
    assert!(is_reached, "{step:?} was not reached");
}

fn problems(world: &mut World) -> Vec<Code> {
    world
        .status()
        .problems
        .iter()
        .map(|problem| problem.code())
        .collect()
}

/// Returns the message of the last operation's error.
fn last_error(world: &World) -> String {
    let finished = world.api.data.record.finished.last().unwrap();
    finished.error.as_ref().unwrap().message()
}

fn is_pod_ready(world: &World) -> bool {
    world
        .api
        .data
        .pod
        .as_ref()
        .is_some_and(|pod| pod.is_ready())
}

/// Returns the writes in a volume on ceres.
fn writes(world: &World, volume: usize) -> Vec<u64> {
    let disk = &world.machines[CERES].disks[&volume_ids()[volume]];
    disk.live.as_ref().unwrap().writes.clone()
}

fn runs_elsewhere(world: &mut World) -> bool {
    world.ledger.last_write.1 != CERES
}

fn assert_seconds(elapsed: Duration, range: Range<u64>) {
    assert!(range.contains(&elapsed.as_secs()), "{elapsed:?}");
}

#[test]
fn move_loses_nothing_and_deletes_the_old_copy() {
    let mut world = steady("manual");
    assert_eq!(execute(&mut world, &move_to("pluto")), None);
    world.check_recovery();
    assert_eq!(world.primary(), PLUTO);
    assert!(!backup_nodes(&world).contains(&"pluto".into()));
    assert!(!world.ledger.coverage.contains("discard done"));
}

#[test]
fn move_repeats_a_slow_copy_at_most_three_times() {
    let operation = |world: &World| world.api.data.record.operation.clone().unwrap();
    for (step, node) in [(Step::Backup, "ceres"), (Step::Prefetch, "venus")] {
        for (slow_passes, repetitions) in [(0, 0), (1, 1), (4, 3)] {
            let mut world = steady("manual");
            world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
            run_to(&mut world, Step::Start);
            for pass in 0..slow_passes {
                while operation(&world).repetitions < pass {
                    world.run(Duration::from_millis(10));
                }
                while operation(&world).step != step {
                    world.run(Duration::from_millis(10));
                }
                world.sides[index(node)] = 1;
                world.run(45 * SECOND);
                world.sides = [0; 4];
            }
            run_to(&mut world, Step::FinalBackup);
            assert_eq!(operation(&world).repetitions, repetitions, "{step:?}");
            assert_eq!(result(&mut world), None);
            world.check_recovery();
        }
    }
}

#[test]
fn move_waits_for_a_pod_that_was_deleted_but_still_runs() {
    let mut world = steady("manual");
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::StopPods);
    world.machines[CERES].kubelet_stalled_until = world.time + MINUTE;
    world.api.data.pod = None;
    assert_eq!(result(&mut world), None);
    world.check_recovery();
    assert!(!world.ledger.coverage.contains("discard done"));
}

#[test]
fn closed_volume_stays_closed_if_a_stale_leader_attaches_it() {
    let mut world = steady("manual");
    world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::Restore);
    world.sides[index("venus")] = 1;
    for claim in CLAIMS {
        let manifest = claim.into();
        let node = Some("ceres".into());
        world.api.apply(Effect::Place { manifest, node });
    }
    world.run(20 * SECOND);
    world.sides = [0; 4];
    assert_eq!(result(&mut world), None);
    world.check_recovery();
}

#[test]
fn cancelled_move_restarts_the_application_at_every_step() {
    use Step::{Backup, Detach, FinalBackup, Prefetch, Restore, StopPods};
    for step in [Backup, Prefetch, Detach, StopPods, FinalBackup, Restore] {
        let mut world = steady("manual");
        world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
        run_to(&mut world, step);
        world.cancel();
        assert_eq!(
            result(&mut world),
            Some(Code::E_VOLUME_CANCELLED),
            "{step:?}"
        );
        world.check_recovery();
        assert_eq!(world.primary(), CERES);
    }
}

#[test]
fn move_waits_for_a_node_that_fails_a_precondition() {
    for (offline, expected) in [(MINUTE, None), (3 * MINUTE, Some(Code::E_VOLUME_REFUSED))] {
        let mut world = steady("manual");
        world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
        world.sides[PLUTO] = 1;
        world.run(offline);
        world.sides[PLUTO] = 0;
        assert_eq!(result(&mut world), expected);
        world.check_recovery();
    }
}

#[test]
fn restore_waits_for_a_node_that_fails_a_precondition() {
    for into in [None, Some("db-again")] {
        let mut world = steady("manual");
        let command = restore(&mut world, into);
        world.command(0, &command, Duration::ZERO).unwrap();
        world.sides[CERES] = 1;
        world.run(MINUTE);
        world.sides[CERES] = 0;
        assert_eq!(result(&mut world), None, "{into:?}");
    }
}

#[test]
fn move_fails_if_the_target_goes_offline() {
    let mut world = steady("manual");
    world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::FinalBackup);
    world.power_off(index("venus"));
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_FAILED));
    world.run(10 * SECOND);
    let (written_at, writer) = world.ledger.last_write;
    assert!(world.time - written_at < super::TICK);
    assert_eq!(writer, CERES);
    world.boot(index("venus"));
    world.check_recovery();
}

#[test]
fn commands_refuse_what_would_lose_pods_or_data() {
    let mut world = steady("manual");
    assert!(refusal(&mut world, &move_to("ceres")).contains("already on ceres"));
    assert!(refusal(&mut world, &failover(false)).contains("still reachable"));
    let pod = world.api.data.pod.as_mut().unwrap();
    pod.pinned_to = Some("ceres".into());
    assert!(refusal(&mut world, &move_to("venus")).contains("cannot run on venus"));
    world.api.data.pod.as_mut().unwrap().workload = "Pod/blog-0".into();
    assert!(refusal(&mut world, &move_to("pluto")).contains("no controller"));
    world.power_off(CERES);
    world.power_off(PLUTO);
    assert!(refusal(&mut world, &failover(false)).contains("backup node pluto"));
}

#[test]
fn second_administrator_is_refused() {
    let mut world = steady("manual");
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
    world.run(SECOND);
    let error = world
        .command(1, &move_to("venus"), Duration::ZERO)
        .unwrap_err();
    assert_eq!(error.code(), Code::E_VOLUME_BUSY);
}

#[test]
fn restore_in_place_keeps_a_safety_backup_and_rolls_back_if_cancelled() {
    let mut world = steady("manual");
    let command = restore(&mut world, None);
    world.run(MINUTE);
    let length = |world: &World| {
        let live = &world.machines[CERES].disks[&volume_ids()[0]].live;
        live.as_ref().unwrap().writes.len()
    };
    let before = length(&world);
    world.command(0, &command, Duration::ZERO).unwrap();
    run_to(&mut world, Step::Restore);
    while length(&world) >= before {
        world.run(Duration::from_millis(10));
    }
    world.cancel();
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_CANCELLED));
    assert!(length(&world) >= before);
    assert_eq!(execute(&mut world, &command), None);
    assert!(length(&world) < before);
    world.check_recovery();
}

#[test]
fn application_stays_stopped_until_an_interrupted_restore_is_rolled_back() {
    for is_forced in [false, true] {
        let mut world = steady("manual");
        let mut command = restore(&mut world, None);
        let Command::Restore { points, .. } = &mut command else {
            unreachable!()
        };
        let (snapshot, _) = &world.machines[PLUTO].disks[&volume_ids()[0]].repository[0];
        points.insert(volume_ids()[0], RestorePoint::new("pluto", &snapshot.id));
        world.command(0, &command, Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        world.power_off(PLUTO);
        let last_write = world.ledger.last_write;
        world.run(10 * MINUTE);
        assert_eq!(world.ledger.last_write, last_write);
        assert!(problems(&mut world).contains(&Code::W_VOLUME_STUCK));
        if is_forced {
            for _ in 0..2 {
                world.cancel();
                world.run(5 * SECOND);
            }
            assert!(world.run_until(MINUTE, |world| world.ledger.last_write != last_write));
        } else {
            world.boot(PLUTO);
            assert_eq!(result(&mut world), Some(Code::E_VOLUME_FAILED));
            let live = &world.machines[CERES].disks[&volume_ids()[0]].live;
            assert!(!live.as_ref().unwrap().is_torn);
            world.check_recovery();
        }
    }
}

#[test]
fn backup_node_accepts_only_the_primary_and_stores_no_password() {
    let mut world = steady("manual");
    let id = volume_ids()[0];
    let node = world.machines[PLUTO].node.as_ref().unwrap();
    let append = |peer, kind, epoch| node.authorize(peer, id, Access::Append(kind, epoch));
    assert_eq!(append("ceres", SnapshotKind::Regular, 1), Ok(()));
    assert_eq!(
        append("ceres", SnapshotKind::Regular, 2),
        Err(Denied::WrongEpoch(1))
    );
    assert_eq!(
        append("mars", SnapshotKind::Regular, 1),
        Err(Denied::NotPrimary)
    );
    assert_eq!(
        append("ceres", SnapshotKind::Diverged, 1),
        Err(Denied::NotPrimary)
    );
    assert_eq!(
        node.authorize("venus", id, Access::Read),
        Err(Denied::NotPrimary)
    );
    world.command(0, &move_to("pluto"), Duration::ZERO).unwrap();
    run_to(&mut world, Step::FinalBackup);
    let node = world.machines[PLUTO].node.as_ref().unwrap();
    let saved = serde_json::to_string(node.saved()).unwrap();
    assert!(!saved.contains(node.password(id).unwrap().as_str()));
}

#[test]
fn history_of_a_deleted_claim_is_restorable_until_every_clock_has_passed_30_days() {
    let mut world = steady("manual");
    let id = volume_ids()[0];
    world.api.data.cluster.claims.remove("db");
    world.api.data.cluster.volumes.remove("db");
    world.run(MINUTE);
    assert_eq!(world.status().volumes[0].protection, Protection::Deleted);
    let expires = world.status().volumes[0].expires.unwrap();
    assert_eq!(
        expires
            .duration_since(world.now(0).wall)
            .as_secs()
            .div_ceil(DAY),
        30
    );
    let command = restore(&mut world, Some("db-again"));
    assert_eq!(execute(&mut world, &command), None);
    assert!(world.api.data.cluster.claims.contains_key("db-again"));
    world.machines[0].clock_offset += 31 * DAY;
    world.run(MINUTE);
    let entry = &world.api.data.record.volumes[&id];
    assert!(matches!(entry.assignment.lifecycle, Lifecycle::Deleted(_)));
    assert!(!world.machines[PLUTO].disks[&id].repository.is_empty());
    for machine in &mut world.machines[1..] {
        machine.clock_offset += 31 * DAY;
    }
    assert!(world.run_until(10 * MINUTE, |world| {
        !world.api.data.record.volumes.contains_key(&id)
    }));
    assert!(world.machines[PLUTO].disks[&id].repository.is_empty());
}

#[test]
fn invalid_annotation_is_reported() {
    let mut world = World::new(1);
    world.api.annotate("failover", "always");
    assert!(problems(&mut world).contains(&Code::W_VOLUME_POLICY));
}

#[test]
fn idle_cluster_is_hardly_polled() {
    let mut world = World::new(1);
    world.api.data.cluster.volumes.clear();
    world.run(MINUTE);
    let start = world.messages;
    world.run(30 * MINUTE);
    assert_eq!(world.messages, start, "no volumes");

    let mut world = World::new(1);
    world.api.annotate("backup-interval", "15m");
    world.run(20 * MINUTE);
    let start = world.messages;
    world.run(20 * MINUTE);
    assert!(
        world.messages - start <= 4 * 5,
        "four nodes, every five minutes"
    );
}

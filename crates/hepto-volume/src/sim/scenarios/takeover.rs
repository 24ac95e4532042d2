//! mars, the only master, is replaced by another machine with an empty disk.
//!
//! The sides of a partition cannot affect each other, so their masters run one after the other. The
//! mesh lets the last one win. The other side's pod keeps writing until the partition heals.

use std::collections::BTreeSet;

use super::*;
use crate::command::takeover::{Action, next_action, plan_failover};
use crate::core::placement;
use crate::model::Version;
use crate::sim::api::Datastore;
use crate::sim::machine::Disk;
use crate::sim::{Faults, MAX_DELAY};

const MARS: usize = 0;
const VENUS: usize = 1;

/// Returns a world whose application runs on mars, with backups on ceres and pluto.
fn on_master(seed: u64, failover: &str) -> World {
    let mut world = World::new(seed);
    for id in volume_ids() {
        world.machines[CERES].disk(id).live = None;
    }
    world.provision(MARS);
    world.refresh(MARS);
    (world.api.data.pod, world.machines[CERES].pod, world.ledger) = Default::default();
    world.api.annotate("failover", failover);
    assert!(world.run_until(MINUTE, World::is_converged));
    assert_eq!(backup_nodes(&world), ["ceres", "pluto"]);
    world.run(20 * SECOND);
    world
}

/// Starts the master in the home of `host`. It reaches the machines on side 0.
fn replace_master(world: &mut World, mut snapshot: Datastore, host: &str, sides: [u8; 4]) {
    world.power_off(MARS);
    for id in volume_ids() {
        let disk: Disk = std::mem::take(world.machines[MARS].disk(id));
        for data in disk.live.iter().chain(disk.copies.values()) {
            world.ledger.write_off(id, data);
        }
    }
    world.machines[MARS].forget();
    let node = snapshot.cluster.nodes.get_mut("mars").unwrap();
    node.zone = Some(host.into());
    node.is_master = true;
    node.offer.space = 0;
    world.machines[MARS].offer = 0;
    node.offer.directories.clear();
    world.restore_datastore(snapshot);
    world.sides = sides;
    world.run(MAX_DELAY + 6 * SECOND);
    world.boot(MARS);
}

/// Does what the command does, and returns its last action.
fn recover(world: &mut World, force: bool) -> Action<'static> {
    for second in 0..300 {
        let (view, peers) = &world.observe(MARS);
        let now = world.now(MARS);
        match next_action(
            placement::World { view, peers, now },
            "mars",
            NAMESPACE,
            !force || second < 20,
        ) {
            Action::AwaitAdoption | Action::Wait | Action::AwaitBackup | Action::Follow(_) => {}
            Action::Cancel => world.cancel(),
            Action::Failover(name) => {
                let command = Command::Failover {
                    name,
                    to: None,
                    force,
                };
                world.command(MARS, &command, Duration::ZERO).unwrap();
            }
            Action::Restore => return Action::Restore,
            Action::Done => return Action::Done,
        }
        world.run(SECOND);
    }
    panic!("no recovery: {:#?}", world.api.data.record);
}

fn version(world: &World) -> Version {
    world.api.data.record.volumes[&volume_ids()[0]]
        .assignment
        .version
}

fn backed_up(world: &World, kind: SnapshotKind) -> BTreeSet<u64> {
    let snapshots = world
        .machines
        .iter()
        .flat_map(|machine| &machine.disks[&volume_ids()[0]].repository);
    let snapshots = snapshots.filter(|(snapshot, _)| snapshot.kind == kind);
    snapshots
        .flat_map(|(_, data)| data.writes.clone())
        .collect()
}

/// Heals the partition. ceres must keep its directory, and the other writes must be diverged.
fn assert_ceres_wins(world: &mut World, loser: &str) {
    let own = writes(world, 0);
    let all = backed_up(world, SnapshotKind::Regular);
    let foreign = &all - &own.clone().into_iter().collect::<BTreeSet<_>>();
    assert!(!foreign.is_empty());
    world.sides = [0; 4];
    world.faults.network = 5;
    world.faults.crash = 5;
    world.run(90 * SECOND);
    world.faults = Faults::default();
    world.run(MINUTE);
    assert_eq!(
        (world.primary(), world.api.attached_to()),
        (CERES, Some(CERES))
    );
    assert!(writes(world, 0).starts_with(&own));
    assert!(backed_up(world, SnapshotKind::Regular).is_disjoint(&foreign));
    assert!(backed_up(world, SnapshotKind::Diverged).is_superset(&foreign));
    assert!(world.status().volumes[0].diverged.contains(loser));
    // Otherwise the status warns that the primary shares a home with the control plane.
    world.api.annotate("failover", "manual");
    world.check_recovery();
}

#[test]
fn application_fails_over_to_the_backup_node_beside_the_new_master() {
    for policy in ["manual", "automatic"] {
        let mut world = on_master(1, policy);
        // ceres has the newest backup.
        world.sides[PLUTO] = 1;
        world.run(90 * SECOND);
        let snapshot = world.api.data.clone();
        let saved = backed_up(&world, SnapshotKind::Regular);
        replace_master(&mut world, snapshot, "ceres", [0; 4]);
        world.run(30 * SECOND);
        let start = world.time;
        assert_eq!(recover(&mut world, false), Action::Done);
        assert_seconds(world.time - start, 0..30);
        assert!(is_pod_ready(&world));
        assert!(!problems(&mut world).contains(&Code::W_VOLUME_DEGRADED));
        assert!(
            writes(&world, 0)
                .into_iter()
                .collect::<BTreeSet<_>>()
                .is_superset(&saved)
        );
        let before = version(&world).epoch;
        recover(&mut world, false);
        assert_eq!(version(&world).epoch, before);
        assert!(backed_up(&world, SnapshotKind::Diverged).is_empty());
        world.api.annotate("failover", "manual");
        world.check_recovery();
    }
}

#[test]
fn application_recovers_from_a_snapshot_of_any_step_of_a_move() {
    use Step::{Backup, FinalBackup, Install, Prefetch, Restore, StopPods};
    for step in [Backup, Prefetch, StopPods, FinalBackup, Restore, Install] {
        for (to, has_finished) in [
            ("venus", false),
            ("venus", true),
            ("mars", false),
            ("mars", true),
        ] {
            println!("{step:?} {to} {has_finished}");
            let mut world = if to == "mars" {
                steady("manual")
            } else {
                on_master(1, "manual")
            };
            world.command(MARS, &move_to(to), Duration::ZERO).unwrap();
            run_to(&mut world, step);
            let snapshot = world.api.data.clone();
            if has_finished {
                assert_eq!(result(&mut world), None);
                world.run(30 * SECOND);
            }
            replace_master(&mut world, snapshot, "pluto", [0; 4]);
            recover(&mut world, false);
            assert!(
                world.run_until(5 * MINUTE, World::is_converged),
                "{:#?}",
                world.status()
            );
        }
    }
}

#[test]
fn volumes_that_the_snapshot_lacks_are_found_on_the_backup_nodes() {
    for has_claims in [true, false] {
        let mut world = on_master(1, "manual");
        let mut snapshot = world.api.data.clone();
        (snapshot.record, snapshot.cluster.records) = Default::default();
        snapshot.cluster.claims.retain(|_, _| has_claims);
        replace_master(&mut world, snapshot, "ceres", [0; 4]);
        let action = recover(&mut world, false);
        assert_eq!(action == Action::Restore, !has_claims);
        assert_eq!(is_pod_ready(&world), has_claims);
        // A later takeover does not bring back what this one has found.
        world.machines[MARS].clock_offset += 2 * DAY;
        assert_eq!(recover(&mut world, false), Action::Done);
    }
}

#[test]
fn lost_master_is_replaced_as_a_backup_node() {
    let mut world = steady("automatic");
    let snapshot = world.api.data.clone();
    replace_master(&mut world, snapshot, "pluto", [0; 4]);
    assert_eq!(recover(&mut world, false), Action::Done);
    world.check_recovery();
    assert_eq!(world.primary(), CERES);
    assert_eq!(backup_nodes(&world), ["pluto", "venus"]);
}

#[test]
fn later_writes_of_the_old_master_are_kept_as_diverged() {
    for (moves, loser) in [(&[][..], "mars"), (&["venus", "pluto", "venus"], "venus")] {
        let mut world = on_master(1, "manual");
        let snapshot = world.api.data.clone();
        world.machines[PLUTO].clock_offset = world.machines[CERES].clock_offset;
        world.sides[CERES] = 1;
        for node in moves {
            assert_eq!(execute(&mut world, &move_to(node)), None);
        }
        world.run(MINUTE);
        replace_master(&mut world, snapshot, "ceres", [0, 1, 0, 1]);
        recover(&mut world, true);
        assert_ceres_wins(&mut world, loser);
    }
}

#[test]
fn old_machine_uploads_its_last_writes_under_another_name() {
    for policy in ["manual", "automatic"] {
        let mut world = on_master(1, policy);
        let snapshot = world.api.data.clone();
        world.sides[MARS] = 1;
        world.run(20 * SECOND);
        let live = world.machines[MARS].disk(volume_ids()[0]).live.clone();
        let late = &live.unwrap().writes.into_iter().collect::<BTreeSet<_>>()
            - &backed_up(&world, SnapshotKind::Regular);
        assert!(!late.is_empty());
        let old = &mut world.machines[MARS];
        let saved = old.saved.clone();
        let data = volume_ids().map(|id| (id, old.disk(id).live.clone()));
        world.power_off(VENUS);
        replace_master(&mut world, snapshot, "ceres", [0; 4]);
        recover(&mut world, false);
        let primary = world.primary();

        world.machines[VENUS].saved = saved.into_inherited();
        for (id, live) in data {
            world.machines[VENUS].disk(id).live = live;
        }
        world.boot(VENUS);
        let is_uploaded =
            |world: &mut World| backed_up(world, SnapshotKind::Diverged).is_superset(&late);
        assert!(world.run_until(10 * MINUTE, is_uploaded));
        assert!(world.status().volumes[0].diverged.contains("venus"));
        assert_eq!(world.primary(), primary);
    }
}

#[test]
fn winner_of_two_takeovers_keeps_its_primary_whatever_the_epochs_and_clocks() {
    let mut orders = BTreeSet::new();
    let seeds = std::env::var("HEPTO_SIM_SEEDS").map_or(12, |count| count.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut world = on_master(seed, ["manual", "automatic"][(seed / 6 % 2) as usize]);
        let snapshot = world.api.data.clone();
        replace_master(&mut world, snapshot.clone(), "pluto", [0, 0, 1, 0]);
        world.machines[[MARS, CERES, PLUTO][(seed % 3) as usize]].clock_offset += DAY;
        recover(&mut world, true);
        world.run(30 * SECOND);
        if seed % 2 == 1 {
            assert_eq!(execute(&mut world, &move_to("venus")), None);
        }
        let loser = NAMES[world.primary()];
        let theirs = version(&world);
        replace_master(&mut world, snapshot, "ceres", [0, 1, 0, 1]);
        recover(&mut world, true);
        orders.insert((
            theirs.epoch > version(&world).epoch,
            theirs > version(&world),
        ));
        // The status would count the backups as late.
        world.after(90 * SECOND, |world| {
            for machine in &mut world.machines {
                machine.clock_offset = DAY + 60;
            }
        });
        assert_ceres_wins(&mut world, loser);
    }
    assert_eq!(orders.len(), 4);
}

#[test]
fn takeover_that_has_not_failed_over_adopts_the_other_primary() {
    let mut world = on_master(1, "manual");
    let snapshot = world.api.data.clone();
    replace_master(&mut world, snapshot.clone(), "pluto", [0, 0, 1, 0]);
    recover(&mut world, true);
    replace_master(&mut world, snapshot, "ceres", [0; 4]);
    recover(&mut world, false);
    assert_eq!(world.api.attached_to(), Some(PLUTO));
    world.check_recovery();
}

#[test]
fn force_overrides_an_unreachable_backup_node_but_not_the_checks_of_the_pods() {
    let mut world = on_master(1, "manual");
    let snapshot = world.api.data.clone();
    replace_master(&mut world, snapshot, "ceres", [0, 0, 0, 1]);
    world.run(20 * SECOND);
    let (view, peers) = &world.observe(MARS);
    let now = world.now(MARS);
    let mut pods = world.api.pods();
    let world = placement::World { view, peers, now };
    assert!(plan_failover(world, "blog/db", false, &pods, &[]).is_err());
    let plan = plan_failover(world, "blog/db", true, &pods, &[]).unwrap();
    assert_eq!(plan.target.as_deref(), Some("ceres"));
    pods.workloads.pods[0].workload = "Pod/blog-0".into();
    assert!(plan_failover(world, "blog/db", true, &pods, &[]).is_err());
}

#[test]
fn takeover_uses_a_standby_copy_that_the_master_snapshot_does_not_know() {
    for node in ["ceres", "pluto"] {
        let mut world = on_master(1, "manual");
        let snapshot = world.api.data.clone();
        world.api.annotate("standby", node);
        assert!(world.run_until(MINUTE, World::is_converged));
        replace_master(&mut world, snapshot, "venus", [0; 4]);
        world.run(MINUTE);
        assert_eq!(recover(&mut world, false), Action::Done);
        assert_eq!(world.primary(), index(node));
        assert!(world.ledger.coverage.contains("failover to a standby copy"));
    }
}

//! A CloudNativePG database, with db-1 on ceres and its replica db-2 on pluto.

use super::*;

fn forced_failover() -> Command {
    Command::Failover {
        name: "blog/db-1".into(),
        to: None,
        force: true,
    }
}

fn last_commit(world: &World) -> u64 {
    *world.served_data().unwrap().writes.last().unwrap()
}

/// Returns a world that has lost db-1 during a long outage of db-2, and a commit that only the
/// backups have.
fn with_stale_replica() -> (World, u64) {
    let mut world = World::with_database(1, "manual");
    world.power_off(PLUTO);
    world.run(3 * MINUTE);
    let commit = last_commit(&world);
    world.run(30 * SECOND);
    world.power_off(CERES);
    world.run(30 * SECOND);
    (world, commit)
}

#[test]
fn backup_wins_over_a_stale_replica_that_was_promoted() {
    let (mut world, commit) = with_stale_replica();
    world.boot(PLUTO);
    world.api.annotate("failover", "automatic");
    world.run(MINUTE);
    assert_eq!(world.database.primary, "db-2");
    assert_eq!(execute(&mut world, &forced_failover()), None);
    world.boot(CERES);
    world.run(MINUTE);
    assert!(world.served_data().unwrap().contains(commit));
}

#[test]
fn backup_wins_over_a_stale_replica_that_returns_during_the_failover() {
    for step in [Step::Install, Step::Restore, Step::Fence] {
        let (mut world, commit) = with_stale_replica();
        world
            .command(0, &forced_failover(), Duration::ZERO)
            .unwrap();
        run_to(&mut world, step);
        world.boot(PLUTO);
        assert_eq!(result(&mut world), None, "{step:?}");
        assert!(world.served_data().unwrap().contains(commit), "{step:?}");
    }
}

#[test]
fn replaced_instance_keeps_its_unreplicated_commits_as_diverged() {
    let mut world = World::with_database(1, "automatic");
    let volume = world.database.volumes[0];
    world.sides[CERES] = 1;
    world.run(5 * SECOND);
    let commit = last_commit(&world);
    assert!(world.run_until(3 * MINUTE, |world| world.database.volumes.len() == 3));
    assert!(!world.served_data().unwrap().contains(commit));
    world.sides[CERES] = 0;
    assert!(world.run_until(10 * MINUTE, |world| {
        let mut snapshots = world.disks_of(volume).flat_map(|disk| &disk.repository);
        snapshots.any(|(snapshot, data)| {
            snapshot.kind == SnapshotKind::Diverged && data.contains(commit)
        })
    }));
    assert!(problems(&mut world).contains(&Code::W_VOLUME_DIVERGED));
}

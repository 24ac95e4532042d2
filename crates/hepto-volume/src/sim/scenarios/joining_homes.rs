//! One home backs up four applications of 150 MB, and a second one joins.

use super::*;
use crate::sim::homes::MEGABYTE;

const VENUS: usize = 1;

fn with_second_home(megabytes: u64) -> World {
    let mut world = World::one_home(1, 4, 150 * MEGABYTE);
    world.run(MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres"]);
    world.join(VENUS, megabytes * MEGABYTE);
    world
}

#[test]
fn second_home_gets_only_the_applications_that_fit() {
    for (megabytes, expected) in [(100, 0), (400, 2), (1000, 4)] {
        let mut world = with_second_home(megabytes);
        world.run(3 * MINUTE);
        world.check_offers_suffice();
        world.check_backups_continue();
        assert_eq!(
            world.machines[VENUS].used_bytes(),
            expected * 150 * MEGABYTE
        );
        let command = restore(&mut world, None);
        assert_eq!(execute(&mut world, &command), None);
    }
}

#[test]
fn recovery_is_predicted_only_once_the_second_home_has_a_backup() {
    let mut world = with_second_home(1000);
    assert!(world.run_until(3 * MINUTE, |world| world.predicted_failover().is_some()));
    world.check_loss_of_home();
    assert_eq!(world.primary(), VENUS);
    world.check_backups_continue();
}

#[test]
fn backups_continue_if_the_offer_shrinks_during_the_first_upload() {
    let mut world = with_second_home(1000);
    assert!(world.run_until(MINUTE, |world| world.machines[VENUS].used_bytes() > 0));
    world.set_offer(VENUS, 100 * MEGABYTE);
    world.run(2 * MINUTE);
    world.check_backups_continue();
    assert_eq!(world.predicted_failover(), None);
    let command = restore(&mut world, None);
    assert_eq!(execute(&mut world, &command), None);
}

#[test]
#[should_panic(expected = "protection has shrunk")]
fn invariant_notices_a_successor_without_a_backup() {
    let mut world = with_second_home(1000);
    let mut record = world.api.data.record.clone();
    for entry in record.volumes.values_mut() {
        entry.assignment.backup_nodes = vec!["venus".into()];
    }
    world.write_record(world.api.record_version(), record);
}

#[test]
#[should_panic(expected = "predicted to work has failed")]
fn invariant_notices_an_accepted_restore_that_cannot_work() {
    let mut world = with_second_home(0);
    let command = Command::Restore {
        name: "blog/db".into(),
        points: [(volume_ids()[0], RestorePoint::new("ceres", "unknown"))].into(),
        path: None,
        into: None,
    };
    execute(&mut world, &command);
    world.run(SECOND);
}

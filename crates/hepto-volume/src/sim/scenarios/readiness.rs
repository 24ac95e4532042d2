//! An operation succeeds only if the pods are Ready again.

use hepto_kube::storage::Readiness::{Blocked, Crashing, Ready, Starting};

use super::*;

fn fail_except_on_ceres(world: &mut World) {
    world.api.probe = |_, machine| [Blocked, Starting, Ready, Crashing][machine];
}

#[test]
fn move_is_undone_with_the_writes_of_a_pod_that_never_becomes_ready() {
    for (target, seconds) in [("mars", 60..150), ("pluto", 180..270), ("venus", 600..720)] {
        let mut world = steady("manual");
        fail_except_on_ceres(&mut world);
        let start = world.time;
        assert_eq!(
            execute(&mut world, &move_to(target)),
            Some(Code::E_VOLUME_FAILED)
        );
        assert_seconds(world.time - start, seconds);
        assert!(last_error(&world).contains("was undone") && last_error(&world).contains("blog-0"));
        assert_eq!(world.primary(), CERES);
        assert!(is_pod_ready(&world));
        world.check_recovery();
    }
}

#[test]
fn move_to_the_only_backup_node_can_be_undone() {
    let mut world = World::new(1);
    for name in ["mars", "venus", "ceres"] {
        world
            .api
            .data
            .cluster
            .nodes
            .get_mut(name)
            .unwrap()
            .offer
            .space = 0;
    }
    world.run(MINUTE);
    fail_except_on_ceres(&mut world);
    assert_eq!(
        execute(&mut world, &move_to("pluto")),
        Some(Code::E_VOLUME_FAILED)
    );
    assert_eq!(world.primary(), CERES);
    assert!(is_pod_ready(&world));
}

#[test]
fn pod_that_stays_down_is_reported_until_it_is_ready() {
    for command in [failover(true), move_to("pluto")] {
        let mut world = steady("manual");
        world.api.annotate("ready-timeout", "30s");
        fail_except_on_ceres(&mut world);
        world.command(0, &command, Duration::ZERO).unwrap();
        run_to(&mut world, Step::Attach);
        world.power_off(CERES);
        assert_eq!(result(&mut world), Some(Code::E_VOLUME_FAILED));
        assert!(last_error(&world).contains("blog-0 is not Ready"));
        world.run(MINUTE);
        assert!(problems(&mut world).contains(&Code::W_VOLUME_NOT_READY));
        world.api.probe = |_, _| Ready;
        world.run(MINUTE);
        assert!(!problems(&mut world).contains(&Code::W_VOLUME_NOT_READY));
    }
}

#[test]
fn wait_ends_although_the_controller_keeps_starting_over() {
    let mut world = steady("manual");
    fail_except_on_ceres(&mut world);
    world
        .command(0, &failover_to_venus(), Duration::ZERO)
        .unwrap();
    run_to(&mut world, Step::Attach);
    for _ in 0..16 {
        world.run(MINUTE);
        world.reset_master(0);
        world.reset_master(1);
    }
    assert!(last_error(&world).contains("blog-0 is not Ready"));
}

fn failover_to_venus() -> Command {
    Command::Failover {
        name: "blog".into(),
        to: Some("venus".into()),
        force: true,
    }
}

#[test]
fn cancel_during_the_wait_moves_the_application_back() {
    let mut world = steady("manual");
    fail_except_on_ceres(&mut world);
    world.command(0, &move_to("venus"), Duration::ZERO).unwrap();
    world.run(2 * MINUTE);
    world.cancel();
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_CANCELLED));
    assert_eq!(world.primary(), CERES);
    assert!(is_pod_ready(&world));
    world.check_recovery();
}

#[test]
fn restore_is_undone_if_the_pod_crashes_on_the_old_data() {
    let mut world = steady("manual");
    let command = restore(&mut world, None);
    world.api.probe = |world, _| {
        let required = crate::sim::file_number(100 * SECOND, CERES);
        if writes(world, 0).contains(&required) {
            Ready
        } else {
            Crashing
        }
    };
    world.run(2 * MINUTE);
    assert_eq!(execute(&mut world, &command), Some(Code::E_VOLUME_FAILED));
    assert!(last_error(&world).contains("was undone"));
    assert!(is_pod_ready(&world));
    world.check_recovery();
}

#[test]
fn restore_is_kept_if_the_pod_was_not_ready_before_either() {
    let mut world = steady("manual");
    world.api.probe = |_, _| Crashing;
    world.run(SECOND);
    let command = restore(&mut world, None);
    assert_eq!(execute(&mut world, &command), None);
}

#[test]
fn pod_that_bypasses_the_scheduler_is_restored() {
    let mut world = steady("manual");
    world.api.pinned_to = Some("ceres");
    world.api.data.pod = None;
    world.run(10 * SECOND);
    let command = restore(&mut world, None);
    assert_eq!(execute(&mut world, &command), None);
    assert!(is_pod_ready(&world));
}

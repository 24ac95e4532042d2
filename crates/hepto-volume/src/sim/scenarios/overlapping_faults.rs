//! Automatic failovers during which the masters lose their quorum. See docs/development/benchmarks/soak.md.

use std::time::Duration;

use hepto_diagnostic::Code;

use super::{
    CERES, MINUTE, assert_seconds, execute, failover, problems, result, runs_elsewhere, steady,
};
use crate::sim::{SECOND, World};

/// Returns a world with the soak's settings. Its wait for the lease takes 121 s.
fn soak() -> World {
    let mut world = steady("automatic");
    world.api.annotate("backup-interval", "1m");
    world.api.annotate("failover-delay", "3m");
    world.run(30 * SECOND);
    world
}

/// Both times are in seconds from now.
fn lose_quorum(world: &mut World, from: u64, until: u64) {
    world.after(Duration::from_secs(from), |world| world.api.is_up = false);
    world.after(Duration::from_secs(until), |world| world.api.is_up = true);
}

fn time_until_failover(world: &mut World) -> Duration {
    let start = world.time;
    assert!(world.run_until(12 * MINUTE, runs_elsewhere));
    world.time - start
}

#[test]
fn each_loss_of_quorum_restarts_the_delay_or_the_wait_for_the_lease() {
    let cases: [(&[(u64, u64)], _); 3] = [
        (&[], 155..205),
        (&[(36, 200)], 370..410),
        (&[(36, 200), (346, 450)], 565..600),
    ];
    for (outages, expected) in cases {
        let mut world = soak();
        world.power_off(CERES);
        for (from, until) in outages {
            lose_quorum(&mut world, *from, *until);
        }
        let time = time_until_failover(&mut world);
        println!("{outages:?}: {time:?}");
        assert_seconds(time, expected);
    }
}

#[test]
fn loss_of_quorum_after_the_switch_repeats_no_wait() {
    let mut world = soak();
    world.power_off(CERES);
    assert!(world.run_until(4 * MINUTE, |world| world.primary() != CERES));
    lose_quorum(&mut world, 0, 120);
    assert_seconds(time_until_failover(&mut world), 120..135);
}

/// A new leader cannot know for how long the primary has continued to write.
#[test]
fn loss_of_quorum_beyond_the_max_age_needs_a_manual_failover() {
    let mut world = soak();
    world.power_off(CERES);
    lose_quorum(&mut world, 10, 330);
    assert!(!world.run_until(10 * MINUTE, runs_elsewhere));
    assert!(problems(&mut world).contains(&Code::W_VOLUME_FAILOVER));
    assert_eq!(execute(&mut world, &failover(false)), None);
}

#[test]
fn evicted_pod_of_a_returned_primary_is_replaced_only_by_its_kubelet() {
    let mut world = soak();
    world.sides[CERES] = 1;
    // k3s on a master exits without a quorum, and starts its kubelet after its API server.
    world.machines[CERES].kubelet_stalled_until = world.time + 530 * SECOND;
    lose_quorum(&mut world, 130, 293);
    world.run(356 * SECOND);
    assert!(world.time - world.ledger.last_write.0 > 4 * MINUTE);

    world.api.data.pod.as_mut().unwrap().is_terminating = true;
    world.sides[CERES] = 0;
    let is_thawed = |world: &mut World| world.time - world.ledger.last_write.0 < SECOND;
    assert!(world.run_until(15 * SECOND, is_thawed));
    let start = world.time;
    let is_served = |world: &mut World| {
        let pod = world.api.data.pod.as_ref();
        pod.is_some_and(|pod| pod.is_ready() && !pod.is_terminating)
    };
    assert!(world.run_until(4 * MINUTE, is_served));
    assert_seconds(world.time - start, 155..185);
    assert_eq!(result(&mut world), Some(Code::E_VOLUME_FAILED));
    assert_eq!(world.primary(), CERES);
}

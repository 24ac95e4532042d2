//! An automatic failover does no harm, and `status` reports beforehand what prevents one.

use super::*;

fn warning(world: &mut World) -> String {
    let problems = world.status().problems.into_iter();
    let own = problems.filter(|problem| problem.code() == Code::W_VOLUME_FAILOVER);
    own.map(|problem| problem.message()).collect()
}

#[test]
fn old_backup_waits_for_a_person() {
    // With the broken link, the master's last contact is as old as the backup.
    for broken_link in [None, Some([0, CERES])] {
        let mut world = steady("automatic");
        world.broken_link = broken_link;
        for (machine, id) in [0, PLUTO]
            .into_iter()
            .flat_map(|machine| volume_ids().map(|id| (machine, id)))
        {
            world.machines[machine].disk(id).is_full = true;
        }
        world.run(5 * MINUTE);
        assert!(warning(&mut world).contains("lacks more than"));
        world.power_off(CERES);
        assert!(!world.run_until(3 * MINUTE, runs_elsewhere));
        assert!(warning(&mut world).contains("lacks more than"));
        if broken_link.is_some() {
            world.api.annotate("failover-max-age", "7m");
        } else {
            world.command(0, &failover(false), Duration::ZERO).unwrap();
        }
        assert!(world.run_until(3 * MINUTE, runs_elsewhere));
    }
}

#[test]
fn backup_does_not_age_during_the_outage() {
    let mut world = steady("automatic");
    world.power_off(CERES);
    world.power_off(PLUTO);
    world.run(5 * MINUTE);
    assert!(warning(&mut world).contains("pluto is unreachable"));
    world.boot(PLUTO);
    assert!(world.run_until(3 * MINUTE, runs_elsewhere));
}

#[test]
fn excluded_claim_of_the_same_pod_is_reported_and_nothing_is_fenced() {
    let mut world = steady("automatic");
    let annotate = |world: &mut World, value: &str| {
        let claim = world.api.data.cluster.claims.get_mut("files").unwrap();
        claim.annotations = [("hepto-node/backup".into(), value.into())].into();
        world.run(MINUTE);
    };
    annotate(&mut world, "false");
    assert!(warning(&mut world).contains("the claim files"));
    world.sides[CERES] = 1;
    assert!(
        !world.run_until(MINUTE, |world| world.time - world.ledger.last_write.0
            > SECOND)
    );
    world.sides[CERES] = 0;
    annotate(&mut world, "true");
    assert_eq!(warning(&mut world), "");
    world.power_off(CERES);
    assert!(world.run_until(3 * MINUTE, runs_elsewhere));
}

#[test]
fn pinned_pod_and_lost_control_plane_are_reported() {
    let mut world = steady("automatic");
    world
        .api
        .data
        .cluster
        .nodes
        .get_mut("ceres")
        .unwrap()
        .is_master = true;
    world.run(MINUTE);
    assert!(warning(&mut world).contains("control plane"));
    world.api.data.pod.as_mut().unwrap().pinned_to = Some("ceres".into());
    world.run(MINUTE);
    assert!(warning(&mut world).contains("nodeName"));
    world.api.annotate("failover", "manual");
    world.run(MINUTE);
    assert_eq!(warning(&mut world), "");
}

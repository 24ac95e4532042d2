//! A restore changes exactly the volumes that it was given.

use super::*;

fn restore_both(world: &mut World) -> Command {
    let points = std::iter::repeat_with(|| world.restore_points(2))
        .flatten()
        .next();
    Command::Restore {
        name: NAMESPACE.into(),
        points: points.unwrap(),
        path: None,
        into: None,
    }
}

#[test]
fn namespace_is_restored_or_rolled_back_as_a_whole() {
    for is_cancelled in [false, true] {
        let mut world = steady("manual");
        let command = restore_both(&mut world);
        world.run(MINUTE);
        let before = writes(&world, 0);
        world.command(0, &command, Duration::ZERO).unwrap();
        run_to(&mut world, Step::Restore);
        assert_eq!(world.api.data.record.lowest_format(), 2);
        while writes(&world, 0).len() >= before.len() {
            world.run(Duration::from_millis(10));
        }
        if is_cancelled {
            world.cancel();
        }
        assert_eq!(
            result(&mut world),
            is_cancelled.then_some(Code::E_VOLUME_CANCELLED)
        );
        assert_eq!(writes(&world, 0), writes(&world, 1));
        assert_eq!(writes(&world, 0).starts_with(&before), is_cancelled);
        assert_eq!(world.api.data.record.lowest_format(), 1);
        world.check_recovery();
    }
}

#[test]
fn lost_directory_is_restored_without_the_intact_one() {
    let mut world = steady("manual");
    let command = restore(&mut world, None);
    let id = volume_ids()[0];
    world.run(MINUTE);
    let lost = world.machines[CERES].disk(id).live.take();
    let intact = writes(&world, 1);
    world.ledger.write_off(id, &lost.unwrap());
    world.refresh(CERES);
    assert_eq!(execute(&mut world, &command), None);
    assert!(writes(&world, 1).starts_with(&intact));
    world.check_recovery();
}

#[test]
fn pod_keeps_running_if_no_node_has_room_for_the_safety_backup() {
    let mut world = steady("manual");
    let command = restore(&mut world, None);
    for (machine, expected) in [(0, None), (PLUTO, Some(Code::E_VOLUME_FAILED))] {
        world.machines[machine].disk(volume_ids()[0]).is_full = true;
        world.refresh(machine);
        let pod = world.machines[CERES].pod.clone();
        assert_eq!(execute(&mut world, &command), expected);
        assert_eq!(world.machines[CERES].pod == pod, expected.is_some());
    }
    assert!(last_error(&world).contains("(backup to "));
}

#[test]
fn only_a_deleted_claim_passes_on_its_labels() {
    let long_name = "prometheus-kube-prometheus-stack-prometheus-db.prometheus-kube-prometheus-0";
    for is_deleted in [false, true] {
        let mut world = steady("manual");
        let claim = world.api.data.cluster.claims.get_mut("db").unwrap();
        claim.template.labels.insert("app".into(), "blog".into());
        world.run(10 * SECOND);
        world
            .api
            .data
            .cluster
            .claims
            .retain(|name, _| name != "db" || !is_deleted);
        for invalid in ["Data", "a..b", "a-.b", &"a".repeat(254)] {
            let command = restore(&mut world, Some(invalid));
            assert!(refusal(&mut world, &command).contains("not a valid name"));
        }
        let command = restore(&mut world, Some(long_name));
        assert_eq!(execute(&mut world, &command), None);
        let labels = &world.api.data.cluster.claims[long_name].template.labels;
        assert_eq!(labels.contains_key("app"), is_deleted);
    }
}

#[test]
fn deleted_claim_returns_only_after_the_other_volume_is_restored() {
    for is_cancelled in [false, true] {
        let mut world = steady("manual");
        let Command::Restore {
            name, mut points, ..
        } = restore_both(&mut world)
        else {
            unreachable!()
        };
        world.run(MINUTE);
        world.api.data.cluster.claims.remove("db");
        world.run(10 * SECOND);
        let [deleted, existing] = volume_ids();
        let before = writes(&world, 1);
        let command = Command::Undelete {
            name,
            in_place: points.remove_entry(&existing).into_iter().collect(),
            points,
            nodes: [(deleted, "ceres".into())].into(),
        };
        world.command(0, &command, Duration::ZERO).unwrap();
        let has_claim = |world: &World| world.api.data.cluster.claims.contains_key("db");
        run_to(&mut world, Step::FinalBackup);
        assert_eq!(world.api.data.record.lowest_format(), 3);
        if is_cancelled {
            world.cancel();
        }
        run_to(&mut world, Step::Attach);
        assert!(!has_claim(&world));
        assert_eq!(writes(&world, 1).starts_with(&before), is_cancelled);
        assert_eq!(result(&mut world).is_some(), is_cancelled);
        assert_eq!(has_claim(&world), !is_cancelled);
        let mut volumes = world.api.data.record.assignments();
        assert!(volumes.all(|volume| volume.restore.is_none()));
    }
}

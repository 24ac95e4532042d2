//! The replacement of backup nodes.

use super::*;

#[test]
fn backup_node_that_withdraws_its_offer_is_replaced() {
    let mut world = steady("automatic");
    world.machines[PLUTO].offer = 0;
    world.refresh(PLUTO);
    let is_released = |world: &mut World| {
        world.machines[PLUTO]
            .disks
            .values()
            .all(|disk| disk.repository.is_empty())
    };
    assert!(world.run_until(2 * MINUTE, is_released));
    assert_eq!(backup_nodes(&world), ["mars", "venus"]);
    world.check_recovery();
}

#[test]
fn primary_in_the_only_home_keeps_its_backups_until_other_homes_offer_space() {
    let mut world = World::new(1);
    world.api.annotate("failover", "automatic");
    for node in world.api.data.cluster.nodes.values_mut() {
        node.zone = Some("ceres".into());
    }
    world.run(MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres"]);
    let expected = [Code::W_VOLUME_NO_SPACE, Code::W_VOLUME_FAILOVER];
    assert_eq!(problems(&mut world), expected);
    for assignment in world.api.data.record.assignments() {
        assert!(assignment.has_backup && !assignment.is_replicated);
        assert_eq!(assignment.lease(), None);
    }

    for (name, node) in &mut world.api.data.cluster.nodes {
        node.zone = Some(name.clone());
        node.offer.space *= u64::from(name == "ceres");
    }
    world.run(MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres"]);

    for node in world.api.data.cluster.nodes.values_mut() {
        node.offer.space = 1 << 30;
    }
    world.check_recovery();
    assert!(!backup_nodes(&world).contains(&"ceres".into()));
    let local = &world.machines[CERES].disks[&volume_ids()[0]];
    assert!(!local.repository.is_empty());
}

#[test]
fn local_backups_do_not_release_the_last_copy_in_another_home() {
    let mut world = steady("manual");
    for machine in (0..NAMES.len()).filter(|machine| *machine != CERES) {
        let node = world.api.data.cluster.nodes.get_mut(NAMES[machine]);
        node.unwrap().offer.space = 0;
        world.machines[machine].offer = 0;
        world.refresh(machine);
    }
    world.run(2 * MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres"]);
    assert!(
        !world.machines[PLUTO]
            .disk(volume_ids()[0])
            .repository
            .is_empty()
    );
}

#[test]
fn full_backup_node_is_replaced_after_an_hour_if_another_node_has_room() {
    let mut world = steady("manual");
    let id = volume_ids()[0];
    // Rare polls and a stopped application keep the simulation of hours short.
    world.api.annotate("backup-interval", "15m");
    world.machines[CERES].kubelet_stalled_until = Duration::MAX;
    world.machines[CERES].pod = None;
    let fill = |world: &mut World, node: usize| {
        world.machines[node].disk(id).is_full = true;
        world.refresh(node);
    };
    fill(&mut world, PLUTO);
    world.run(50 * MINUTE);
    assert_eq!(backup_nodes(&world), ["mars", "pluto"]);
    world.run(25 * MINUTE);
    assert_eq!(backup_nodes(&world), ["mars", "venus"]);
    assert!(
        !world.machines[index("venus")].disks[&id]
            .repository
            .is_empty()
    );

    fill(&mut world, index("venus"));
    world.run(75 * MINUTE);
    assert_eq!(
        backup_nodes(&world),
        ["mars", "venus"],
        "pluto is still full"
    );
    assert!(!world.machines[PLUTO].disks[&id].repository.is_empty());
}

#[test]
fn former_backup_node_keeps_every_volume_until_its_successor_has_all() {
    let mut world = steady("manual");
    let venus = index("venus");
    let mut ids = volume_ids();
    // A capture uploads its volumes in this order.
    ids.sort();
    let [small, large] = ids;
    world.machines[venus].disk(large).is_full = true;
    world.api.annotate("backup-nodes", "venus");
    world.run(3 * MINUTE);
    for machine in [venus, PLUTO] {
        assert!(!world.machines[machine].disk(small).repository.is_empty());
    }
    assert_eq!(backup_nodes(&world), ["ceres", "venus"]);
    assert!(
        !world.api.data.record.volumes[&small]
            .assignment
            .is_replicated
    );
    world.machines[venus].disk(large).is_full = false;
    assert!(world.run_until(6 * MINUTE, |world| backup_nodes(world) == ["venus"]));
}

#[test]
fn primary_that_stores_its_own_backups_has_no_lease_and_fails_over_without_force() {
    let mut world = steady("automatic");
    for machine in [index("mars"), PLUTO] {
        for id in volume_ids() {
            world.machines[machine].disk(id).is_full = true;
        }
        world.refresh(machine);
    }
    world.run(2 * MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres", "mars", "pluto"]);
    assert!(
        world
            .api
            .data
            .record
            .assignments()
            .all(|volume| volume.lease().is_none())
    );
    assert!(problems(&mut world).contains(&Code::W_VOLUME_FAILOVER));
    world.power_off(CERES);
    world.run(MINUTE);
    assert_eq!(execute(&mut world, &failover(false)), None);
}

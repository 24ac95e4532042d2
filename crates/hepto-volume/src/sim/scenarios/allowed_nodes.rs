//! The annotation `hepto-node/backup-nodes`.

use super::*;

const VENUS: usize = 1;

/// Returns the nodes that have a snapshot.
fn holders(world: &World) -> Vec<&'static str> {
    let has_snapshot = |name: &&str| {
        let mut disks = world.machines[index(name)].disks.values();
        disks.any(|disk| !disk.repository.is_empty())
    };
    NAMES.into_iter().filter(has_snapshot).collect()
}

#[test]
fn disallowed_copies_are_deleted_once_an_allowed_node_has_their_history() {
    let mut world = steady("automatic");
    world.api.annotate("backup-nodes", "mars");
    assert!(world.run_until(2 * MINUTE, |world| holders(world) == ["mars"]));
}

#[test]
fn new_allowed_node_costs_neither_backups_nor_history() {
    let mut world = steady("automatic");
    world.broken_link = Some([CERES, VENUS]);
    world.api.annotate("backup-nodes", "venus");
    world.run(2 * MINUTE);
    assert_eq!(backup_nodes(&world), ["ceres", "venus"]);
    assert_eq!(holders(&world), ["mars", "ceres", "pluto"]);
    world.broken_link = None;
    assert!(world.run_until(7 * MINUTE, |world| backup_nodes(world) == ["venus"]));
    world.run(MINUTE);
    assert_eq!(holders(&world), NAMES);
    assert!(problems(&mut world).contains(&Code::W_VOLUME_COPY_REMAINS));
}

#[test]
fn mistake_is_reported_and_neither_spreads_nor_deletes_data() {
    for (name, value, expected) in [
        ("backup-nodes", "mars, plutp", &["mars"][..]),
        ("backup-node", "mars", &["mars"]),
        ("backup-nodes", "mars pluto", &["ceres"]),
        ("backup-nodes", "", &["ceres"]),
        ("backup-nodes", "ceres", &["ceres"]),
    ] {
        let mut world = steady("automatic");
        let annotations = world.api.data.cluster.namespaces.clone();
        world.api.annotate(name, value);
        world.run(MINUTE);
        for machine in &mut world.machines {
            machine.clock_offset += 40 * DAY;
        }
        world.run(MINUTE);
        assert_eq!(backup_nodes(&world), expected, "{value}");
        let mut others = holders(&world);
        others.retain(|node| *node != "ceres");
        assert_eq!(others, ["mars", "pluto"], "{value}");
        assert!(problems(&mut world).contains(&Code::W_VOLUME_BACKUP_NODES));
        assert!(world.time - world.ledger.last_write.0 < SECOND, "fenced");
        world.api.data.cluster.namespaces = annotations;
        assert!(world.run_until(2 * MINUTE, World::is_converged));
        assert_eq!(backup_nodes(&world), ["mars", "pluto"]);
    }
}

#[test]
fn automatic_failover_waits_for_an_allowed_target() {
    let mut world = steady("automatic");
    world.api.annotate("backup-nodes", "pluto");
    let cordon = |world: &mut World, is_cordoned| {
        world
            .api
            .data
            .cluster
            .nodes
            .get_mut("pluto")
            .unwrap()
            .is_cordoned = is_cordoned;
    };
    cordon(&mut world, true);
    world.run(MINUTE);
    world.power_off(CERES);
    assert!(!world.run_until(2 * MINUTE, runs_elsewhere));
    cordon(&mut world, false);
    assert!(world.run_until(2 * MINUTE, runs_elsewhere));
    assert_eq!(world.primary(), PLUTO);
    assert_eq!(backup_nodes(&world), ["pluto"]);
}

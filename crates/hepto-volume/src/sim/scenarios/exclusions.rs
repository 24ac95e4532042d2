//! Files that backups leave out survive every operation.

use hepto_kube::storage::Readiness;

use super::*;

fn has_file(world: &World, machine: usize, file: u64) -> bool {
    let live = world.machines[machine].disks[&volume_ids()[0]]
        .live
        .as_ref();
    live.is_some_and(|data| data.contains(file))
}

fn is_backed_up(world: &World, file: u64) -> bool {
    let mut snapshots = world
        .disks_of(volume_ids()[0])
        .flat_map(|disk| &disk.repository);
    snapshots.any(|(_, data)| data.contains(file))
}

/// Returns a world with a file in the excluded `media`, and that file.
fn with_media() -> (World, u64) {
    let mut world = steady("manual");
    world.api.annotate("backup-exclude", "media");
    world.run(30 * SECOND);
    let file = world.add_file("media").unwrap();
    world.run(30 * SECOND);
    assert!(!is_backed_up(&world, file));
    (world, file)
}

#[test]
fn tagged_directory_is_backed_up_by_default() {
    let mut world = steady("manual");
    world.toggle_tag("photos");
    let file = world.add_file("photos").unwrap();
    world.run(30 * SECOND);
    assert!(is_backed_up(&world, file));
}

#[test]
fn restore_keeps_a_directory_that_was_tagged_after_the_backup() {
    let mut world = steady("manual");
    world.api.annotate("backup-caches", "false");
    world.run(30 * SECOND);
    world.toggle_tag("photos");
    let file = world.add_file("photos").unwrap();
    let command = restore(&mut world, None);
    assert_eq!(execute(&mut world, &command), None);
    assert!(has_file(&world, CERES, file) && !is_backed_up(&world, file));
}

#[test]
fn restore_keeps_a_path_whose_exclusion_ends_after_the_safety_backup() {
    let (mut world, file) = with_media();
    let command = restore(&mut world, None);
    world.command(0, &command, Duration::ZERO).unwrap();
    run_to(&mut world, Step::Restore);
    world.api.annotate("backup-exclude", "");
    assert_eq!(result(&mut world), None);
    assert!(has_file(&world, CERES, file));
}

#[test]
fn undone_move_brings_back_the_path_that_the_application_needs() {
    let (mut world, file) = with_media();
    world.api.probe = |world, machine| match &world.machines[machine].disks[&volume_ids()[0]].live {
        Some(data) if !data.files.is_empty() => Readiness::Ready,
        _ => Readiness::Crashing,
    };
    assert_eq!(
        execute(&mut world, &move_to("pluto")),
        Some(Code::E_VOLUME_FAILED)
    );
    world.check_recovery();
    assert!(has_file(&world, CERES, file) && is_pod_ready(&world));
}

#[test]
fn excluded_path_stays_on_the_old_node_until_it_is_discarded() {
    for command in [move_to("pluto"), failover(true)] {
        let (mut world, file) = with_media();
        assert_eq!(execute(&mut world, &command), None);
        world.api.annotate("backup-exclude", "");
        world.run(2 * MINUTE);
        let disk = world.machines[CERES].disk(volume_ids()[0]);
        assert!(disk.copies.values().any(|copy| copy.contains(file)));
        world.check_recovery();
    }
}

#[test]
#[should_panic(expected = "the last copy")]
fn invariant_notices_the_deletion_of_an_excluded_file() {
    let (mut world, _) = with_media();
    let disk = world.machines[CERES].disk(volume_ids()[0]);
    disk.live.as_mut().unwrap().files.clear();
    world.run(SECOND);
}

//! Pruning, verification and repair.

use super::*;

pub(super) fn flip_bit(fixture: &Fixture, kind: FileType, id: Id, offset: usize) {
    let path = fixture.files().path(kind, &id);
    let mut data = fs::read(&path).unwrap();
    data[offset] ^= 1;
    fs::write(path, data).unwrap();
}

/// A backup of three files, its data pack and its tree pack.
fn with_packs() -> (Fixture, (Id, Listing), Id, Id) {
    let fixture = Fixture::new();
    for seed in 0..3 {
        fixture.write(format!("directory/{seed}"), noise(seed, 20_000));
    }
    let backup = fixture.back_up(START);
    let mut packs = fixture.files().list(FileType::Pack).unwrap();
    packs.sort_by_key(|&(_, size)| size);
    let [(trees, _), (data, _)] = packs[..] else {
        panic!("{packs:?}")
    };
    (fixture, backup, data, trees)
}

fn damage_flags(fixture: &Fixture) -> Vec<bool> {
    fixture
        .store
        .catalog(VOLUME)
        .unwrap()
        .iter()
        .map(|entry| entry.damaged)
        .collect()
}

#[test]
fn prune_frees_expired_data_merges_small_files_and_keeps_pinned_snapshots() {
    let fixture = Fixture::new();
    let mut backups = Vec::new();
    for round in 0..20 {
        fixture.write(format!("log/{round}"), noise(round, 100));
        fixture.write("database", noise(100 + round, 8192));
        backups.push(fixture.back_up(START + Duration::from_secs(round)));
    }
    let health = fixture.store.info(VOLUME).unwrap().health;
    assert!(!health.maintenance_due(START + HOUR) && health.maintenance_due(START + DAY));

    let used = fixture.store.usage().unwrap().used;
    fixture.store.pin(VOLUME, backups[7].0).unwrap();
    let report = fixture.maintain(START + DAY).unwrap();
    assert_eq!(
        (
            report.expired_snapshots,
            report.damaged_files,
            report.damaged_snapshots
        ),
        (14, 0, 0)
    );
    assert_eq!(
        fixture.store.usage().unwrap().used,
        used - report.freed_bytes
    );
    assert_eq!(
        (
            fixture.ids(FileType::Pack).len(),
            fixture.ids(FileType::Index).len()
        ),
        (2, 1)
    );
    let pack_bytes: u32 = fixture
        .files()
        .list(FileType::Pack)
        .unwrap()
        .iter()
        .map(|(_, size)| size)
        .sum();
    assert!(pack_bytes < 10 * 8192, "{pack_bytes}");
    let kept = [0, 7, 16, 17, 18, 19].map(|round| &backups[round]);
    assert_eq!(fixture.snapshots(), kept.map(|backup| backup.0));
    kept.into_iter()
        .for_each(|backup| fixture.assert_restores(backup));
    assert!(
        !fixture
            .store
            .info(VOLUME)
            .unwrap()
            .health
            .maintenance_due(START + DAY)
    );
}

#[test]
fn damaged_data_is_reported_and_repaired_by_the_next_backup() {
    let (fixture, first, data, _) = with_packs();
    flip_bit(&fixture, FileType::Pack, data, 30_000);
    let report = fixture.maintain(START + DAY).unwrap();
    assert_eq!((report.damaged_files, report.damaged_snapshots), (1, 1));
    assert_eq!(damage_flags(&fixture), [true]);
    assert_eq!(
        fixture.store.info(VOLUME).unwrap().health.damage_found,
        Some(START + DAY)
    );

    let (second, uploaded) = fixture.upload_to(fixture.session()).unwrap();
    assert!(
        (20_000..30_000).contains(&uploaded),
        "only the lost blob is uploaded: {uploaded}"
    );
    fixture.commit(second, START + DAY + SECOND).unwrap();
    assert!(
        fixture
            .store
            .info(VOLUME)
            .unwrap()
            .health
            .maintenance_due(START + DAY + SECOND)
    );
    fixture.maintain(START + DAY + SECOND).unwrap();
    assert_eq!(damage_flags(&fixture), [false, false]);
    fixture.assert_restores(&first);
}

#[test]
fn damaged_snapshot_does_not_vouch_for_the_next_one() {
    let (fixture, _, data, _) = with_packs();
    // Captured while the index still listed the data, and committed after the repair.
    let snapshot = fixture.upload();
    let upload = fixture
        .layout()
        .quarantine
        .read(FileType::Snapshot, &snapshot)
        .unwrap();
    fs::remove_file(fixture.files().path(FileType::Pack, &data)).unwrap();
    fixture.maintain(START + DAY).unwrap();
    fixture
        .session()
        .create(FileType::Snapshot, &snapshot, &upload)
        .unwrap();
    assert!(matches!(
        fixture.commit(snapshot, START + DAY),
        Err(StoreError::InvalidSnapshot(_))
    ));
}

#[test]
fn truncated_pack_loses_only_its_end() {
    let (fixture, _, data, _) = with_packs();
    fs::File::options()
        .write(true)
        .open(fixture.files().path(FileType::Pack, &data))
        .unwrap()
        .set_len(50_000)
        .unwrap();
    assert_eq!(fixture.maintain(START + DAY).unwrap().damaged_snapshots, 1);
    let (_, uploaded) = fixture.upload_to(fixture.session()).unwrap();
    assert!((20_000..30_000).contains(&uploaded), "{uploaded}");
}

#[test]
fn data_below_a_lost_tree_is_not_pruned() {
    let (fixture, first, data, trees) = with_packs();
    fs::remove_file(fixture.files().path(FileType::Pack, &trees)).unwrap();
    assert_eq!(fixture.maintain(START + DAY).unwrap().damaged_snapshots, 1);
    assert_eq!(fixture.ids(FileType::Pack), [data]);
    fixture.back_up(START + DAY + SECOND);
    fixture.assert_restores(&first);
}

#[test]
fn full_store_with_a_lost_tree_accepts_backups_again() {
    let (mut fixture, _, _, trees) = with_packs();
    fixture.write("directory/0", noise(10, 200_000));
    fs::remove_file(fixture.data.join("directory/1")).unwrap();
    fs::remove_file(fixture.files().path(FileType::Pack, &trees)).unwrap();
    // The new data fits only after a prune.
    let used = fixture.store.space.recount(&fixture.layout()).unwrap();
    fixture.store.space.offered = (used + 215_000) * 8 / 7;
    fixture.maintain(START + DAY).unwrap();
    fixture.assert_restores(&fixture.back_up(START + DAY + SECOND));
}

#[test]
fn read_error_after_verification_does_not_prune_the_data_below_a_tree() {
    let (fixture, first, _, trees) = with_packs();
    fs::remove_dir_all(fixture.data.join("directory")).unwrap();
    fixture.back_up(START + SECOND);
    let path = fixture.files().path(FileType::Pack, &trees);
    let hidden = fixture.root.path().join("hidden");
    let mut hide_after_verification = |progress: StoreProgress| {
        if progress.done == progress.total {
            fs::rename(&path, &hidden).unwrap();
        }
    };
    let result = (fixture.store).maintain(
        VOLUME,
        &fixture.password,
        START + DAY,
        &mut hide_after_verification,
    );
    assert!(
        matches!(result, Err(StoreError::Engine(Error::Storage { .. }))),
        "{result:?}"
    );
    assert_eq!(damage_flags(&fixture), [false, false]);
    fs::rename(&hidden, &path).unwrap();
    fixture.maintain(START + DAY).unwrap();
    fixture.assert_restores(&first);
}

#[test]
fn damaged_or_lost_index_is_rebuilt_from_the_packs() {
    let (fixture, backup, ..) = with_packs();
    flip_bit(
        &fixture,
        FileType::Index,
        fixture.ids(FileType::Index)[0],
        50,
    );
    let report = fixture.maintain(START + DAY).unwrap();
    assert_eq!((report.damaged_files, report.damaged_snapshots), (1, 0));
    fixture.assert_restores(&backup);

    let [index] = fixture.ids(FileType::Index)[..] else {
        panic!("the damaged index was kept")
    };
    fs::remove_file(fixture.files().path(FileType::Index, &index)).unwrap();
    assert_eq!(fixture.maintain(START + DAY).unwrap().damaged_snapshots, 0);
    fixture.assert_restores(&backup);
}

#[test]
fn snapshot_whose_catalog_entry_is_damaged_is_never_pruned() {
    let (fixture, first, ..) = with_packs();
    fs::remove_dir_all(fixture.data.join("directory")).unwrap();
    let second = fixture.back_up(START + SECOND);
    let path = fixture.layout().path("catalog.jsonl");
    fs::write(&path, &fs::read(&path).unwrap()[1..]).unwrap();
    assert_eq!(fixture.snapshots(), [second.0]);
    fixture.maintain(START + 100 * DAY).unwrap();
    fixture.assert_restores(&first);
}

#[test]
fn prune_that_would_lose_data_fails_its_check_and_is_rolled_back() {
    let (fixture, backup, ..) = with_packs();
    let layout = fixture.layout();
    let cipher = fixture.cipher();
    let repository = Unlocked {
        layout: &layout,
        space: &fixture.store.space,
        cipher: &cipher,
    };
    // A defect in marking: the snapshot stays, but nothing counts as used.
    let marks = mark::Marks::new(repository, &[]).unwrap();
    assert!(matches!(
        prune::run(repository, marks, &[backup.0], &[], &Default::default()),
        Err(StoreError::PruneCheckFailed)
    ));
    assert_eq!(fixture.ids(FileType::Pack), []);
    fixture.assert_restores(&backup);
}

#[test]
fn rotation_reads_every_pack_within_a_month() {
    let packs: Vec<(Id, u64)> = (0..1500_u32)
        .map(|number| (content_id(&number.to_le_bytes()), 4 << 20))
        .collect();
    let mut cursor = packs[0].0;
    let mut read = std::collections::HashSet::new();
    for _ in 0..30 {
        let (chosen, next) = verify::rotate(packs.clone(), cursor);
        assert_eq!(chosen.len(), 50);
        read.extend(chosen);
        cursor = next;
    }
    assert_eq!(read.len(), packs.len());
}

#[test]
fn scrub_finds_damage_without_the_password_and_changes_no_file() {
    let (fixture, backup, data, _) = with_packs();
    let health = || fixture.store.info(VOLUME).unwrap().health;
    let scrub = || fixture.store.scrub(VOLUME, START + 2 * DAY).unwrap();
    assert!(!health().scrub_due(START + DAY) && health().scrub_due(START + 2 * DAY));
    assert_eq!(scrub(), 0);
    assert!(!health().scrub_due(START + 2 * DAY) && health().scrub_due(START + 3 * DAY));
    for kind in [
        FileType::Key,
        FileType::Index,
        FileType::Snapshot,
        FileType::Pack,
    ] {
        let id = fixture.ids(kind)[0];
        flip_bit(&fixture, kind, id, 20);
        assert_eq!((scrub(), health().damaged_files), (1, 1), "{kind:?}");
        flip_bit(&fixture, kind, id, 20);
        assert_eq!((scrub(), health().damaged_files), (0, 0), "{kind:?}");
    }
    fixture.assert_restores(&backup);

    fs::remove_file(fixture.files().path(FileType::Pack, &data)).unwrap();
    assert_eq!([scrub(), scrub()], [1, 1]);
    assert!(health().maintenance_due(START));
    fixture.maintain(START + 2 * DAY).unwrap();
    assert_eq!(damage_flags(&fixture), [true]);
    assert_eq!((health().damaged_files, scrub()), (0, 0));
}

#[test]
fn scrub_does_not_take_pruned_files_for_lost() {
    let fixture = Fixture::new();
    for round in 0..6 {
        fixture.write("database", noise(round, 8192));
        fixture.back_up(START + Duration::from_secs(round));
    }
    assert_eq!(fixture.store.scrub(VOLUME, START).unwrap(), 0);
    for step in 0.. {
        let fork = fixture.fork();
        let (result, is_killed) = with_fault(Fault::Kill, step, || fork.maintain(START + DAY));
        assert_eq!(fork.store.scrub(VOLUME, START).unwrap(), 0, "step {step}");
        if !is_killed {
            assert_eq!(result.unwrap().expired_snapshots, 1);
            break;
        }
    }
}

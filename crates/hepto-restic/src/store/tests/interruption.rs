//! A kill or a full disk at every step of an operation.

use super::*;

/// Runs `operation` on copies of `template`, with each fault at each step, and then `check`.
fn at_every_step<T>(
    template: &Fixture,
    operation: impl Fn(&Fixture) -> Result<T>,
    check: impl Fn(&Fixture, bool),
) {
    for fault in [Fault::Kill, Fault::DiskFull] {
        for step in 0.. {
            let fixture = template.fork();
            let (result, reached) = with_fault(fault, step, || operation(&fixture));
            println!("{fault:?} at step {step}: {:?}", result.as_ref().err());
            if let (Fault::DiskFull, Err(error)) = (fault, &result) {
                assert!(matches!(error, StoreError::Full(Limit::Disk)));
            }
            if let Ok(layout) = fixture.store.layout(VOLUME) {
                let recorded = fixture.store.space.used_by(&layout).unwrap();
                assert!(recorded >= fixture.store.space.recount(&layout).unwrap());
            }
            check(&fixture, result.is_ok());
            if !reached {
                assert!(result.is_ok());
                break;
            }
        }
    }
}

/// The invariants that restic relies on, checked without any recovery having run.
fn assert_consistent(fixture: &Fixture) {
    let layout = fixture.layout();
    let cipher = fixture.cipher();
    let repository = Unlocked {
        layout: &layout,
        space: &fixture.store.space,
        cipher: &cipher,
    };
    prune::check(
        repository,
        &fixture.ids(FileType::Snapshot),
        &Default::default(),
    )
    .unwrap();
}

#[test]
fn interrupted_commit_harms_nothing_and_can_be_repeated() {
    let template = Fixture::new();
    template.write("kept", noise(1, 2000));
    let first = template.back_up(START);
    template.write("added", noise(2, 2000));
    let second = (template.upload(), listing(&template.data));

    at_every_step(
        &template,
        |fixture| fixture.commit(second.0, START + SECOND),
        |fixture, succeeded| {
            assert_consistent(fixture);
            assert_eq!(
                fixture.snapshots(),
                [first.0, second.0][..1 + usize::from(succeeded)]
            );
            assert_eq!(
                fixture.ids(FileType::Snapshot).len(),
                1 + usize::from(succeeded)
            );
            fixture.assert_restores(&first);
            fixture.commit(second.0, START + 2 * SECOND).unwrap();
            assert_eq!(fixture.snapshots(), [first.0, second.0]);
            fixture.assert_restores(&second);
        },
    );
}

#[test]
fn interrupted_prune_is_rolled_back_or_complete() {
    let template = Fixture::new();
    let mut backups = vec![template.back_up(START)];
    // The expiring snapshot's pack holds one blob that stays in use and one that does not.
    template.write("kept", noise(1, 1000));
    template.write("deleted", noise(2, 4000));
    let (expiring, _) = template.back_up(START + SECOND);
    fs::remove_file(template.data.join("deleted")).unwrap();
    backups.extend((2..6).map(|second| template.back_up(START + SECOND * second)));
    let kept: Vec<Id> = backups.iter().map(|backup| backup.0).collect();
    let before = [FileType::Pack, FileType::Index].map(|kind| template.ids(kind));

    at_every_step(
        &template,
        |fixture| fixture.maintain(START + DAY),
        |fixture, _| {
            assert_consistent(fixture);
            fixture.assert_restores(&backups[4]);
            if fixture.snapshots().contains(&expiring) {
                assert_eq!(
                    [FileType::Pack, FileType::Index].map(|kind| fixture.ids(kind)),
                    before
                );
                assert_eq!(fixture.maintain(START + DAY).unwrap().expired_snapshots, 1);
            }
            assert_eq!(fixture.snapshots(), kept);
            assert_consistent(fixture);
            assert_ne!(fixture.ids(FileType::Pack), before[0]);
        },
    );
}

#[test]
fn interrupted_repair_keeps_the_intact_blobs() {
    let template = Fixture::new();
    template.write("a", noise(1, 1000));
    template.write("b", noise(2, 3000));
    let (snapshot, _) = template.back_up(START);
    let (pack, _) = template
        .files()
        .list(FileType::Pack)
        .unwrap()
        .into_iter()
        .max_by_key(|&(_, size)| size)
        .unwrap();
    maintenance::flip_bit(&template, FileType::Pack, pack, 2000);

    at_every_step(
        &template,
        |fixture| fixture.maintain(START + DAY),
        |fixture, _| {
            assert_eq!(fixture.maintain(START + DAY).unwrap().damaged_snapshots, 1);
            fixture
                .restore(snapshot, &fixture.data, Some("a"), None)
                .unwrap();
            assert_eq!(fs::read(fixture.data.join("a")).unwrap(), noise(1, 1000));
        },
    );
}

#[test]
fn interrupted_creation_and_removal_leave_a_whole_repository_or_none() {
    let template = Fixture::new();
    template.write("file", "content");
    let backup = template.back_up(START);
    at_every_step(
        &template,
        |fixture| {
            fixture
                .store
                .create("v2", &VolumeMetadata::default(), Some(b"sealed"))
        },
        |fixture, succeeded| {
            assert_eq!(
                fixture.store.volumes().unwrap().len(),
                1 + usize::from(succeeded)
            );
            fixture
                .store
                .create("v2", &VolumeMetadata::default(), None)
                .unwrap();
            assert_eq!(fixture.store.info("v2").unwrap().epoch, 0);
        },
    );
    at_every_step(
        &template,
        |fixture| fixture.store.remove(VOLUME),
        |fixture, _| {
            if !fixture.store.volumes().unwrap().is_empty() {
                fixture.assert_restores(&backup);
            }
            fixture.store.remove(VOLUME).unwrap();
            assert_eq!(
                disk::list(&fixture.store.space.directory).unwrap(),
                Vec::<PathBuf>::new()
            );
        },
    );
}

/// A connection that breaks before the first index file.
struct PacksOnly(WriteSession);

impl Storage for PacksOnly {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.0.list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.0.read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.0.read_range(kind, id, offset, length)
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        if kind == FileType::Pack {
            self.0.create(kind, id, data)
        } else {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }
}

#[test]
fn interrupted_first_copy_resumes_and_is_pruned_only_when_abandoned() {
    let fixture = Fixture::new();
    fixture.write("large", noise(1, 100_000));
    fixture.upload_to(PacksOnly(fixture.session())).unwrap_err();
    assert!(fixture.store.needs_checkpoint(VOLUME).unwrap());
    let report = fixture
        .store
        .checkpoint(VOLUME, &fixture.password, START, &mut |_| {})
        .unwrap();
    assert_eq!(
        report,
        CheckpointReport {
            accepted: 2,
            rejected: 0
        }
    );
    fixture.maintain(START + 13 * DAY).unwrap();
    assert_eq!(fixture.snapshots(), []);

    let abandoned = fixture.fork();
    abandoned.maintain(START + 15 * DAY).unwrap();
    assert_eq!(abandoned.ids(FileType::Pack), []);

    let (snapshot, uploaded) = fixture.upload_to(fixture.session()).unwrap();
    assert!(uploaded < 5000, "{uploaded}");
    fixture.commit(snapshot, START + 13 * DAY).unwrap();
    fixture.assert_restores(&(snapshot, listing(&fixture.data)));
}

#[test]
fn next_session_reuses_the_quarantine_without_a_checkpoint() {
    let fixture = Fixture::new();
    fixture.write("large", noise(1, 100_000));
    fixture.upload();
    let (snapshot, uploaded) = fixture.upload_to(fixture.session()).unwrap();
    assert!(uploaded < 5000, "{uploaded}");
    fixture.commit(snapshot, START).unwrap();
    assert_eq!(fixture.ids(FileType::Snapshot), [snapshot]);
    fixture.assert_restores(&(snapshot, listing(&fixture.data)));
}

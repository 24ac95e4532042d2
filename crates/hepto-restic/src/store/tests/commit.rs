//! What a session and a commit accept.

use super::*;

fn with_history() -> (Fixture, (Id, Listing)) {
    let fixture = Fixture::new();
    fixture.write("a/file", noise(1, 40_000));
    let backup = fixture.back_up(START);
    (fixture, backup)
}

#[test]
fn snapshot_counts_only_after_its_commit() {
    let (fixture, first) = with_history();
    fixture.write("b", "new");
    let second = fixture.upload();
    assert_eq!(fixture.snapshots(), [first.0]);
    assert_eq!(fixture.ids(FileType::Snapshot), [first.0]);

    let committed = fixture.commit(second, START + SECOND).unwrap();
    assert_eq!(
        fixture.commit(second, START + 2 * SECOND).unwrap(),
        committed
    );
    assert_eq!(fixture.snapshots(), [first.0, second]);
    assert!(!fixture.store.needs_checkpoint(VOLUME).unwrap());
    fixture.assert_restores(&first);
    fixture.assert_restores(&(second, listing(&fixture.data)));
}

#[test]
fn files_cannot_be_overwritten_or_deleted() {
    let (fixture, backup) = with_history();
    let session = fixture.session();
    for kind in [
        FileType::Config,
        FileType::Key,
        FileType::Pack,
        FileType::Index,
        FileType::Snapshot,
    ] {
        let id = fixture.ids(kind)[0];
        let before = session.read(kind, &id).unwrap();
        assert_eq!(
            session.create(kind, &id, b"other").unwrap_err().kind(),
            io::ErrorKind::InvalidInput
        );
        assert_eq!(
            session.remove(kind, &id).unwrap_err().kind(),
            io::ErrorKind::Unsupported
        );
        assert_eq!(session.read(kind, &id).unwrap(), before);
    }
    assert!(
        session
            .create(FileType::Key, &content_id(b"key"), b"key")
            .is_err()
    );
    assert!(
        fixture
            .store
            .read(VOLUME)
            .unwrap()
            .create(FileType::Pack, &content_id(b"x"), b"x")
            .is_err()
    );
    fixture.assert_restores(&backup);
}

#[test]
fn failed_upload_leaves_no_file_and_uses_no_space() {
    let (fixture, _) = with_history();
    let used = fixture.store.usage().unwrap().used;
    let session = fixture.session();
    let id = content_id(b"abcd");
    assert!(matches!(
        session.upload(FileType::Pack, &id, 4, &mut &b"abcx"[..]),
        Err(StoreError::InvalidUpload(_))
    ));
    assert!(matches!(
        session.upload(FileType::Pack, &id, 4, &mut &b"ab"[..]),
        Err(StoreError::Receive(_))
    ));
    assert!(matches!(
        session.upload(FileType::Pack, &id, u64::MAX, &mut io::empty()),
        Err(StoreError::InvalidUpload(_))
    ));
    assert!(session.open(FileType::Pack, &id).is_err());
    assert_eq!(fixture.store.usage().unwrap().used, used);
    assert_eq!(
        disk::list(&fixture.layout().path("tmp")).unwrap(),
        Vec::<PathBuf>::new()
    );
}

#[test]
fn garbage_never_reaches_the_repository() {
    let (fixture, backup) = with_history();
    let before =
        [FileType::Pack, FileType::Index, FileType::Snapshot].map(|kind| fixture.ids(kind));
    let used = fixture.store.usage().unwrap().used;
    let forger = Forger::new(&fixture);
    for kind in [FileType::Pack, FileType::Index] {
        forger.file(kind, &noise(2, 1000));
        forger.file(kind, b"");
    }
    // A valid header that claims the name of a blob which the history uses.
    forger.pack(
        BlobKind::Data,
        content_id(&noise(1, 40_000)),
        b"something else",
    );
    let snapshot = forger.file(FileType::Snapshot, &noise(3, 300));
    drop(forger);

    assert!(matches!(
        fixture.commit(snapshot, START + SECOND),
        Err(StoreError::InvalidSnapshot(_))
    ));
    assert_eq!(
        [FileType::Pack, FileType::Index, FileType::Snapshot].map(|kind| fixture.ids(kind)),
        before
    );
    assert_eq!(fixture.store.usage().unwrap().used, used);
    fixture.assert_restores(&backup);
}

#[test]
fn forged_index_neither_hides_old_data_nor_completes_a_snapshot() {
    let (fixture, backup) = with_history();
    let indexes = fixture.ids(FileType::Index);
    let absent = content_id(b"absent");
    let forger = Forger::new(&fixture);
    let blobs = [absent, content_id(&noise(1, 40_000))]
        .map(|id| json!({ "id": id, "type": "data", "offset": 0, "length": 40 }));
    let forged = forger.json(FileType::Index, &json!({ "supersedes": indexes, "packs": [{ "id": fixture.ids(FileType::Pack)[0], "blobs": blobs }] }));
    let snapshot = forger.snapshot(json!([{ "name": "f", "type": "file", "content": [absent] }]));

    assert!(matches!(
        fixture.commit(snapshot, START + SECOND),
        Err(StoreError::InvalidSnapshot(_))
    ));
    assert!(fixture.session().open(FileType::Index, &forged).is_err());
    assert_eq!(fixture.snapshots(), [backup.0]);
    fixture.maintain(START + SECOND).unwrap();
    fixture.assert_restores(&backup);
}

#[test]
fn snapshot_with_a_missing_or_invalid_tree_is_rejected() {
    let (fixture, backup) = with_history();
    let cases: [fn(&Forger) -> Value; 4] = [
        |_| json!([{ "name": "a", "type": "dir", "subtree": content_id(b"absent") }]),
        |forger| json!([{ "name": "a", "type": "dir", "subtree": forger.data(br#"{"nodes":[]}"#) }]),
        |forger| json!([{ "name": "a", "type": "dir", "subtree": forger.tree(json!([{ "name": "file", "type": "file", "content": [content_id(b"absent")] }])) }]),
        |_| json!([{ "name": "..", "type": "file" }]),
    ];
    for case in cases {
        let forger = Forger::new(&fixture);
        let nodes = case(&forger);
        assert!(matches!(
            fixture.commit(forger.snapshot(nodes), START + SECOND),
            Err(StoreError::InvalidSnapshot(_))
        ));
    }
    assert_eq!(fixture.ids(FileType::Snapshot), [backup.0]);
    // The same forger's valid snapshot passes, so the cases fail for their own reasons.
    let forger = Forger::new(&fixture);
    let nodes = json!([{ "name": "f", "type": "file", "content": [forger.data(b"x")] }]);
    fixture
        .commit(forger.snapshot(nodes), START + SECOND)
        .unwrap();
}

#[test]
fn increment_is_checked_without_the_large_index_files() {
    let fixture = Fixture::new();
    let forger = Forger::new(&fixture);
    let mut builder = PackBuilder::default();
    let mut content = Vec::new();
    for number in 0..writer::SMALL_INDEX_BLOBS {
        let id = content_id(&number.to_le_bytes());
        let stored = forger.cipher.encrypt(&number.to_le_bytes());
        builder.add(
            &Blob {
                id,
                kind: BlobKind::Data,
                offset: 0,
                length: stored.len() as u32,
                uncompressed_length: None,
            },
            &stored,
        );
        content.push(id);
    }
    forger.file(FileType::Pack, &builder.finish(&forger.cipher).unwrap());
    fixture
        .commit(
            forger.snapshot(json!([{ "name": "db", "type": "file", "content": content }])),
            START,
        )
        .unwrap();

    // A commit that read this file would find it damaged.
    let (largest, size) = fixture
        .files()
        .list(FileType::Index)
        .unwrap()
        .into_iter()
        .max_by_key(|&(_, size)| size)
        .unwrap();
    fs::write(
        fixture.files().path(FileType::Index, &largest),
        vec![0; size as usize],
    )
    .unwrap();
    let forger = Forger::new(&fixture);
    content[7] = forger.data(b"changed page");
    fixture
        .commit(
            forger.snapshot(json!([{ "name": "db", "type": "file", "content": content }])),
            START + SECOND,
        )
        .unwrap();
    assert!(!fixture.store.info(VOLUME).unwrap().health.suspect);
}

#[test]
fn fence_stops_open_sessions_and_commits_but_admits_a_diverged_snapshot() {
    let (fixture, first) = with_history();
    let store = &fixture.store;
    let password = &fixture.password;
    fixture.write("late", "written after the failover");
    let snapshot = fixture.upload();
    let session = fixture.session();
    assert_eq!(
        (
            store.fence(VOLUME, 2).unwrap(),
            store.fence(VOLUME, 1).unwrap()
        ),
        (2, 2)
    );
    assert_eq!(
        session
            .create(FileType::Pack, &content_id(b"x"), b"x")
            .unwrap_err()
            .kind(),
        io::ErrorKind::PermissionDenied
    );
    drop(session);
    assert!(matches!(
        store.write(VOLUME, password, 1, SnapshotKind::Regular),
        Err(StoreError::Fenced {
            epoch: 1,
            current: 2
        })
    ));
    assert!(matches!(
        fixture.commit(snapshot, START + SECOND),
        Err(StoreError::Fenced { .. })
    ));
    assert_eq!(fixture.snapshots(), [first.0]);

    let (diverged, _) = fixture
        .upload_to(
            store
                .write(VOLUME, password, 1, SnapshotKind::Diverged)
                .unwrap(),
        )
        .unwrap();
    store
        .commit(
            VOLUME,
            password,
            &entry(diverged, START + 2 * SECOND, SnapshotKind::Diverged),
            &mut |_| {},
        )
        .unwrap();
    fixture.maintain(START + 400 * DAY).unwrap();
    fixture.assert_restores(&(diverged, listing(&fixture.data)));

    assert!(matches!(
        store.discard(VOLUME, &first.0),
        Err(StoreError::NotDiverged(_))
    ));
    store.discard(VOLUME, &diverged).unwrap();
    assert_eq!(fixture.snapshots(), [first.0]);
    assert!(
        store
            .info(VOLUME)
            .unwrap()
            .health
            .maintenance_due(START + 400 * DAY)
    );
    assert!(fixture.maintain(START + 400 * DAY).unwrap().freed_bytes > 0);
    fixture.assert_restores(&first);
}

#[test]
fn locks_admit_one_writer_and_keep_maintenance_from_readers() {
    let (fixture, _) = with_history();
    let session = fixture.session();
    assert!(matches!(
        fixture
            .store
            .write(VOLUME, &fixture.password, 1, SnapshotKind::Regular),
        Err(StoreError::Busy)
    ));
    assert!(matches!(fixture.maintain(START), Err(StoreError::Busy)));
    let reader = fixture.store.read(VOLUME).unwrap();
    drop(session);
    fixture.back_up(START + SECOND);
    assert!(matches!(fixture.maintain(START), Err(StoreError::Busy)));
    assert!(matches!(
        fixture.store.remove(VOLUME),
        Err(StoreError::Busy)
    ));
    drop(reader);
    let mut refusals = 0;
    let mut try_to_read =
        |_| refusals += u32::from(matches!(fixture.store.read(VOLUME), Err(StoreError::Busy)));
    fixture
        .store
        .maintain(VOLUME, &fixture.password, START, &mut try_to_read)
        .unwrap();
    assert!(refusals > 0);
}

#[test]
fn wrong_password_volume_id_and_format_are_refused() {
    let (fixture, _) = with_history();
    let store = &fixture.store;
    assert!(matches!(
        store.write(VOLUME, &Password::generate(), 1, SnapshotKind::Regular),
        Err(StoreError::Engine(Error::WrongPassword))
    ));
    for volume in ["", "..", "../v1", "a/b", ".removing-1"] {
        assert!(matches!(
            store.create(volume, &VolumeMetadata::default(), None),
            Err(StoreError::InvalidVolumeId)
        ));
    }
    assert!(matches!(
        store.catalog("v2"),
        Err(StoreError::UnknownVolume(_))
    ));
    fs::write(fixture.layout().path("version"), "volume repository 2\n").unwrap();
    assert!(matches!(
        store.remove(VOLUME),
        Err(StoreError::UnsupportedFormat(_))
    ));
}

#[test]
fn metadata_is_updated_and_the_password_is_never_stored() {
    let (fixture, backup) = with_history();
    let metadata = VolumeMetadata {
        name: "blog/data".into(),
        size: 5,
        extra: json!({ "a": 1 }),
        ..VolumeMetadata::default()
    };
    fixture.store.create(VOLUME, &metadata, None).unwrap();
    assert_eq!(fixture.store.info(VOLUME).unwrap().metadata, metadata);
    assert_eq!(
        fs::read(fixture.layout().path("password.age")).unwrap(),
        b"sealed"
    );
    assert_eq!(
        (fixture.store.volumes().unwrap(), fixture.snapshots()),
        (vec![VOLUME.to_owned()], vec![backup.0])
    );
    let root = fixture.files().root().to_owned();
    for path in listing(&root)
        .keys()
        .map(|name| root.join(name))
        .filter(|path| path.is_file())
    {
        assert!(
            !String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(fixture.password.as_str()),
            "{path:?}"
        );
    }
}

//! The offer, the volumes' shares, and the disk's reserve.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::super::space::{Share, upload_allowance};
use super::*;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

fn with_offer(offered: u64) -> Fixture {
    Fixture::in_directory(tempfile::tempdir_in("/dev/shm").unwrap(), offered)
}

fn disk_usage(directory: &Path) -> u64 {
    listing(directory)
        .keys()
        .map(|name| fs::metadata(directory.join(name)).unwrap().blocks() * 512)
        .sum()
}

/// Uploads distinct files until the store refuses one.
fn flood(session: &WriteSession, bytes: usize) -> Limit {
    for number in 0_u64.. {
        let mut data = vec![0; bytes];
        data[..8].copy_from_slice(&number.to_le_bytes());
        match session.upload(
            FileType::Pack,
            &content_id(&data),
            bytes as u64,
            &mut &data[..],
        ) {
            Ok(()) => assert!(number < 1000, "no limit was reached"),
            Err(StoreError::Full(limit)) => return limit,
            Err(error) => panic!("{error}"),
        }
    }
    unreachable!()
}

#[test]
fn flood_stops_at_the_offer_and_leaves_the_history() {
    for bytes in [8, 100_000] {
        let fixture = with_offer(MIB);
        fixture.write("file", noise(1, 10_000));
        let backup = fixture.back_up(START);
        assert_eq!(flood(&fixture.session(), bytes), Limit::Offer);
        assert!(disk_usage(&fixture.store.space.directory) <= MIB);
        assert!(matches!(
            fixture.store.create("v2", &VolumeMetadata::default(), None),
            Err(StoreError::Full(Limit::Offer))
        ));
        fixture.assert_restores(&backup);
        fixture.maintain(START + SECOND).unwrap();
        assert_eq!(fixture.snapshots(), [backup.0]);
        fixture.back_up(START + 2 * SECOND);
    }
}

#[test]
fn one_volume_cannot_take_the_room_of_another() {
    let fixture = with_offer(2 * MIB);
    fixture
        .store
        .create(
            "v2",
            &VolumeMetadata {
                size: 300_000,
                ..VolumeMetadata::default()
            },
            None,
        )
        .unwrap();
    assert_eq!(flood(&fixture.session(), 50_000), Limit::Share);
    assert!(fixture.store.available("v2").unwrap() >= 300_000);
}

#[test]
fn allowance_follows_claims_usage_and_quota() {
    let share = |used: u64, claim: u64| Share {
        used: used * GIB,
        claim: claim * GIB,
        quota: None,
    };
    let allowance = |own, others: &[Share]| {
        let (bytes, limit) = upload_allowance(100 * GIB, own, others);
        (bytes / GIB, limit)
    };
    assert_eq!(allowance(share(10, 1), &[]), (88, Limit::Offer));
    assert_eq!(allowance(share(10, 1), &[share(0, 5)]), (78, Limit::Share));
    // A huge claim reserves only an equal share.
    assert_eq!(
        allowance(
            share(0, 1),
            &[Share {
                claim: u64::MAX,
                ..share(0, 0)
            }]
        ),
        (49, Limit::Share)
    );
    // A new, empty claim does not end the backups of a volume above the equal share.
    assert_eq!(
        allowance(share(60, 80), &[share(0, 80)]),
        (33, Limit::Share)
    );
    // A large volume keeps room to grow by a tenth.
    assert_eq!(allowance(share(1, 1), &[share(80, 1)]), (9, Limit::Share));
    // That room does not lock out a volume that is within its claim.
    assert_eq!(allowance(share(1, 2), &[share(90, 1)]), (3, Limit::Share));
    assert_eq!(
        allowance(
            Share {
                quota: Some(12 * GIB),
                ..share(10, 50)
            },
            &[]
        ),
        (2, Limit::Share)
    );
    assert_eq!(allowance(share(200, 1), &[]), (0, Limit::Offer));
}

#[test]
fn full_store_refuses_a_backup_and_prunes_within_its_offer() {
    let fixture = with_offer(MIB);
    let mut backups = Vec::new();
    let error = loop {
        let round = backups.len() as u64;
        fixture.write(format!("kept/{round}"), noise(round, 10_000));
        fixture.write("replaced", noise(100 + round, 30_000));
        match fixture.upload_to(fixture.session()) {
            Ok((snapshot, _)) => backups.push((
                fixture
                    .commit(snapshot, START + Duration::from_secs(round))
                    .unwrap()
                    .snapshot,
                listing(&fixture.data),
            )),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(&error, Error::Storage { source, .. } if source.kind() == io::ErrorKind::QuotaExceeded),
        "{error}"
    );
    assert_eq!(fixture.snapshots().len(), backups.len());

    let report = fixture.maintain(START + 100 * SECOND).unwrap();
    assert_eq!(report.expired_snapshots, backups.len() as u64 - 5);
    assert!(
        report.freed_bytes > report.expired_snapshots * 30_000,
        "{report:?}"
    );
    fixture.assert_restores(&backups[0]);
    fixture.assert_restores(backups.last().unwrap());
    fixture.assert_restores(&fixture.back_up(START + 101 * SECOND));
}

/// Six backups, of which one expires.
fn with_expired_data() -> Fixture {
    let fixture = with_offer(GIB);
    for round in 0..6 {
        fixture.write("file", noise(round, 50_000));
        fixture.back_up(START + Duration::from_secs(round));
    }
    fixture
}

#[test]
fn lowered_offer_refuses_uploads_but_still_prunes() {
    let original = with_expired_data();
    let used = original.store.usage().unwrap().used;
    for offered in [0, used, used + 10_000] {
        let mut fixture = original.fork();
        fixture.store.space.offered = offered;
        assert_eq!(flood(&fixture.session(), 8), Limit::Offer);
        assert!(fixture.maintain(START + 10 * SECOND).unwrap().freed_bytes > 50_000);
        assert_eq!(fixture.snapshots().len(), 5);
    }
}

#[test]
fn disk_below_its_reserve_refuses_uploads_but_still_prunes() {
    let mut fixture = with_expired_data();
    fixture.store.space.reserve = Some(u64::MAX);
    assert_eq!(flood(&fixture.session(), 8), Limit::Disk);
    assert!(fixture.maintain(START + 10 * SECOND).unwrap().freed_bytes > 50_000);
}

#[test]
fn index_larger_than_the_working_space_is_pruned_in_rounds() {
    let mut fixture = with_offer(GIB);
    let mut backups = Vec::new();
    for round in 0..8 {
        // Each index file lists one unused pack and many small blobs.
        fixture.write("unused", noise(round, 20_000));
        fixture.upload();
        fs::remove_file(fixture.data.join("unused")).unwrap();
        for number in 0..500 {
            fixture.write(format!("{round}/{number}"), format!("{round} {number}"));
        }
        backups.push(fixture.back_up(START + Duration::from_hours(round)));
    }
    let indexes = fixture.files().list(FileType::Index).unwrap();
    let index_bytes: u64 = indexes.iter().map(|&(_, size)| u64::from(size)).sum();
    fixture.store.space.offered = fixture.store.usage().unwrap().used + index_bytes * 3 / 4;
    assert_eq!(fixture.store.space.for_maintenance().unwrap().overdraft, 0);
    assert!(fixture.maintain(START + DAY).unwrap().freed_bytes > 8 * 20_000);
    fixture.assert_restores(&backups[7]);
}

#[test]
fn fence_needs_no_free_block() {
    let fixture = Fixture::new();
    let fence = |epoch| fixture.store.fence(VOLUME, epoch).unwrap();
    let fence_when_full = |epoch| with_fault(Fault::DiskFull, 0, || fence(epoch)).0;
    assert_eq!([9, 10, 2].map(fence_when_full), [9, 10, 10]);
    assert_eq!([3, 11].map(fence), [10, 11]);
    assert_eq!([4, 12].map(fence_when_full), [11, 12]);
    assert!(matches!(
        (fixture.store).write(VOLUME, &fixture.password, 11, SnapshotKind::Regular),
        Err(StoreError::Fenced { current: 12, .. })
    ));
}

#[test]
fn usage_is_measured_again_after_a_reboot() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, 50_000));
    fixture.back_up(START);
    let used = fixture.store.usage().unwrap().used;
    fs::write(
        fixture.layout().path("usage"),
        format!("{:020} 00000000-0000-0000-0000-000000000000\n", 1),
    )
    .unwrap();
    assert_eq!(fixture.store.usage().unwrap().used, used);
}

#[test]
fn missing_directory_is_not_created() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::new(root.path().join("unmounted"), GIB);
    assert!(
        store
            .create(VOLUME, &VolumeMetadata::default(), None)
            .is_err()
    );
    assert_eq!(
        (store.usage().unwrap().free, store.volumes().unwrap().len()),
        (0, 0)
    );
    assert!(!root.path().join("unmounted").exists());
}

#[test]
fn as_root_a_real_disk_keeps_its_reserve_and_survives_being_full() {
    // The mount lives in the child's mount namespace, and disappears when its input closes.
    let mount_point = tempfile::tempdir().unwrap();
    let mut child = (Command::new("unshare").args([
        "--mount",
        "sh",
        "-c",
        r#"mount -t tmpfs -o size=1m none "$0" && echo mounted && cat"#,
    ]))
    .arg(mount_point.path())
    .stdin(Stdio::piped())
    .stdout(Stdio::piped())
    .spawn()
    .unwrap();
    assert_eq!(
        BufReader::new(child.stdout.as_mut().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap(),
        "mounted"
    );
    let disk = PathBuf::from(format!(
        "/proc/{}/root{}",
        child.id(),
        mount_point.path().display()
    ));
    let free = || {
        rustix::fs::statvfs(&disk)
            .map(|disk| disk.f_bavail * disk.f_frsize)
            .unwrap()
    };

    let mut fixture = Fixture::new();
    fixture.store = Store::new(&disk, GIB).with_reserve(MIB / 4);
    fixture
        .store
        .create(VOLUME, &VolumeMetadata::default(), None)
        .unwrap();
    fixture.write("first", noise(1, 10_000));
    let first = fixture.back_up(START);
    assert_eq!(flood(&fixture.session(), 50_000), Limit::Disk);
    assert!(free() >= MIB / 4);
    fixture.maintain(START).unwrap();

    // Another program fills the disk between an upload and its commit.
    fixture.write("second", noise(2, 10_000));
    let second = fixture.upload();
    fs::write(disk.join("other"), vec![1; MIB as usize]).unwrap_err();
    assert!(matches!(
        fixture.commit(second, START + SECOND),
        Err(StoreError::Full(Limit::Disk))
    ));
    assert_eq!(fixture.snapshots(), [first.0]);
    fixture.assert_restores(&first);
    assert!(matches!(
        fixture.restore(first.0, &disk.join("target"), None, None),
        Err(RestoreError::NoSpace { .. })
    ));

    assert_eq!((free(), fixture.store.fence(VOLUME, 1).unwrap()), (0, 1));
    assert_eq!(fixture.store.info(VOLUME).unwrap().epoch, 1);

    fs::remove_file(disk.join("other")).unwrap();
    fixture.commit(second, START + 2 * SECOND).unwrap();
    fixture.assert_restores(&(second, listing(&fixture.data)));
    drop(child.stdin.take());
    child.wait().unwrap();
}

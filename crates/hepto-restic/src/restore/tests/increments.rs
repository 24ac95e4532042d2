//! Restores onto existing content.

use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

use super::*;
use crate::id::Id;
use crate::storage::{Directory, Storage};

const PAGE: usize = 16_384;

pub(super) fn overwrite(path: &Path, offset: usize, data: &[u8]) {
    let before = fs::metadata(path).unwrap();
    File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(data, offset as u64)
        .unwrap();
    // Neither the size nor the time shows the change.
    set_mtime(path, before.mtime(), before.mtime_nsec());
}

#[test]
fn catch_up_neither_reads_nor_downloads_what_is_unchanged() {
    let fixture = Fixture::new();
    fixture.write("database", noise(1, 8 * PAGE));
    fixture.write("media/photo", noise(2, 50_000));
    fs::hard_link(
        fixture.data.join("media/photo"),
        fixture.data.join("media/same"),
    )
    .unwrap();
    let target = target(&fixture);
    let baseline = fixture.root.path().join("baseline");
    fixture
        .restore(fixture.back_up(START).0, &target, None, Some(&baseline))
        .unwrap();

    overwrite(&fixture.data.join("database"), 3 * PAGE, &noise(3, 100));
    let (snapshot, expected) = fixture.back_up(START + SECOND);
    let report = fixture
        .restore(snapshot, &target, None, Some(&baseline))
        .unwrap();
    assert_eq!(listing(&target), expected);
    assert_eq!(
        (report.compared_bytes, report.downloaded_bytes / PAGE as u64),
        (0, 1)
    );

    // The baseline does not vouch for a file that changed after it.
    overwrite(
        &target.join("database"),
        5 * PAGE,
        b"changed behind the restore's back",
    );
    let report = fixture
        .restore(snapshot, &target, None, Some(&baseline))
        .unwrap();
    assert_eq!(listing(&target), expected);
    assert_eq!(
        (report.compared_bytes, report.downloaded_bytes / PAGE as u64),
        (8 * PAGE as u64, 1)
    );
}

#[test]
fn every_type_replaces_every_other_with_and_without_a_baseline() {
    let makers: [fn(&Path, &Path); 7] = [
        |_, _| {},
        |path, _| fs::write(path, noise(1, 2 * PAGE)).unwrap(),
        |path, _| fs::write(path, noise(1, PAGE + 1)).unwrap(),
        |path, _| fs::create_dir_all(path.join("x/y")).unwrap(),
        |path, shared| symlink(shared, path).unwrap(),
        |path, _| mknod(path, FileType::Fifo, 0),
        |path, shared| fs::hard_link(shared, path).unwrap(),
    ];
    let fixture = Fixture::new();
    let backups = [0, 1].map(|side| {
        fs::remove_dir_all(&fixture.data).unwrap();
        fixture.write("shared", format!("side {side}"));
        for pair in (0..makers.len()).flat_map(|a| (0..makers.len()).map(move |b| [a, b])) {
            makers[pair[side]](
                &fixture.data.join(format!("{pair:?}")),
                &fixture.data.join("shared"),
            );
        }
        fixture.back_up(START + SECOND * side as u32)
    });
    let baseline = fixture.root.path().join("baseline");
    for baseline in [None, Some(baseline.as_path())] {
        for (snapshot, expected) in [&backups[0], &backups[1], &backups[0]] {
            fixture
                .restore(*snapshot, &target(&fixture), None, baseline)
                .unwrap();
            assert_eq!(listing(&target(&fixture)), *expected);
        }
    }
}

#[test]
fn deeply_nested_extra_directory_is_deleted() {
    let fixture = Fixture::new();
    let (snapshot, expected) = fixture.back_up(START);
    fixture.write("d/".repeat(400) + "file", "content");
    fixture
        .restore(snapshot, &fixture.data, None, None)
        .unwrap();
    assert_eq!(listing(&fixture.data), expected);
}

/// A connection that breaks after a number of reads from packs.
pub(super) struct Breaking(pub Directory, pub AtomicI32);

impl Storage for Breaking {
    fn list(&self, kind: crate::FileType) -> io::Result<Vec<(Id, u32)>> {
        self.0.list(kind)
    }

    fn read(&self, kind: crate::FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.0.read(kind, id)
    }

    fn read_range(
        &self,
        kind: crate::FileType,
        id: &Id,
        offset: u32,
        length: u32,
    ) -> io::Result<Vec<u8>> {
        if self.1.fetch_sub(1, Ordering::Relaxed) > 0 {
            self.0.read_range(kind, id, offset, length)
        } else {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }

    fn create(&self, kind: crate::FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        self.0.create(kind, id, data)
    }
}

#[test]
fn interrupted_restore_resumes_and_reads_each_pack_once() {
    let fixture = Fixture::new();
    let backups = [0, 1].map(|round| {
        (0..10).for_each(|number| {
            fixture.write(
                format!("directory-{number}/{round}"),
                noise(round * 10 + number, 5000),
            )
        });
        fixture.back_up(START + SECOND * round as u32)
    });
    let (snapshot, expected) = &backups[1];
    let target = &target(&fixture);
    let attempt = |reads: i32| {
        let storage = &Breaking(fixture.files(), reads.into());
        restore(
            &RestoreRequest {
                storage,
                password: &fixture.password,
                snapshot: *snapshot,
                target,
                path: None,
                baseline: None,
                reserve: 0,
                exclusions: None,
            },
            &mut |_| {},
        )
    };
    // One pack of trees and two of data.
    assert!(matches!(
        attempt(2),
        Err(RestoreError::Engine(crate::Error::Storage { .. }))
    ));
    assert_eq!(attempt(2).unwrap().downloaded_bytes / 5000, 10);
    assert_eq!(listing(target), *expected);
}

#[test]
fn damaged_data_fails_the_restore() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, 5000));
    let (snapshot, _) = fixture.back_up(START);
    let files = fixture.files();
    let (pack, _) = files
        .list(crate::FileType::Pack)
        .unwrap()
        .into_iter()
        .max_by_key(|&(_, size)| size)
        .unwrap();
    overwrite(&files.path(crate::FileType::Pack, &pack), 100, b"bit rot");
    assert!(matches!(
        fixture.restore(snapshot, &target(&fixture), None, None),
        Err(RestoreError::Engine(crate::Error::Damaged(_)))
    ));
}

//! Captures of volumes on XFS.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Child, Stdio};

use super::*;
use crate::capture::entry::Stat;

const PAGE: usize = 8192;
const SIZE: usize = 9 * MIB;

/// A volume with one database file, on a file system that a process holds in its mount namespace.
struct Xfs {
    fixture: Fixture,
    database: File,
    holder: Child,
}

impl Xfs {
    fn new() -> Self {
        let mut fixture = Fixture::new();
        let script = "truncate -s 300M image; mkfs.xfs -q -d cowextsize=1 image; mount -o loop image data; echo mounted; exec cat";
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-ec", script])
            .current_dir(&fixture.root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "mounted");
        let disk = PathBuf::from(format!("/proc/{}/cwd/data", holder.id()));
        fixture.source.directory = disk.join("volume");
        fixture.source.staging = disk.join("staging");
        fixture.write("database", noise(1, SIZE));
        let database = File::options()
            .write(true)
            .open(fixture.path("database"))
            .unwrap();
        Self {
            fixture,
            database,
            holder,
        }
    }

    fn overwrite_pages(&self, value: u8) {
        for offset in (PAGE..SIZE).step_by(10 * PAGE) {
            self.database
                .write_all_at(&[value; PAGE], offset as u64)
                .unwrap();
        }
    }

    fn content(&self) -> Vec<u8> {
        fs::read(self.fixture.path("database")).unwrap()
    }

    fn extents(&self) -> u64 {
        self.database.sync_all().unwrap();
        extents::count(&self.database).unwrap()
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.holder.wait();
    }
}

#[test]
fn as_root_each_volume_is_staged_on_its_own_file_system() {
    let disks = [Xfs::new(), Xfs::new()];
    let plain = Fixture::new();
    let fixtures = [&disks[0].fixture, &plain, &disks[1].fixture];
    plain.write("small", "text");
    for (name, size) in [("a", 100), ("b", MIB + 1), ("c", 2 * MIB - 1), ("e", 0)] {
        fixtures[0].write(name, noise(2, size));
    }
    disks[1]
        .database
        .write_all_at(b"after a hole", 12 * MIB as u64)
        .unwrap();
    let mut request = plain.request();
    request.volumes = fixtures.map(|fixture| fixture.source.clone()).into();
    request.limits.settle_time = Duration::from_secs(3600);
    request.limits.attempts = 1;
    // A copy of a database does not fit.
    request.limits.max_staging_bytes = MIB as u64;
    let result = Hooks::default().capture(&request).unwrap();
    assert_eq!(result.live_reason, None);
    for (fixture, snapshot) in fixtures.iter().zip(&result.snapshots) {
        for (name, content) in fixture.files(snapshot) {
            assert!(content == fs::read(fixture.path(&name)).unwrap(), "{name}");
        }
    }
    request.volumes[0].staging = fixtures[2].source.staging.clone();
    let result = Hooks::default().capture(&request).unwrap();
    assert_eq!(result.live_reason, Some(LiveReason::StagingFull));
}

#[test]
fn as_root_writes_during_a_backup_leave_the_file_contiguous_and_intact() {
    let xfs = Xfs::new();
    let contiguous = xfs.extents();
    for round in 0..3 {
        let frozen = xfs.content();
        let mut written = None;
        let result = Hooks {
            on_thaw: Box::new(|| {
                xfs.overwrite_pages(round);
                // In the other rounds, the pages stay dirty.
                assert!(round > 0 || xfs.extents() > 200);
                written = Some((xfs.content(), Stat::of(&xfs.database).unwrap()));
                true
            }),
            ..Hooks::default()
        }
        .capture(&xfs.fixture.request());
        assert!(xfs.fixture.files(&result.unwrap().snapshots[0])["database"] == frozen);
        assert_eq!(xfs.extents(), contiguous);
        rustix::fs::fadvise(&xfs.database, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let (content, stat) = written.unwrap();
        assert!(xfs.content() == content);
        assert!(stat.is_same_version(&Stat::of(&xfs.database).unwrap()));
    }
}

#[test]
fn as_root_fragmented_database_is_read_once_with_its_last_writes() {
    let xfs = Xfs::new();
    let clone = File::create(xfs.fixture.path("../clone")).unwrap();
    rustix::fs::ioctl_ficlone(&clone, File::open(xfs.fixture.path("database")).unwrap()).unwrap();
    xfs.overwrite_pages(1);
    assert!(xfs.extents() > 200);
    for size in [SIZE + PAGE, SIZE - 512, MIB / 2] {
        xfs.overwrite_pages(2);
        settle();
        let mut hooks = Hooks {
            on_freeze: Box::new(|| {
                xfs.overwrite_pages(3);
                xfs.database.write_all_at(&[4; PAGE], SIZE as u64).unwrap();
                xfs.database.set_len(size as u64).unwrap();
                Ok(())
            }),
            ..Hooks::default()
        };
        let mut read_bytes = 0;
        let result = capture(&xfs.fixture.request(), &mut hooks, &mut |progress| {
            read_bytes = progress.read_bytes
        });
        assert!(xfs.fixture.files(&result.unwrap().snapshots[0])["database"] == xfs.content());
        assert_eq!(read_bytes, size as u64);
    }
}

#[test]
fn as_root_backup_gives_up_its_reflinks_before_the_disk_is_full() {
    let xfs = Xfs::new();
    let filler = File::create(xfs.fixture.path("../filler")).unwrap();
    let mut hooks = Hooks {
        on_thaw: Box::new(|| {
            let (_, free) = staging::space(&filler).unwrap();
            rustix::fs::fallocate(
                &filler,
                rustix::fs::FallocateFlags::empty(),
                0,
                free / 10 * 9,
            )
            .unwrap();
            true
        }),
        ..Hooks::default()
    };
    let result = hooks.capture(&xfs.fixture.request());
    assert!(
        matches!(&result, Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::StorageFull),
        "{result:?}"
    );
    assert!(xfs.fixture.files(&xfs.fixture.capture().0)["database"] == xfs.content());
}

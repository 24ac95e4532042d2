//! Failures of the freeze, the disk and the storage.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::thread;

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

use super::*;

#[test]
fn failed_freeze_is_retried() {
    let fixture = Fixture::new();
    fixture.write("file", "first");
    let mut thaws = 0;
    let mut hooks = Hooks {
        on_thaw: Box::new(|| {
            thaws += 1;
            fixture.write("file", format!("after thaw {thaws}"));
            thaws > 1
        }),
        ..Hooks::default()
    };
    let result = hooks.capture(&fixture.request()).unwrap();
    assert_eq!((result.consistency, hooks.freezes), (Consistency::Crash, 2));
    assert_eq!(fixture.files(&result.snapshots[0])["file"], b"after thaw 1");
}

#[test]
fn files_are_copied_live_after_the_last_attempt() {
    let fixture = Fixture::new();
    let failing = Hooks {
        on_freeze: Box::new(|| {
            Err(Error::CgroupTimeout {
                action: "freeze",
                path: "pod".into(),
                timeout: Duration::ZERO,
            })
        }),
        ..Hooks::default()
    };
    for (mut hooks, reason) in [
        (failing, LiveReason::FreezeFailed),
        (Hooks::default(), LiveReason::FreezeTimeout),
    ] {
        fixture.write("file", "content");
        let mut request = fixture.request();
        request.limits.freeze_timeout = Duration::ZERO;
        let result = hooks.capture(&request).unwrap();
        assert_eq!(
            (result.consistency, result.live_reason, hooks.freezes),
            (Consistency::Live, Some(reason), 3)
        );
        assert_eq!(fixture.files(&result.snapshots[0])["file"], b"content");
    }
}

#[test]
fn unreadable_entry_fails_the_capture() {
    for name in ["dir/file", "dir"] {
        let fixture = Fixture::new();
        fixture.write("dir/file", "content");
        fs::set_permissions(fixture.path(name), Permissions::from_mode(0o000)).unwrap();
        let capture_unprivileged = || {
            // Capabilities belong to a thread. Without them, the mode applies to root too.
            let mut sets = capabilities(None).unwrap();
            sets.effective = CapabilitySet::empty();
            set_capabilities(None, sets).unwrap();
            Hooks::default().capture(&fixture.request())
        };
        let result = thread::scope(|scope| scope.spawn(capture_unprivileged).join().unwrap());
        assert!(
            matches!(&result, Err(Error::Io { path, .. }) if *path == fixture.path(name)),
            "{result:?}"
        );
        assert_eq!(fixture.snapshot_count(), 0);
        fs::set_permissions(fixture.path(name), Permissions::from_mode(0o700)).unwrap();
    }
}

#[test]
fn missing_or_replaced_directory_is_not_backed_up_as_empty() {
    let fixture = Fixture::new();
    fixture.write("file", "content");
    let mut hooks = Hooks {
        on_freeze: Box::new(|| {
            fs::rename(&fixture.source.directory, fixture.root.path().join("old")).unwrap();
            fs::create_dir(&fixture.source.directory).map_err(Error::io("create", Path::new("")))
        }),
        ..Hooks::default()
    };
    assert!(matches!(
        hooks.capture(&fixture.request()),
        Err(Error::DirectoryMissing(_))
    ));
    fs::remove_dir(&fixture.source.directory).unwrap();
    assert!(matches!(
        hooks.capture(&fixture.request()),
        Err(Error::DirectoryMissing(_))
    ));
    assert_eq!(fixture.snapshot_count(), 0);
}

#[test]
fn failure_of_any_upload_leaves_no_snapshot() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, 1000));
    let mut failed = Vec::new();
    for quota in (0..).step_by(100) {
        for (id, _) in fixture.storage.list(FileType::Index).unwrap() {
            fixture
                .storage
                .directory
                .remove(FileType::Index, &id)
                .unwrap();
        }
        fixture.storage.bytes_left.store(quota, Ordering::Relaxed);
        match Hooks::default().capture(&fixture.request()) {
            Err(Error::Storage { kind, source, .. })
                if source.kind() == io::ErrorKind::QuotaExceeded =>
            {
                failed.push(kind)
            }
            result => {
                assert_eq!(
                    fixture.files(&result.unwrap().snapshots[0])["file"],
                    noise(1, 1000)
                );
                break;
            }
        }
        assert_eq!(fixture.snapshot_count(), 0);
    }
    assert!(
        [FileType::Pack, FileType::Index, FileType::Snapshot]
            .iter()
            .all(|kind| failed.contains(kind)),
        "{failed:?}"
    );
}

#[test]
fn interrupted_first_copy_resumes_from_its_last_index() {
    let fixture = Fixture::new();
    fixture.write("a", noise(1, 20 * MIB));
    fixture.write("b", noise(2, 24 * MIB));
    settle();
    fixture
        .storage
        .bytes_left
        .store(38 * MIB as u64, Ordering::Relaxed);
    assert!(matches!(
        Hooks::default().capture(&fixture.request()),
        Err(Error::Storage { .. })
    ));
    fixture
        .storage
        .bytes_left
        .store(u64::MAX, Ordering::Relaxed);
    let (snapshot, read_bytes) = fixture.capture();
    assert_eq!(read_bytes, 24 * MIB as u64);
    assert!(snapshot.uploaded_bytes < 20 * MIB as u64, "{snapshot:?}");
    assert!(fixture.files(&snapshot)["b"] == noise(2, 24 * MIB));
}

/// Needs root to mount a tmpfs, which exists only in a child's mount namespace.
#[test]
fn as_root_full_disk_is_reported_as_the_reason_for_a_live_copy() {
    let fixture = Fixture::new();
    let mount_point = fixture.root.path().join("small");
    fs::create_dir(&mount_point).unwrap();
    let script = r#"mount -t tmpfs -o size=4m tmpfs "$0" && echo mounted && exec cat"#;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", script])
        .arg(&mount_point);
    let mut holder = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    assert_eq!(
        BufReader::new(holder.stdout.take().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap(),
        "mounted"
    );
    let mut request = fixture.request();
    request.volumes[0].staging =
        format!("/proc/{}/root{}", holder.id(), mount_point.display()).into();
    request.limits = CaptureLimits {
        attempts: 1,
        settle_time: Duration::from_secs(3600),
        ..request.limits
    };
    let filler = request.volumes[0].staging.join("filler");

    // The copy fits; it does not fit, which is known before the freeze; the disk fills up during the freeze.
    for (bytes, filler_bytes, reason, freezes) in [
        (MIB, 0, None, 1),
        (3 * MIB, 0, Some(LiveReason::StagingFull), 0),
        (MIB / 2, 4 * MIB - 8192, Some(LiveReason::StagingFull), 1),
    ] {
        fixture.write("file", noise(1, bytes));
        File::create(&filler).unwrap();
        let mut hooks = Hooks {
            on_freeze: Box::new(|| {
                fs::write(&filler, vec![1; filler_bytes]).map_err(Error::io("write", &filler))
            }),
            ..Hooks::default()
        };
        let result = hooks.capture(&request).unwrap();
        assert_eq!((result.live_reason, hooks.freezes), (reason, freezes));
        assert!(fixture.files(&result.snapshots[0])["file"] == noise(1, bytes));
        assert_eq!(
            fs::read_dir(&request.volumes[0].staging).unwrap().count(),
            1
        );
    }
    holder.wait().unwrap();
}

#[test]
fn large_copy_that_timed_out_is_not_repeated_until_the_file_settles() {
    let fixture = Fixture::new();
    fixture.write("database", noise(1, MIN_COSTLY_BYTES as usize));
    let inode = entry::Stat::of(File::open(fixture.path("database")).unwrap())
        .unwrap()
        .inode;
    // No reflink reaches a tmpfs.
    let staging = tempfile::tempdir_in("/dev/shm").unwrap();
    let mut request = fixture.request();
    request.volumes[0].staging = staging.path().into();
    let count_freezes = || {
        let mut hooks = Hooks {
            on_mapped: Box::new(|| [inode].into()),
            on_thaw: Box::new(|| false),
            ..Hooks::default()
        };
        let result = hooks.capture(&request).unwrap();
        assert_eq!(result.live_reason, Some(LiveReason::FreezeTimeout));
        hooks.freezes
    };
    assert_eq!(count_freezes(), 1);
    assert_eq!(count_freezes(), 0);
    assert_eq!(
        Hooks::default().capture(&request).unwrap().live_reason,
        None
    );
    assert_eq!(count_freezes(), 1);
    fs::write(fixture.source.cache.join("failed-copy.json"), [0; 50]).unwrap();
    assert_eq!(count_freezes(), 1);
    assert_eq!(count_freezes(), 0);
}

//! Restores of real captures and of forged snapshots.

mod archives;
mod confinement;
mod exclusions;
mod increments;
mod local_copies;
mod obstacles;
mod paths;
mod prefetch;
mod released;
mod sizes;
mod updates;

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::{Lock, RestoreError, RestoreProgress, RestoreRequest, check_restore, restore};
use crate::store::tests::{Fixture, SECOND, START, VOLUME, listing, noise};

/// On a disk, since tmpfs has no user attributes before Linux 6.6.
fn on_disk() -> Fixture {
    Fixture::in_directory(tempfile::tempdir().unwrap(), 1 << 30)
}

fn target(fixture: &Fixture) -> PathBuf {
    fixture.root.path().join("target")
}

/// Calls `work` with a request to restore in place.
fn in_place<T>(
    fixture: &Fixture,
    snapshot: crate::Id,
    path: Option<&str>,
    work: impl FnOnce(&RestoreRequest<'_>) -> T,
) -> T {
    work(&RestoreRequest {
        storage: &fixture.files(),
        password: &fixture.password,
        snapshot,
        target: &fixture.data,
        path: path.map(Path::new),
        baseline: None,
        reserve: 1,
        exclusions: None,
    })
}

/// Returns the error with which both the check and the restore refuse, without a change.
#[track_caller]
fn refusal(fixture: &Fixture, snapshot: crate::Id, path: Option<&str>) -> RestoreError {
    let before = listing(&fixture.data);
    let checked = in_place(fixture, snapshot, path, check_restore).unwrap_err();
    let restored = in_place(fixture, snapshot, path, |request| {
        restore(request, &mut drop)
    });
    assert_eq!(checked.to_string(), restored.unwrap_err().to_string());
    assert_eq!(listing(&fixture.data), before);
    assert!(checked.is_permanent());
    checked
}

/// Runs the current test again in a new mount namespace, and calls `test` there.
fn in_mount_namespace(test: impl FnOnce()) {
    const CHILD: &str = "HEPTO_ISOLATED";
    if std::env::var_os(CHILD).is_some() {
        return test();
    }
    let mut command = std::process::Command::new("unshare");
    command
        .arg("--mount")
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()]);
    let output = command.env(CHILD, "1").output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("1 passed"),
        "{output:?}"
    );
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn set_mtime(path: &Path, tv_sec: i64, tv_nsec: i64) {
    let time = Timespec { tv_sec, tv_nsec };
    rustix::fs::utimensat(
        CWD,
        path,
        &Timestamps {
            last_access: time,
            last_modification: time,
        },
        AtFlags::SYMLINK_NOFOLLOW,
    )
    .unwrap();
}

fn set_xattr(path: &Path, name: &str, value: &[u8]) {
    rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()).unwrap();
}

fn mknod(path: &Path, kind: FileType, device: u64) {
    rustix::fs::mknodat(CWD, path, kind, Mode::from_raw_mode(0o640), device).unwrap();
}

/// A POSIX ACL that gives user 4242 read access, in the format of linux/posix_acl_xattr.h.
fn acl() -> Vec<u8> {
    let entries = [
        (0x01_u16, 7_u16, u32::MAX),
        (0x02, 4, 4242),
        (0x04, 5, u32::MAX),
        (0x10, 5, u32::MAX),
        (0x20, 0, u32::MAX),
    ];
    let entries = entries.map(|(tag, permissions, id)| {
        [
            &tag.to_le_bytes()[..],
            &permissions.to_le_bytes(),
            &id.to_le_bytes(),
        ]
        .concat()
    });
    [2_u32.to_le_bytes().to_vec(), entries.concat()].concat()
}

#[test]
fn names_types_modes_times_links_and_attributes_round_trip() {
    let fixture = on_disk();
    let path = |name: &str| fixture.data.join(name);
    for name in [
        &b"caf\xe9\xff"[..],
        b"new\nline",
        b"back\\slash\\x2f",
        b"\"quoted\"",
        "é€😀".as_bytes(),
        b"-",
        &[b'n'; 255],
    ] {
        fixture.write(OsStr::from_bytes(name), name);
    }
    fixture.write("empty", "");
    fixture.write("a/b/pages", noise(1, 3 * 16_384 + 512));
    fs::create_dir(path("a/empty")).unwrap();
    symlink(OsStr::from_bytes(b"../\xff/dangling"), path("a/link")).unwrap();
    mknod(&path("fifo"), FileType::Fifo, 0);
    for (from, to) in [
        ("a/b/pages", "hard"),
        ("a/b/pages", "a/hard"),
        ("fifo", "a/fifo"),
        ("a/link", "link"),
    ] {
        fs::hard_link(path(from), path(to)).unwrap();
    }
    for (name, mode) in [
        ("", 0o2770),
        ("a/empty", 0o1777),
        ("empty", 0o444),
        ("-", 0o6755),
    ] {
        set_mode(&path(name), mode);
    }
    set_xattr(&path("-"), "user.binary", &[0, 255, 10]);
    set_xattr(&path("-"), "user.empty", b"");
    set_xattr(&path(""), "user.root", b"1");
    set_xattr(&path("hard"), "system.posix_acl_access", &acl());
    set_xattr(&path("a"), "system.posix_acl_default", &acl());
    for (name, seconds) in [
        ("empty", -86_400),
        ("a/link", 1),
        ("fifo", 1_000_000_000),
        ("a", 4_000_000_000),
        ("", 0),
    ] {
        set_mtime(&path(name), seconds, 123_456_789);
    }
    let (snapshot, expected) = fixture.back_up(START);

    let report = fixture
        .restore(snapshot, &target(&fixture), None, None)
        .unwrap();
    assert_eq!(listing(&target(&fixture)), expected);
    assert_eq!((report.files, report.skipped), (15, 0));

    // A file that is created again must not inherit its directory's default ACL.
    fs::remove_dir(target(&fixture).join("a/empty")).unwrap();
    set_xattr(&target(&fixture).join("-"), "user.added", b"1");
    fixture
        .restore(snapshot, &target(&fixture), None, None)
        .unwrap();
    assert_eq!(listing(&target(&fixture)), expected);
}

#[test]
fn as_root_owners_and_capabilities_round_trip_but_devices_do_not() {
    let fixture = on_disk();
    let path = |name: &str| fixture.data.join(name);
    fixture.write("private/program", "#!/bin/sh");
    symlink("/", path("link")).unwrap();
    mknod(&path("fifo"), FileType::Fifo, 0);
    mknod(&path("whiteout"), FileType::CharacterDevice, 0);
    for (number, name) in (0..).zip(["", "private", "private/program", "link", "fifo"]) {
        lchown(path(name), Some(999 + number), Some(4_000_000_000 + number)).unwrap();
    }
    set_mode(&path("private/program"), 0o4711);
    set_mode(&path("private"), 0);
    // Revision 2, effective, CAP_NET_BIND_SERVICE permitted.
    set_xattr(
        &path("private/program"),
        "security.capability",
        &[0x0200_0001_u32, 1 << 10, 0, 0, 0]
            .map(u32::to_le_bytes)
            .concat(),
    );
    set_xattr(&path("link"), "trusted.note", b"on the link itself");
    mknod(
        &path("device"),
        FileType::CharacterDevice,
        rustix::fs::makedev(1, 3),
    );
    let (snapshot, mut expected) = fixture.back_up(START);
    expected.remove(Path::new("device")).unwrap();

    assert_eq!(
        fixture
            .restore(snapshot, &target(&fixture), None, None)
            .unwrap()
            .skipped,
        1
    );
    assert_eq!(listing(&target(&fixture)), expected);

    // A restore in place does not delete the device node that it cannot create.
    let before = listing(&fixture.data);
    fixture
        .restore(snapshot, &fixture.data, None, None)
        .unwrap();
    assert_eq!(listing(&fixture.data), before);
}

#[test]
fn sparse_file_stays_sparse_and_new_holes_are_punched() {
    let fixture = Fixture::new();
    let file = File::create(fixture.data.join("sparse")).unwrap();
    file.set_len(4 << 20).unwrap();
    file.write_all_at(b"middle", (1 << 20) + 5000).unwrap();
    let (snapshot, expected) = fixture.back_up(START);
    let restored = target(&fixture).join("sparse");
    for _ in 0..2 {
        fixture
            .restore(snapshot, &target(&fixture), None, None)
            .unwrap();
        assert_eq!(listing(&target(&fixture)), expected);
        assert!(fs::metadata(&restored).unwrap().blocks() * 512 < 256 << 10);
        File::options()
            .write(true)
            .open(&restored)
            .unwrap()
            .write_all_at(&vec![1; 1 << 20], 2 << 20)
            .unwrap();
    }
}

#[test]
fn more_files_than_one_batch_are_restored_with_steady_progress() {
    let fixture = Fixture::new();
    for number in 0..600 {
        fixture.write(
            format!("{}/{number}", number % 3),
            format!("{:10}", number % 400),
        );
    }
    let (snapshot, expected) = fixture.back_up(START);
    let storage = &fixture.store.read(VOLUME).unwrap();
    let target = &target(&fixture);
    let request = RestoreRequest {
        storage,
        password: &fixture.password,
        snapshot,
        target,
        path: None,
        baseline: None,
        reserve: 0,
        exclusions: None,
    };
    let mut reports = Vec::new();
    restore(&request, &mut |progress| reports.push(progress)).unwrap();
    assert_eq!(listing(target), expected);
    assert!(
        reports.is_sorted_by_key(|progress| progress.done)
            && reports
                .iter()
                .any(|progress| (1..6000).contains(&progress.done))
    );
    assert_eq!(
        reports.last(),
        Some(&RestoreProgress {
            done: 6000,
            total: 6000
        })
    );

    let request = RestoreRequest {
        target: &fixture.root.path().join("other"),
        reserve: u64::MAX,
        ..request
    };
    assert!(matches!(
        restore(&request, &mut |_| {}),
        Err(RestoreError::NoSpace { .. })
    ));
}

#[test]
fn one_path_is_restored_without_touching_the_rest() {
    let fixture = Fixture::new();
    for name in ["a/b/wanted", "a/sibling", "other"] {
        fixture.write(name, "old");
    }
    set_mode(&fixture.data.join("a"), 0o750);
    let (snapshot, old) = fixture.back_up(START);
    for name in ["a/b/wanted", "a/b/extra", "a/sibling", "other"] {
        fixture.write(name, "new");
    }
    set_mode(&fixture.data.join("a"), 0o700);
    let mut expected = listing(&fixture.data);
    for path in ["a/missing", "../data", "a/../other", "other/below"] {
        assert!(
            matches!(
                fixture.restore(snapshot, &fixture.data, Some(path), None),
                Err(RestoreError::UnknownPath { .. })
            ),
            "{path}"
        );
    }
    assert!(matches!(
        fixture.restore(Default::default(), &fixture.data, None, None),
        Err(RestoreError::UnknownSnapshot(_))
    ));

    fixture
        .restore(snapshot, &fixture.data, Some("/a/b/"), None)
        .unwrap();
    expected.retain(|name, _| !name.starts_with("a/b"));
    expected.extend(
        old.clone()
            .into_iter()
            .filter(|(name, _)| name.starts_with("a/b")),
    );
    assert_eq!(listing(&fixture.data), expected);

    // In a new volume, the ancestors get their attributes too.
    fixture
        .restore(snapshot, &target(&fixture), Some("a/b/wanted"), None)
        .unwrap();
    assert_eq!(
        listing(&target(&fixture)),
        old.into_iter()
            .filter(|(name, _)| Path::new("a/b/wanted").starts_with(name))
            .collect()
    );
}

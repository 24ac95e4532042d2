//! What a snapshot contains.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;

use rustix::fs::{CWD, Mode, XattrFlags, mknodat, setxattr};

use super::*;

const ODD_NAME: &[u8] = b"a \"b\"\\\n\x01\xff";

fn populate(fixture: &Fixture) {
    fixture.write("empty", "");
    fixture.write("dir/text", "compressible ".repeat(30_001));
    fixture.write("dir/pages", noise(1, MIB + (32 << 10)));
    fs::write(fixture.path(OsStr::from_bytes(ODD_NAME)), "odd").unwrap();
    fs::hard_link(fixture.path("dir/text"), fixture.path("link")).unwrap();
    symlink("/etc", fixture.path("symlink")).unwrap();
    mknodat(
        CWD,
        fixture.path("fifo"),
        rustix::fs::FileType::Fifo,
        Mode::RUSR,
        0,
    )
    .unwrap();
    UnixListener::bind(fixture.path("socket")).unwrap();
    setxattr(
        fixture.path("empty"),
        "user.key",
        &[0, 255],
        XattrFlags::empty(),
    )
    .unwrap();
    fs::set_permissions(fixture.path("empty"), Permissions::from_mode(0o4640)).unwrap();
    fs::set_permissions(fixture.path(""), Permissions::from_mode(0o1751)).unwrap();
}

#[test]
fn every_file_type_keeps_its_metadata() {
    let fixture = Fixture::new();
    populate(&fixture);
    symlink(OsStr::from_bytes(b"\xfe"), fixture.path("raw")).unwrap();
    let (snapshot, _) = fixture.capture();
    fixture.check();
    assert_eq!(
        (snapshot.files, snapshot.bytes),
        (8, 2 * 390_013 + MIB as u64 + (32 << 10) + 3)
    );

    let entries = fixture.entries(&snapshot.id);
    let entry = |name: &str| &entries[Path::new(name)];
    for (path, StoredEntry { node, content, .. }) in &entries {
        let metadata = fs::symlink_metadata(fixture.path(path)).unwrap();
        assert_eq!(
            node.mtime,
            Some((metadata.mtime(), metadata.mtime_nsec() as u32))
        );
        assert_eq!((node.uid, node.gid), (metadata.uid(), metadata.gid()));
        assert!(!metadata.is_file() || *content == fs::read(fixture.path(path)).unwrap());
    }
    assert_eq!(
        entries[Path::new(OsStr::from_bytes(ODD_NAME))].content,
        b"odd"
    );
    assert_eq!(entry("").json["mode"], 1_u32 << 31 | 1 << 20 | 0o751);
    assert_eq!(entry("empty").json["mode"], 1_u32 << 23 | 0o640);
    let xattrs = &entry("empty").node.xattrs;
    let xattr = xattrs.iter().find(|xattr| xattr.name == "user.key");
    assert_eq!(xattr.unwrap().value, [0, 255]);
    assert_eq!(entry("link").json["links"], 2);
    assert_eq!(
        entry("link").node.hard_link.unwrap(),
        entry("dir/text").node.hard_link.unwrap()
    );
    assert_eq!(entry("symlink").node.kind, NodeKind::Symlink("/etc".into()));
    assert_eq!(
        entry("raw").node.kind,
        NodeKind::Symlink(OsStr::from_bytes(b"\xfe").into())
    );
    assert_eq!(entry("fifo").node.kind, NodeKind::Fifo);
    assert!(!entries.contains_key(Path::new("socket")));
}

#[test]
fn stock_restic_checks_and_restores_a_capture() {
    let fixture = Fixture::new();
    populate(&fixture);
    fixture.capture();
    fixture.check();
    fixture.restic(&[
        "restore",
        "latest",
        "--tag",
        "capture=c1",
        "--target",
        "restored",
    ]);
    let restored = fixture.root.path().join("restored").join(SNAPSHOT_ROOT);
    for name in [b"dir/text", &b"dir/pages"[..], b"empty", ODD_NAME].map(OsStr::from_bytes) {
        assert!(fs::read(restored.join(name)).unwrap() == fs::read(fixture.path(name)).unwrap());
        let [copy, original] =
            [restored.join(name), fixture.path(name)].map(|path| fs::metadata(path).unwrap());
        assert_eq!(
            (copy.mode(), copy.nlink(), copy.modified().unwrap()),
            (
                original.mode(),
                original.nlink(),
                original.modified().unwrap()
            )
        );
    }
}

#[test]
fn special_names_survive_a_round_trip_through_stock_restic() {
    let fixture = Fixture::new();
    let mut names: Vec<_> = (1..=u8::MAX)
        .filter(|&byte| byte != b'/')
        .map(|byte| vec![b'a', byte, b'z'])
        .collect();
    names.extend([ODD_NAME, b"\\", b"\\x41", b"\xe2\x82", b"\xed\xa0\x80"].map(Vec::from));
    names.extend(
        "é\u{85}\u{a0}\u{2028}\u{feff}\u{fffd}\u{1f600}\u{10ffff}"
            .chars()
            .map(|character| character.to_string().into_bytes()),
    );
    for name in &names {
        fs::write(fixture.path(OsStr::from_bytes(name)), name).unwrap();
    }
    let (captured, _) = fixture.capture();
    // restic unescapes our names to create the files, and escapes them itself to back them up.
    fixture.restic(&["restore", "latest", "--target", "."]);
    fixture.restic(&["backup", "--force", SNAPSHOT_ROOT]);
    let snapshots = fixture.storage.list(FileType::Snapshot).unwrap();
    let (snapshot, _) = snapshots.iter().find(|(id, _)| *id != captured.id).unwrap();
    let entries = fixture.entries(snapshot);
    assert_eq!(entries.len(), names.len() + 1);
    for name in &names {
        assert_eq!(entries[Path::new(OsStr::from_bytes(name))].content, *name);
    }
}

#[test]
fn sparse_files_are_the_same_whether_staged_or_pre_copied() {
    for settle_time in [SETTLE_TIME, Duration::from_secs(3600)] {
        let fixture = Fixture::new();
        for (name, length) in [("a", 9 * MIB as u64 + 1), ("b", 6 * MIB as u64)] {
            let file = File::create(fixture.path(name)).unwrap();
            file.write_all_at(b"island", 3 * MIB as u64 - 2).unwrap();
            file.set_len(length).unwrap();
        }
        File::create(fixture.path("c"))
            .unwrap()
            .set_len(2 * MIB as u64 + 7)
            .unwrap();
        settle();
        let mut request = fixture.request();
        request.limits = CaptureLimits {
            settle_time,
            max_staging_bytes: MIB as u64,
            ..request.limits
        };
        let result = Hooks::default().capture(&request).unwrap();
        assert_eq!(result.consistency, Consistency::Crash);
        let files = fixture.files(&result.snapshots[0]);
        assert!(
            ["a", "b", "c"]
                .iter()
                .all(|name| files[*name] == fs::read(fixture.path(name)).unwrap())
        );
    }
}

#[test]
fn nesting_is_limited() {
    crate::with_depth_resources(|| {
        let fixture = Fixture::new();
        let deepest = "d/".repeat(crate::MAX_DEPTH - 1);
        fixture.write(&format!("{deepest}file"), "deep");
        assert_eq!(fixture.capture().0.files, 1);
        assert_eq!(fixture.capture().1, 0, "the file cache was not loaded");
        fs::create_dir(fixture.path(format!("{deepest}d"))).unwrap();
        assert!(matches!(
            Hooks::default().capture(&fixture.request()),
            Err(Error::TooDeep(path)) if path.ends_with(&deepest)
        ));
    })
    .unwrap();
}

#[test]
fn data_size_leaves_out_holes_and_further_links() {
    let fixture = Fixture::new();
    fixture.write("file", "12345");
    fs::hard_link(fixture.path("file"), fixture.path("link")).unwrap();
    File::create(fixture.path("hole"))
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    let (snapshot, _) = fixture.capture();
    assert_eq!((snapshot.bytes, snapshot.data_bytes), ((1 << 30) + 10, 5));
}

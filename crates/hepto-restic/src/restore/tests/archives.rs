//! Exports, as GNU tar reads them.

use std::io;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicIsize, Ordering};

use serde_json::json;

use super::*;
use crate::store::tests::{Forger, Listing};
use crate::{Directory, Id, SnapshotPath, Storage};

fn export(fixture: &Fixture, storage: &dyn Storage, snapshot: Id, path: &str) -> (Vec<u8>, bool) {
    let source = SnapshotPath {
        storage,
        password: &fixture.password,
        snapshot,
        path: path.as_ref(),
    };
    let mut archive = Vec::new();
    let is_complete = source.export(&mut archive, &mut drop).is_ok();
    (archive, is_complete)
}

fn extract(archive: &[u8]) -> (tempfile::TempDir, Output) {
    let directory = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, archive).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--xattrs-include=*", "-xpf"])
        .arg(file.path());
    let output = tar.current_dir(&directory).output().unwrap();
    (directory, output)
}

fn round_trip(fixture: &Fixture, snapshot: Id, path: &str) -> tempfile::TempDir {
    let (archive, is_complete) = export(fixture, &fixture.files(), snapshot, path);
    let (directory, output) = extract(&archive);
    assert!(is_complete && output.status.success(), "{output:?}");
    directory
}

fn below_root(directory: &Path) -> Listing {
    listing(directory).into_iter().skip(1).collect()
}

#[test]
fn tar_recreates_names_links_and_attributes() {
    let fixture = on_disk();
    let path = |name: &str| fixture.data.join(name);
    let slash_at_limit = "d".repeat(99) + "/file";
    let long = "l".repeat(200);
    for name in [
        &b"caf\xe9"[..],
        &[0xff; 200],
        b"new\nline=",
        slash_at_limit.as_bytes(),
        long.as_bytes(),
    ] {
        fixture.write(OsStr::from_bytes(name), name);
    }
    // The length of a record gains a digit in this range.
    for length in 80..105 {
        fixture.write("é".to_owned() + &"n".repeat(length), "");
    }
    fixture.write("a/large", noise(1, 600_001));
    symlink(&long, path("a/link")).unwrap();
    mknod(&path("fifo"), FileType::Fifo, 0);
    fs::create_dir(path("z")).unwrap();
    fs::hard_link(path(&long), path("z/hard")).unwrap();
    set_mode(&path("a/large"), 0o6750);
    set_mode(&path(""), 0o777);
    set_xattr(&path("a/large"), "user.a=%3D", &[0, 255, 10]);
    set_xattr(&path(&long), "system.posix_acl_access", &acl());
    for (name, seconds) in [("a/large", -86_400), ("fifo", -1), ("a", 9_000_000_000)] {
        set_mtime(&path(name), seconds, 123_456_789);
    }
    let (snapshot, _) = fixture.back_up(START);
    let whole = round_trip(&fixture, snapshot, "");
    assert_eq!(below_root(whole.path()), below_root(&fixture.data));
    assert_ne!(fs::metadata(&whole).unwrap().mode() & 0o777, 0o777);
    // The other name of the hard link is outside this path.
    let part = round_trip(&fixture, snapshot, "z");
    assert_eq!(listing(&part.path().join("z")), listing(&path("z")));
    assert_eq!(below_root(part.path()).len(), 2);
}

#[test]
fn holes_take_no_space_in_the_archive() {
    let fixture = on_disk();
    for (name, offsets) in [
        ("hole", &[][..]),
        ("middle", &[2 << 20]),
        ("ends", &[0, 4 << 20]),
    ] {
        let file = File::create(fixture.data.join(name.repeat(20))).unwrap();
        file.set_len(4 << 20).unwrap();
        for offset in offsets {
            file.write_all_at(b"data", *offset).unwrap();
        }
    }
    let (snapshot, _) = fixture.back_up(START);
    assert!(export(&fixture, &fixture.files(), snapshot, "").0.len() < 1 << 20);
    assert_eq!(
        below_root(round_trip(&fixture, snapshot, "").path()),
        below_root(&fixture.data)
    );
}

#[test]
fn sockets_and_devices_are_left_out() {
    let fixture = Fixture::new();
    let nodes = json!([{ "name": "disk", "type": "dev", "device": 2048 }, { "name": "file", "type": "file" }]);
    let snapshot = Forger::new(&fixture).snapshot(nodes);
    let snapshot = fixture.commit(snapshot, START).unwrap().snapshot;
    let names = below_root(round_trip(&fixture, snapshot, "").path()).into_keys();
    assert_eq!(names.collect::<Vec<_>>(), [Path::new("file")]);
}

/// Corrupts every range after this many.
struct Failing(Directory, AtomicIsize);

impl Storage for Failing {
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
        let mut data = self.0.read_range(kind, id, offset, length)?;
        data[0] ^= u8::from(self.1.fetch_sub(1, Ordering::Relaxed) <= 0);
        Ok(data)
    }

    fn create(&self, _: crate::FileType, _: &Id, _: &[u8]) -> io::Result<()> {
        unreachable!("an export only reads")
    }
}

#[test]
fn tar_rejects_the_output_of_every_failed_export() {
    let fixture = Fixture::new();
    for number in 0..40 {
        fixture.write(
            format!("file{number}"),
            noise(number, 512 * number as usize),
        );
    }
    fixture.write("large", noise(99, 600_000));
    let (snapshot, _) = fixture.back_up(START);
    let attempts = (0..).map(|reads| {
        export(
            &fixture,
            &Failing(fixture.files(), reads.into()),
            snapshot,
            "",
        )
    });
    let failed = attempts.take_while(|(_, is_complete)| !is_complete);
    let partial: Vec<_> = failed.filter(|(archive, _)| !archive.is_empty()).collect();
    assert!(partial.len() > 5);
    for (archive, _) in partial {
        assert!(
            !extract(&archive).1.status.success(),
            "{} bytes",
            archive.len()
        );
    }
}

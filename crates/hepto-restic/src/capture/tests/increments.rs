//! What a later capture reads and uploads.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;

use super::*;

#[test]
fn unchanged_volume_costs_only_a_snapshot_file() {
    let fixture = Fixture::new();
    fixture.write("dir/file", noise(1, 5 * MIB));
    assert_eq!(fixture.capture().1, 5 * MIB as u64);
    let (snapshot, read_bytes) = fixture.capture();
    assert_eq!(
        (
            read_bytes,
            fixture.storage.index_reads.load(Ordering::Relaxed)
        ),
        (0, 0)
    );
    assert!(snapshot.uploaded_bytes < 1000, "{snapshot:?}");

    fs::remove_dir_all(&fixture.source.cache).unwrap();
    let (snapshot, read_bytes) = fixture.capture();
    assert_eq!(read_bytes, 5 * MIB as u64);
    assert!(snapshot.uploaded_bytes < 1000, "{snapshot:?}");
}

#[test]
fn overwritten_page_costs_one_small_chunk_even_with_the_mtime_reset() {
    let fixture = Fixture::new();
    fixture.write("database", noise(1, 2 * MIB));
    fixture.capture();
    let file = File::options()
        .write(true)
        .open(fixture.path("database"))
        .unwrap();
    let mtime = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&noise(2, 4096), MIB as u64).unwrap();
    file.set_modified(mtime).unwrap();
    let (snapshot, _) = fixture.capture();
    assert!(snapshot.uploaded_bytes < 32 << 10, "{snapshot:?}");
    assert!(fixture.files(&snapshot)["database"] == fs::read(fixture.path("database")).unwrap());
}

#[test]
fn appended_file_keeps_its_chunks_when_its_size_becomes_aligned() {
    let fixture = Fixture::new();
    fixture.write("log", noise(1, 4 * MIB + 1));
    fixture.capture();
    File::options()
        .append(true)
        .open(fixture.path("log"))
        .unwrap()
        .write_all(&[0; 511])
        .unwrap();
    let (snapshot, _) = fixture.capture();
    assert!(snapshot.uploaded_bytes < 8 << 10, "{snapshot:?}");
}

#[test]
fn deleted_renamed_and_retyped_entries_are_followed() {
    let fixture = Fixture::new();
    for name in ["a", "b/inner", "c", "d"] {
        fixture.write(name, name);
    }
    let (first, _) = fixture.capture();
    fs::remove_file(fixture.path("a")).unwrap();
    fixture.write("a/inner", "new");
    fs::remove_dir_all(fixture.path("b")).unwrap();
    fs::rename(fixture.path("c"), fixture.path("b")).unwrap();
    let (second, _) = fixture.capture();
    assert_eq!(
        fixture.files(&second),
        [("a/inner", "new"), ("b", "c"), ("d", "d")]
            .map(|(name, text)| (name.into(), text.into()))
            .into()
    );
    assert_eq!(fixture.files(&first).len(), 4);
}

#[test]
fn chunks_that_the_repository_lost_are_uploaded_again() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    fixture.capture();
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        for (id, _) in fixture.storage.list(kind).unwrap() {
            fixture.storage.directory.remove(kind, &id).unwrap();
        }
    }
    let (snapshot, _) = fixture.capture();
    assert!(fixture.files(&snapshot)["file"] == noise(1, MIB));
    assert_eq!(
        fs::read_dir(fixture.source.cache.join("index"))
            .unwrap()
            .count(),
        // The version, and the summaries of this capture and the last.
        3
    );
}

#[test]
fn damaged_or_unwritable_cache_does_not_matter() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    fixture.capture();
    let cache = &fixture.source.cache;
    for path in fs::read_dir(cache.join("index"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .chain([cache.join("files")])
    {
        fs::write(path, "garbage").unwrap();
    }
    assert!(fixture.capture().0.uploaded_bytes < 1000);
    fs::remove_dir_all(cache).unwrap();
    fs::write(cache, "not a directory").unwrap();
    let (snapshot, _) = fixture.capture();
    assert!(fixture.files(&snapshot)["file"] == noise(1, MIB));
}

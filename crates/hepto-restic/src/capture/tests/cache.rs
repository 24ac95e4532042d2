//! The file cache on disk.

use std::os::unix::fs::MetadataExt;

use super::watched::Watched;
use super::*;
use crate::capture::entry::Content;
use crate::capture::file_cache::FileCache;

fn listings(fixture: &Fixture) -> (PathBuf, u64) {
    let paths = ["listings.0", "listings.1"].map(|name| fixture.source.cache.join(name));
    assert_ne!(paths[0].exists(), paths[1].exists());
    let path = paths.into_iter().find(|path| path.exists()).unwrap();
    let length = fs::metadata(&path).unwrap().len();
    (path, length)
}

#[test]
fn small_change_appends_little_and_garbage_is_compacted() {
    let names: Vec<_> = (0..400)
        .map(|number| format!("{}/{number}", number % 20))
        .collect();
    let watched = Watched::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let (path, first) = listings(&watched.fixture);
    watched.capture();
    assert_eq!(listings(&watched.fixture).1, first);
    watched.write("0/0", "new");
    watched.capture();
    assert!((first + 1..first + first / 4).contains(&listings(&watched.fixture).1));

    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(MIB as u64).unwrap();
    watched.capture();
    assert!(listings(&watched.fixture).1 <= first);
    watched.write("1/1", "new");
    watched.assert_exact();
    assert_eq!(watched.fixture.capture().1, 0);
}

#[test]
fn failed_save_frees_its_space_and_forgets_no_change() {
    let watched = Watched::new(&["a/file", "b/file"]);
    let before = listings(&watched.fixture);
    fs::create_dir(watched.fixture.source.cache.join("files.tmp")).unwrap();
    for name in ["a/file", "b/file"] {
        watched.write(name, "new");
        watched.assert_exact();
        assert_eq!(listings(&watched.fixture), before);
    }
}

#[test]
fn damage_never_yields_different_entries() {
    let watched = Watched::new(&["a/file"]);
    let directory = &watched.fixture.source.cache;
    let read = || {
        let mut cache = FileCache::open(directory);
        let mut entries = Vec::new();
        let walked = cache.walk(directory, |_| true, &mut |listed, _| {
            entries.extend(listed.children.clone());
            Ok(())
        });
        (walked.is_ok() && cache.root.content != Content::None).then_some((cache.root, entries))
    };
    let expected = read().unwrap();
    let paths = [directory.join("files"), listings(&watched.fixture).0];
    let good = paths.each_ref().map(|path| fs::read(path).unwrap());
    for file in 0..2 {
        for position in (0..good[file].len()).step_by(3) {
            let mut damaged = good.clone();
            damaged[file][position] ^= 0x04;
            for (path, data) in paths.iter().zip(damaged) {
                fs::remove_file(path).unwrap();
                fs::write(path, data).unwrap();
            }
            assert!(read().is_none_or(|actual| actual == expected), "{position}");
        }
    }
}

#[test]
fn damaged_listings_are_replaced() {
    let watched = Watched::new(&["a/b/file", "c/file"]);
    let root = FileCache::open(&watched.fixture.source.cache).root;
    let [offset, ..] = root.directory().unwrap().record.unwrap();
    let (path, _) = listings(&watched.fixture);
    let mut data = fs::read(&path).unwrap();
    data[offset as usize] ^= 1;
    for (round, damaged) in [data, Vec::new()].into_iter().enumerate() {
        fs::write(&path, damaged).unwrap();
        watched.write("a/b/file", round.to_string());
        watched.assert_exact();
    }
}

#[test]
fn empty_or_zeroed_cache_files_are_rebuilt() {
    for name in ["files", "listings.0", "index"] {
        for damage in ["empty", "zeroed", "half"] {
            let watched = Watched::new(&["a/b/file", "c/file"]);
            let path = watched.fixture.source.cache.join(name);
            let paths = match fs::read_dir(&path) {
                Ok(entries) => entries.map(|entry| entry.unwrap().path()).collect(),
                Err(_) => vec![path],
            };
            for path in paths {
                let mut data = fs::read(&path).unwrap();
                let half = data.len() / 2;
                match damage {
                    "empty" => data.clear(),
                    "zeroed" => data.fill(0),
                    _ => data[half..].fill(0),
                }
                fs::write(path, data).unwrap();
            }
            watched.write("a/b/file", "new");
            watched.assert_exact();
            watched.fixture.capture();
            assert_eq!(watched.fixture.capture().1, 0, "{name}, {damage}");
        }
    }
}

/// A trusted entry without extended attributes, followed by `tail`.
fn version_1_entry(path: &Path, name: &str, tail: &[u64]) -> Vec<u8> {
    let stat = fs::metadata(path).unwrap();
    let times = [
        stat.mtime(),
        stat.mtime_nsec(),
        stat.ctime(),
        stat.ctime_nsec(),
    ];
    let mut numbers = vec![stat.ino(), stat.size()];
    numbers.extend(times.map(i64::cast_unsigned));
    numbers.extend([stat.mode(), stat.uid(), stat.gid()].map(u64::from));
    numbers.extend([stat.nlink(), 1, 0].iter().chain(tail));
    let mut data = [&(name.len() as u64).to_le_bytes(), name.as_bytes()].concat();
    data.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
    data
}

#[test]
fn version_1_spares_reading_and_keeps_chunk_sizes() {
    let fixture = Fixture::new();
    let mut content = noise(1, MIB + 1);
    fixture.write("dir/log", &content);
    fixture.capture();
    let mut old = b"hepto file cache 1\n".to_vec();
    old.extend(version_1_entry(&fixture.path(""), SNAPSHOT_ROOT, &[1]));
    old.extend(version_1_entry(&fixture.path("dir"), "dir", &[1]));
    old.extend(version_1_entry(
        &fixture.path("dir/log"),
        "log",
        &[256 << 10, 5],
    ));
    old.extend(content.chunks(256 << 10).flat_map(Sha256::digest));
    assert!(is_file_cache(&old));
    fs::remove_file(listings(&fixture).0).unwrap();
    let compressed = zstd::encode_all(old.as_slice(), 1).unwrap();
    fs::write(fixture.source.cache.join("files"), compressed).unwrap();
    let (snapshot, read_bytes) = fixture.capture();
    assert_eq!((read_bytes, snapshot.data_bytes), (0, MIB as u64 + 1));
    content.extend([0; 511]);
    fixture.write("dir/log", &content);
    let (snapshot, _) = fixture.capture();
    assert!(snapshot.uploaded_bytes < 8 << 10, "{snapshot:?}");
}

//! The file cache and the index cache of earlier releases (`tests/released`) are read completely.
//! A cache that cannot be read is ignored, so no other test would notice.

use hepto_tests::{releases_with, unpack};

use super::*;
use crate::capture::entry::{Content, Entry, Time};
use crate::capture::file_cache::{FileCache, has_all_blobs};
use crate::capture::index::{Index, key};
use crate::capture::index_cache::IndexCache;

const ARCHIVE: &str = "volumes/cache.tar.gz";

fn caches() -> impl Iterator<Item = TempDir> {
    releases_with(ARCHIVE).into_iter().map(|release| {
        let directory = tempfile::tempdir().unwrap();
        unpack(&release.join(ARCHIVE), directory.path());
        directory
    })
}

/// Returns all entries by path. Bytes that are not printable are escaped.
fn entries(cache: &mut FileCache) -> BTreeMap<String, Entry> {
    let mut entries = BTreeMap::new();
    let walked = cache.walk(Path::new(""), |_| true, &mut |listed, path| {
        for child in &listed.children {
            let path = path.join(child.file_name());
            let escaped = path.as_os_str().as_encoded_bytes().escape_ascii();
            entries.insert(escaped.to_string(), child.clone());
        }
        Ok(())
    });
    walked.unwrap();
    entries
}

fn digest(content: &str) -> [u8; 32] {
    Sha256::digest(content).into()
}

#[test]
fn file_cache_has_every_entry() {
    for directory in caches() {
        let mut cache = FileCache::open(directory.path());
        let entries = entries(&mut cache);
        let describe = |(path, entry): (&String, &Entry)| {
            let stat = entry.stat;
            format!("{path} {:o} {}:{}", stat.mode, stat.uid, stat.gid)
        };
        assert_eq!(
            entries.iter().map(describe).collect::<Vec<_>>(),
            [
                "files 40755 0:0",
                "files/absolute 120777 42:0",
                r"files/caf\xe9 \n* 100644 0:0",
                "files/dangling 120777 0:0",
                "files/empty 40755 0:0",
                "files/fifo 10644 0:0",
                "files/link 104750 1234:5678",
                "files/post 104750 1234:5678",
                "files/sparse 100644 0:0",
                "note 100644 0:0",
            ]
        );
        assert_eq!(cache.root.totals().files, 8);
        assert_eq!(cache.root.totals().bytes, 67_108_891);
        assert_eq!(
            entries["files/absolute"].content,
            Content::Symlink(b"/etc/passwd".into())
        );
        assert!(entries["files/sparse"].stat.is_sparse());

        let post = &entries["files/post"];
        assert!(post.is_current());
        assert_eq!(post.stat.size, 6);
        assert_eq!(post.stat.links, 2);
        assert_eq!(post.stat.mtime, Time(981_173_106, 789_000_000));
        assert_eq!(post.xattrs[0].name, b"user.comment");
        assert_eq!(post.xattrs[0].value, b"kept");
        let Content::File(data) = &post.content else {
            panic!("{post:?} is not a file");
        };
        assert_eq!(*data.chunks, [digest("first\n")]);

        // These spare the next capture a full scan.
        assert!(cache.cursor.is_some());
        assert!(!cache.parents.records.is_empty());
    }
}

#[test]
fn index_cache_has_every_blob_of_the_file_cache() {
    for directory in caches() {
        let cache = IndexCache::at(directory.path());
        let (version, files) = cache.version().unwrap();
        assert!(files.iter().all(|file| cache.summary(file).is_some()));

        let index = Index::last_known(directory.path());
        let contains = |kind, id: &[u8; 32]| index.contains(key(kind, id));
        assert!(has_all_blobs(directory.path(), version, &contains));
        for content in ["first\n", "regular", "safety", "diverged"] {
            assert!(contains(BlobKind::Data, &digest(content)), "{content}");
        }
        assert!(!contains(BlobKind::Tree, &digest("first\n")));
        assert_eq!(index.data_bytes, 8_388_835);
    }
}

//! Saves what a repository's index files list, so that each is downloaded and parsed only once.
//!
//! A file consists of 128-bit words: the magic number, the content, and the content's sum. One that is missing, damaged or of another
//! version only costs time, so none is synced.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::request::Source;
use crate::id::Id;

const MAGIC: [u8; 16] = *b"hepto index 1\n\0\0";
const VERSION_FILE: &str = "version";

/// The blobs of one index file.
pub(super) struct Summary {
    pub keys: Vec<u128>,
    pub data_bytes: u64,
}

#[derive(Default)]
pub(super) struct IndexCache(PathBuf);

impl IndexCache {
    pub fn at(cache: &Path) -> Self {
        Self(cache.join("index"))
    }

    pub fn create(cache: &Path) -> Self {
        let Self(path) = Self::at(cache);
        if let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(&path) {
            tracing::info!(%error, path = %path.display(), "cannot create the backup cache");
        }
        Self(path)
    }

    pub fn summary(&self, file: &Id) -> Option<Summary> {
        let data = fs::read(self.0.join(file.to_hex())).ok()?;
        let mut keys: Vec<_> = words(decode(&data)?).collect();
        let data_bytes = keys.pop()? as u64;
        Some(Summary { keys, data_bytes })
    }

    pub fn save_summary(&self, file: &Id, summary: &Summary) {
        let words = (summary.keys.iter().copied()).chain([summary.data_bytes.into()]);
        let content: Vec<_> = words.map(u128::to_le_bytes).collect();
        self.save(&file.to_hex(), content.as_flattened());
    }

    /// Returns the version of the file cache after the last successful capture, and the index files at that time.
    pub fn version(&self) -> Option<(Id, Vec<Id>)> {
        let data = fs::read(self.0.join(VERSION_FILE)).ok()?;
        let mut ids = decode(&data)?.as_chunks().0.iter().copied().map(Id::new);
        Some((ids.next()?, ids.collect()))
    }

    pub fn save_version(&self, version: Id, files: &[Id]) {
        let ids = [&version].into_iter().chain(files).map(|id| *id.as_bytes());
        self.save(VERSION_FILE, ids.collect::<Vec<_>>().as_flattened());
    }

    /// Deletes the summaries of all other index files.
    pub fn retain(&self, files: &[Id]) {
        let names: BTreeSet<String> = files.iter().map(|id| id.to_hex()).collect();
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if name != VERSION_FILE && !names.contains(&*name.to_string_lossy()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    fn save(&self, name: &str, content: &[u8]) {
        let data = [&MAGIC, content, &checksum(content)].concat();
        if let Err(error) = fs::write(self.0.join(name), data) {
            tracing::debug!(%error, "cannot write to the index cache");
        }
    }
}

impl Source {
    /// Makes the next capture check that the repository has every blob of the file cache. Call it if a snapshot was rejected.
    pub fn request_full_check(&self) {
        let _ = fs::remove_file(IndexCache::at(&self.cache).0.join(VERSION_FILE));
    }
}

/// Returns whether `data` is a file of the index cache. It is public for the fuzz targets.
pub fn is_index_cache(data: &[u8]) -> bool {
    decode(data).is_some()
}

fn decode(data: &[u8]) -> Option<&[u8]> {
    let (content, sum) = data.strip_prefix(&MAGIC)?.split_last_chunk()?;
    (checksum(content) == *sum).then_some(content)
}

fn words(content: &[u8]) -> impl Iterator<Item = u128> {
    let (words, _) = content.as_chunks();
    words.iter().copied().map(u128::from_le_bytes)
}

/// The words are digests, so a sum detects damage as well as a hash would.
fn checksum(content: &[u8]) -> [u8; 16] {
    let start = !(content.len() as u128);
    words(content).fold(start, u128::wrapping_add).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_modified_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let cache = IndexCache::create(directory.path());
        let version = Id::random();
        let files = vec![Id::random(), Id::random()];
        cache.save_version(version, &files);
        assert_eq!(cache.version(), Some((version, files)));
        let good = fs::read(cache.0.join(VERSION_FILE)).unwrap();
        for position in 0..good.len() {
            let mut damaged = good.clone();
            damaged[position] ^= 4;
            assert!(!is_index_cache(&damaged) && !is_index_cache(&good[..position]));
        }
    }
}

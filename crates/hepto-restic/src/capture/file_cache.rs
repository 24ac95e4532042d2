//! Saves a volume's entries between captures, so that unchanged files are not read again.
//!
//! `files` is one zstd frame with a checksum, and is replaced atomically. It holds the root entry and the watch's cursor, and refers to the
//! records in `listings.0` or `listings.1`. It is only a cache: what is missing, damaged or of an unknown version is read again.

mod compat;

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;

use super::codec::{read_array, read_entry, read_list, read_numbers, write_entry, write_numbers};
use super::entry::{BlobId, Content, Directory, Entry};
use super::excluded::Excluded;
use super::parents::Parents;
use super::records::Records;
use crate::error::Result;
use crate::format::BlobKind;
use crate::id::Id;
use crate::watch::Cursor;

const MAGIC: &[u8] = b"hepto file cache 3\n";
/// Far more than the patterns and the listed caches take.
const MAX_EXCLUDED_BYTES: u64 = 1 << 20;
/// The records are compacted once their file has doubled in size and grown by this much more.
const MIN_GARBAGE_BYTES: u64 = 256 << 10;

/// All entries of a volume.
#[derive(Default)]
pub(super) struct FileCache {
    pub root: Entry,
    pub records: Records,
    /// It is complete only while there is a cursor.
    pub parents: Parents,
    /// Each current entry matches its file, unless the watch reports it after this.
    pub cursor: Option<Cursor>,
    /// The end of the last full scan.
    pub scanned_at: Timestamp,
    /// Identifies the capture that saved the cache.
    pub version: [u8; 32],
    pub excluded: Excluded,
    /// Which of the two files holds the records.
    slot: u64,
    /// That file's size after the last compaction.
    compacted_bytes: u64,
}

impl FileCache {
    pub fn open(directory: &Path) -> Self {
        let mut cache = Self::load(directory).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::info!(%error, path = %directory.display(), "ignoring the file cache");
            }
            Self {
                records: Records::create(&records_path(directory, 0)),
                ..Self::default()
            }
        });
        if cache.parents.load(&mut cache.records).is_err() {
            cache.cursor = None;
        }
        cache
    }

    fn load(directory: &Path) -> io::Result<Self> {
        let mut input = BufReader::new(zstd::Decoder::new(File::open(directory.join("files"))?)?);
        let open = |slot| Records::open(&records_path(directory, slot));
        Self::decode(&mut input, &open)
    }

    fn decode(input: &mut impl Read, open: &dyn Fn(u64) -> Records) -> io::Result<Self> {
        let mut cache = Self::default();
        let magic = read_array::<{ MAGIC.len() }>(input)?;
        if magic == MAGIC {
            let [length] = read_numbers(input)?;
            let json = input.by_ref().take(length.min(MAX_EXCLUDED_BYTES));
            cache.excluded = serde_json::from_slice(io::read_to_string(json)?.as_bytes())?;
        }
        match magic.as_slice() {
            MAGIC | compat::MAGIC_2 => {
                cache.version = read_array(input)?;
                [cache.scanned_at.0, cache.slot, cache.compacted_bytes] = read_numbers(input)?;
                let [has_cursor, count] = read_numbers(input)?;
                cache.cursor = (has_cursor == 1).then_some(Cursor(read_numbers(input)?));
                cache.parents.records = read_list(count, || read_numbers(input))?;
                cache.root = read_entry(input)?;
                cache.records = open(cache.slot);
            }
            compat::MAGIC_1 => {
                cache.records = open(0);
                cache.root = compat::convert(input, &mut cache.records, 0)?;
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        }
        // zstd verifies the checksum at the end of the frame.
        if input.read(&mut [0])? != 0 {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(cache)
    }

    /// See [`Records::walk`].
    pub fn walk(
        &mut self,
        path: &Path,
        select: fn(&Directory) -> bool,
        visit: &mut dyn FnMut(&mut Directory, &Path) -> Result<()>,
    ) -> Result<()> {
        self.records.walk(&mut self.root, path, select, visit)
    }

    /// Writes what changed. After an error or a crash, the previous cache is still valid.
    pub fn save(mut self, directory: &Path) -> io::Result<()> {
        let saved = self.flush(directory).and_then(|()| self.commit(directory));
        saved.inspect_err(|_| drop(self.records.roll_back()))?;
        let mut result = Ok(());
        let mut unused = self.slot ^ 1;
        if self.records.file()?.metadata()?.len() > 2 * self.compacted_bytes + MIN_GARBAGE_BYTES {
            result = self.compact(directory).map(|()| unused ^= 1);
        }
        let _ = fs::remove_file(records_path(directory, unused));
        result
    }

    fn flush(&mut self, directory: &Path) -> io::Result<()> {
        self.records.min_free_bytes = 0;
        let _ = self.walk(directory, |listed| listed.is_loaded, &mut |_, _| Ok(()));
        if self.root.is_loaded() {
            return Err(io::Error::other("its listings could not be written"));
        }
        self.parents.save(&mut self.records)
    }

    fn compact(mut self, directory: &Path) -> io::Result<()> {
        self.slot ^= 1;
        let mut target = Records::create(&records_path(directory, self.slot));
        target.min_free_bytes = 0;
        self.records.copy(&mut self.root, &mut target)?;
        for record in &mut self.parents.records {
            *record = target.append(&self.records.read(*record)?)?;
        }
        self.compacted_bytes = target.file()?.metadata()?.len();
        self.records = target;
        self.commit(directory)
    }

    fn commit(&self, directory: &Path) -> io::Result<()> {
        let excluded = serde_json::to_vec(&self.excluded)?;
        let parents = &self.parents.records;
        let mut plain = MAGIC.to_vec();
        let output = &mut plain;
        write_numbers(output, &[excluded.len() as u64]);
        output.extend_from_slice(&excluded);
        output.extend_from_slice(&self.version);
        write_numbers(
            output,
            &[self.scanned_at.0, self.slot, self.compacted_bytes],
        );
        let has_cursor = self.cursor.is_some().into();
        write_numbers(output, &[has_cursor, parents.len() as u64]);
        write_numbers(output, &self.cursor.map_or([0; 4], |cursor| cursor.0));
        write_numbers(output, parents.as_flattened());
        write_entry(output, &self.root);
        // Losing the root's record to a power failure would mean reading the whole volume again.
        self.records.file()?.sync_data()?;
        let temporary = directory.join("files.tmp");
        let _ = fs::remove_file(&temporary);
        let mut encoder = zstd::Encoder::new(File::create(&temporary)?, 1)?;
        encoder.include_checksum(true)?;
        encoder.write_all(&plain)?;
        encoder.finish()?.sync_data()?;
        fs::rename(&temporary, directory.join("files"))
    }
}

fn records_path(directory: &Path, slot: u64) -> PathBuf {
    directory.join(format!("listings.{}", slot & 1))
}

/// Returns whether the cache in `directory` has this version, and `contains` accepts every blob that it lists.
pub(super) fn has_all_blobs(
    directory: &Path,
    version: Id,
    contains: &dyn Fn(BlobKind, &BlobId) -> bool,
) -> bool {
    let Ok(mut cache) = FileCache::load(directory) else {
        return false;
    };
    let mut has_all = Id::new(cache.version) == version;
    let walked = cache.walk(directory, |_| true, &mut |listed, _| {
        has_all &= listed.tree.is_some_and(|id| contains(BlobKind::Tree, &id));
        for child in &listed.children {
            if let Content::File(data) = &child.content {
                has_all &= data.chunks.iter().all(|id| contains(BlobKind::Data, id));
            }
        }
        Ok(())
    });
    walked.is_ok() && has_all
}

/// Returns whether the decompressed `data` is a file cache. It is public for the fuzz targets.
pub fn is_file_cache(mut data: &[u8]) -> bool {
    FileCache::decode(&mut data, &|_| Records::default()).is_ok()
}

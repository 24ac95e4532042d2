//! Looks for damage in the data that a restore would download.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;

use super::download::{self, Chunk, Destination};
use super::error::{Result, failed, needed_by};
use super::extent::Extent;
use crate::error::Error;
use crate::format::Reader;
use crate::id::{FileType, Id};

/// This much is downloaded and verified: about 7 s at 20 Mbit/s.
const MAX_SAMPLE_BYTES: u64 = 16 << 20;
const MAX_SAMPLE_CHUNKS: usize = 1024;

/// Checks that every needed pack exists, and reads the first of the needed chunks.
pub(super) struct Probe {
    pack_sizes: HashMap<Id, u32>,
    sample: Vec<Chunk>,
    sample_bytes: u64,
}

impl Probe {
    pub(super) fn new(reader: &Reader<'_>) -> Result<Self> {
        let packs = reader
            .storage
            .list(FileType::Pack)
            .map_err(Error::storage("list", FileType::Pack))?;
        Ok(Self {
            pack_sizes: packs.into_iter().collect(),
            sample: Vec::new(),
            sample_bytes: 0,
        })
    }

    /// Adds a file to restore. The parts that `existing` has are not needed.
    pub(super) fn add(
        &mut self,
        reader: &Reader<'_>,
        path: &Path,
        extents: &[Extent],
        existing: Option<&File>,
    ) -> Result<()> {
        let mut buffer = Vec::new();
        for extent in extents {
            let Some((id, location)) = extent.blob else {
                continue;
            };
            let pack = reader.packs[location.pack as usize].id;
            let is_lost = self
                .pack_sizes
                .get(&pack)
                .is_none_or(|size| *size < location.end());
            let is_sampled =
                self.sample_bytes < MAX_SAMPLE_BYTES && self.sample.len() < MAX_SAMPLE_CHUNKS;
            if !is_lost && !is_sampled {
                continue;
            }
            self.sample_bytes += extent.data_bytes();
            if let Some(file) = existing
                && extent
                    .is_in(file, &mut buffer)
                    .map_err(failed("read", path))?
            {
                continue;
            }
            if is_lost {
                return Err(needed_by(path)(Error::Damaged(format!(
                    "pack {pack} is missing or truncated"
                ))));
            }
            let destination = Destination::Discard(path.to_owned());
            self.sample.push(Chunk {
                destination,
                offset: extent.range.start,
                id,
                pack,
                location,
            });
        }
        Ok(())
    }

    pub(super) fn verify(mut self, reader: &Reader<'_>) -> Result<()> {
        download::run(
            reader.storage,
            reader.cipher,
            &mut self.sample,
            &mut |_, _| (),
        )
    }
}

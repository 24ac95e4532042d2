//! Holds the blobs of one volume that any repository of a round lacks, until each has received them.
//!
//! A record is a blob's key, its plain and compressed lengths, and a zstd frame.
//! Only the workers of one round read the file, so it has no version.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

use zstd::bulk::{Compressor, Decompressor};

use super::codec::read_array;
use super::index::Index;
use super::leader::Leader;
use crate::format::MAX_TREE_BYTES;
use crate::id::Id;

pub(super) const HEADER_BYTES: usize = 24;
const ZSTD_LEVEL: i32 = 1;
/// What a blob or a file costs besides its content. It bounds their number, and thus memory and seeks.
const OVERHEAD_BYTES: u64 = 16 << 10;

/// Another repository of the round.
struct Peer {
    cache: PathBuf,
    index: Index,
    /// How much the leader may still read only for this repository. `None` once it has proved too far behind.
    allowance: Cell<Option<u64>>,
}

pub(super) struct Spool {
    pub leader: Rc<Leader>,
    pub records: Records,
    compressor: Compressor<'static>,
    keys: BTreeSet<u128>,
    peers: Vec<Peer>,
}

impl Spool {
    pub fn create(leader: Rc<Leader>, path: PathBuf, peers: &[PathBuf]) -> io::Result<Self> {
        let file = File::create_new(&path)?;
        let peers = peers.iter().map(|cache| Peer {
            cache: cache.clone(),
            index: Index::last_known(cache),
            allowance: Cell::new(Some(leader.free_bytes() / 2)),
        });
        Ok(Self {
            records: Records::new(file, path, 0),
            compressor: Compressor::new(ZSTD_LEVEL)?,
            keys: BTreeSet::new(),
            peers: peers.collect(),
            leader,
        })
    }

    fn peers(&self) -> impl Iterator<Item = &Peer> {
        (self.peers.iter()).filter(|peer| peer.allowance.get().is_some())
    }

    /// See [`Part::followers`](super::manifest::Part::followers).
    pub fn followers(&self) -> Vec<(PathBuf, Option<Id>)> {
        self.peers()
            .map(|peer| (peer.cache.clone(), peer.index.version))
            .collect()
    }

    pub fn peers_have_version(&self, version: Id) -> bool {
        self.peers().all(|peer| peer.index.version == Some(version))
    }

    pub fn peers_have(&self, key: u128) -> bool {
        self.peers().all(|peer| peer.index.contains(key))
    }

    /// Returns whether a file need not be read for the peers. One that lacks too much is left out, so that it cannot delay the others.
    pub fn peers_have_file(&self, bytes: u64, is_in: &dyn Fn(&Index) -> bool) -> bool {
        let cost = bytes.saturating_add(OVERHEAD_BYTES);
        let mut is_needed = false;
        for peer in self.peers().filter(|peer| !is_in(&peer.index)) {
            let left = peer.allowance.get().and_then(|left| left.checked_sub(cost));
            peer.allowance.set(left);
            is_needed |= left.is_some();
        }
        !is_needed
    }

    /// Returns false if the spool or the disk is full.
    pub fn push(&mut self, key: u128, plaintext: &[u8]) -> bool {
        let cost = OVERHEAD_BYTES.max(plaintext.len() as u64);
        !self.keys.insert(key)
            || self.leader.reserve(cost)
                && self
                    .records
                    .append(key, plaintext, &mut self.compressor)
                    .is_ok()
    }
}

/// The file of a spool.
pub(super) struct Records {
    file: File,
    decompressor: Decompressor<'static>,
    pub path: PathBuf,
    /// The end of the last complete record.
    pub end: u64,
}

impl Records {
    fn new(file: File, path: PathBuf, end: u64) -> Self {
        Self {
            file,
            decompressor: Decompressor::default(),
            path,
            end,
        }
    }

    pub fn open(path: PathBuf, end: u64) -> io::Result<Self> {
        File::open(&path).map(|file| Self::new(file, path, end))
    }

    fn append(
        &mut self,
        key: u128,
        plaintext: &[u8],
        compressor: &mut Compressor<'_>,
    ) -> io::Result<()> {
        let frame = compressor.compress(plaintext)?;
        let lengths = [plaintext.len(), frame.len()].map(|length| (length as u32).to_le_bytes());
        let record = [&key.to_le_bytes()[..], lengths.as_flattened(), &frame].concat();
        self.file.write_all_at(&record, self.end)?;
        self.end += record.len() as u64;
        Ok(())
    }

    /// Reads the record at `offset`, advances that to the next one, and returns the key.
    pub fn read(&mut self, offset: &mut u64, plaintext: &mut Vec<u8>) -> io::Result<u128> {
        let mut header = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut header, *offset)?;
        let fields = &mut header.as_slice();
        let key = u128::from_le_bytes(read_array(fields)?);
        let length = u32::from_le_bytes(read_array(fields)?);
        let frame_length = u32::from_le_bytes(read_array(fields)?);
        let start = *offset + HEADER_BYTES as u64;
        *offset = start + u64::from(frame_length);
        if length.max(frame_length) > MAX_TREE_BYTES || *offset > self.end {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut frame = vec![0; frame_length as usize];
        self.file.read_exact_at(&mut frame, start)?;
        plaintext.clear();
        plaintext.reserve(length as usize);
        if self.decompressor.decompress_to_buffer(&frame, plaintext)? != length as usize {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(key)
    }
}

/// Reads the records in the first `end` bytes of a spool. It is public for the fuzz targets.
pub fn read_spool(path: PathBuf, end: u64) -> io::Result<()> {
    let mut records = Records::open(path, end)?;
    let mut offset = 0;
    let mut plaintext = Vec::new();
    while offset < end {
        records.read(&mut offset, &mut plaintext)?;
    }
    Ok(())
}

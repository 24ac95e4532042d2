//! Compares a directory that is in use with a snapshot, and downloads the chunks that it lacks.

use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{OFlags, fstatfs, syncfs};

use super::attributes::mtime;
use super::baseline::tick;
use super::download::{self, Chunk, Destination, Output};
use super::entry::{Entry, file_type};
use super::error::{Result, failed};
use super::extent::{self, Extent, extents};
use super::prefetched::{CHUNKS, INDEX, Record, file_key, record};
use super::space::Disk;
use crate::format::{MAX_TREE_DEPTH, Node, Reader};

/// 96 MB. The restore itself reads the rest.
const MAX_RECORDS: usize = 4_000_000;
const BATCH_CHUNKS: usize = 256;
/// ext4, XFS and btrfs. Their writeback write-protects mapped pages, so the next write changes the ctime.
const TRACKING_FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

struct Prefetcher<'a> {
    reader: Reader<'a>,
    output: Arc<Output>,
    disk: Disk<'a>,
    /// A file whose ctime is before this second cannot change without getting another one.
    settled_before: Option<i64>,
    records: Vec<Record>,
    batch: Vec<Chunk>,
    stored_bytes: u64,
    /// At most this is what the restore adds to the disk.
    missing_bytes: u64,
}

/// Fills `disk`'s directory. `root` is the target, and `chain` leads from it to the path to restore.
pub(super) fn run(
    reader: Reader<'_>,
    root: BorrowedFd<'_>,
    chain: &[Node],
    disk: Disk<'_>,
) -> Result<()> {
    let (start, _) = tick();
    let is_tracked =
        fstatfs(root).is_ok_and(|stat| TRACKING_FILE_SYSTEMS.contains(&(stat.f_type as u32)));
    let path = disk.path.join(CHUNKS);
    let file = File::create(&path).map_err(failed("create", &path))?;
    let mut prefetcher = Prefetcher {
        reader,
        output: Arc::new(Output {
            file,
            path,
            old_size: 0,
        }),
        disk,
        settled_before: (is_tracked && syncfs(root).is_ok()).then_some(start),
        records: Vec::new(),
        batch: Vec::new(),
        stored_bytes: 0,
        missing_bytes: 0,
    };
    prefetcher.directory(Some(root), &chain[0], &chain[1..], 0)?;
    prefetcher.finish()
}

impl Prefetcher<'_> {
    /// An entry that cannot be opened counts as missing, since the application may be replacing it.
    fn directory(
        &mut self,
        directory: Option<BorrowedFd<'_>>,
        node: &Node,
        chain: &[Node],
        depth: usize,
    ) -> Result<()> {
        let (children, rest) = match (chain.split_at_checked(1), node.subtree()) {
            (Some(parts), _) => parts,
            (None, Some(tree)) if depth <= MAX_TREE_DEPTH => (&self.reader.tree(&tree)?[..], chain),
            _ => return Ok(()),
        };
        for child in children {
            let name = &*child.name;
            let path = Path::new(&child.name);
            let entry = directory.map(|directory| Entry {
                directory,
                name,
                path,
            });
            if child.subtree().is_some() {
                let opened = entry.and_then(|entry| entry.open_directory().ok());
                self.directory(opened.as_ref().map(AsFd::as_fd), child, rest, depth + 1)?;
            } else if !child.content().is_empty() && self.records.len() < MAX_RECORDS {
                self.file(entry, child)?;
            }
        }
        Ok(())
    }

    fn file(&mut self, entry: Option<Entry<'_>>, node: &Node) -> Result<()> {
        let existing = entry.and_then(|entry| {
            let stat = entry
                .stat()
                .ok()?
                .filter(|stat| file_type(stat).is_file())?;
            Some((
                File::from(
                    entry
                        .reopen(OFlags::RDONLY | OFlags::NONBLOCK, &stat)
                        .ok()?,
                ),
                stat,
            ))
        });
        let extents = extents(&mut self.reader, node)?;
        let mut buffer = Vec::new();
        let mut is_equal = true;
        for extent in &extents {
            if !existing
                .as_ref()
                .is_some_and(|(file, _)| extent.is_in(file, &mut buffer).unwrap_or(false))
            {
                is_equal = false;
                self.queue(extent)?;
            }
        }
        if is_equal
            && let Some((_, stat)) = existing
            && (stat.st_size as u64, Some(mtime(&stat))) == (extent::size(&extents), node.mtime)
            && Some(stat.st_ctime as _) < self.settled_before
        {
            self.records.push(record(&file_key(&stat, node), 0));
        }
        Ok(())
    }

    /// Returns the bytes that must stay free, and those that are.
    fn space(&self) -> Result<(u64, u64)> {
        Ok((
            self.missing_bytes.saturating_add(self.disk.reserve),
            self.disk.available()?.bytes,
        ))
    }

    fn queue(&mut self, extent: &Extent) -> Result<()> {
        self.missing_bytes += extent.data_bytes();
        let (needed, available) = self.space()?;
        if needed < available
            && self.records.len() < MAX_RECORDS
            && let Some((id, location)) = extent.blob
        {
            let pack = self.reader.packs[location.pack as usize].id;
            let offset = self.stored_bytes;
            let destination = Destination::File(self.output.clone());
            self.batch.push(Chunk {
                destination,
                offset,
                id,
                pack,
                location,
            });
            self.records.push(record(&id, offset));
            self.stored_bytes += extent.data_bytes();
        }
        if self.batch.len() == BATCH_CHUNKS {
            self.download()?;
        }
        Ok(())
    }

    fn download(&mut self) -> Result<()> {
        let batch = &mut std::mem::take(&mut self.batch);
        download::run(
            self.reader.storage,
            self.reader.cipher,
            batch,
            &mut |_, _| (),
        )
    }

    fn finish(mut self) -> Result<()> {
        self.download()?;
        // The chunks must not take the space that the restore needs.
        let (needed, available) = self.space()?;
        let size = self
            .stored_bytes
            .saturating_sub(needed.saturating_sub(available));
        self.records.sort_unstable();
        let resized = self.output.file.set_len(size);
        resized
            .and_then(|()| fs::write(self.disk.path.join(INDEX), self.records.as_flattened()))
            .map_err(failed("write", self.disk.path))
    }
}

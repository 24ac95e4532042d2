//! Holds copies of the files that changed, so that they can be uploaded after the thaw.
//!
//! The copies in one directory share an unlinked file: nothing is left after a crash, and a short-lived copy never reaches the disk.
//!
//! Without reflinks, large files are copied before the freeze. The freeze then only compares each with its copy and rewrites the pages that
//! differ, so it neither waits for the disk to read cold pages nor is throttled for dirtying new ones.
//!
//! With reflinks, large files are written back before the freeze, since a reflink waits for their dirty pages.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{copy_file_range, fstatfs, fstatvfs, ioctl_ficlone};
use rustix::io::Errno;

use super::chunker::Input;
use super::entry::Stat;
use super::extents;
use super::reflink::Reflink;
use super::request::LiveReason;
use crate::error::Error;
use crate::id::Id;
use crate::sparse::{next_extent, read_block};

/// The deadline and the free space are checked after this many bytes.
const STEP_BYTES: u64 = 8 << 20;
/// A reflink needs offsets that are multiples of the block size.
const ALIGNMENT: u64 = 64 << 10;
/// k3s evicts pods when less of the disk is free.
const EVICTION_PERCENT: u64 = 5;
const RESERVED_PERCENT: u64 = EVICTION_PERCENT + 1;
/// Reflinks are dropped when only this much is free, or a quarter of what was free before them.
const REFLINK_RESERVE_BYTES: u64 = 1 << 30;
/// Staging may use this much of the reserve, so that a nearly full disk still gets consistent backups of small databases.
const MIN_BUDGET_BYTES: u64 = 64 << 20;
/// The copy's speed is extrapolated after this time.
const MIN_SAMPLE_TIME: Duration = Duration::from_secs(1);

/// A smaller file is copied in about a millisecond.
const MIN_PRE_STAGED_BYTES: u64 = 1 << 20;
/// A pre-staged file may grow by this factor. The room is a hole until it is used.
const MAX_GROWTH: u64 = 2;
/// Two blocks of this size fit into the processor's cache.
const COMPARE_BYTES: usize = 128 << 10;
const PAGE_BYTES: usize = 4 << 10;

/// Beyond this many extents, files are also reflinked before the freeze. XFS then skips the extents that have not changed.
const MAX_FROZEN_EXTENTS: u64 = if cfg!(test) { 100 } else { 5000 };
/// Each takes a file descriptor.
const MAX_ORIGINALS: usize = 512;
/// From statfs(2).
const XFS_MAGIC: u32 = 0x5846_5342;
const BTRFS_MAGIC: u32 = 0x9123_683e;

/// Why an attempt at a crash-consistent capture ended.
pub(super) enum Abort {
    /// Another attempt may succeed.
    Retry(LiveReason),
    Fatal(Error),
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        match &error {
            // Sparse files may add up to more than the largest size of the staging file.
            Error::Io { source, .. }
                if matches!(
                    source.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
                ) =>
            {
                Self::Retry(LiveReason::StagingFull)
            }
            _ => Self::Fatal(error),
        }
    }
}

/// A copy that was made while the file was changing.
struct PreStaged {
    start: u64,
    size: u64,
}

pub(super) struct Staging {
    file: File,
    /// The file's size, a multiple of [`ALIGNMENT`].
    end: u64,
    /// By device and inode. A wrong match only costs time, because every byte is compared.
    pre_staged: HashMap<(u64, u64), PreStaged>,
    pub has_reflinks: bool,
    /// Whether the reflinks are those of XFS, which overwrites unshared blocks in place.
    is_xfs: bool,
    /// The number of extents that the freeze will have to share, by inode.
    extents: HashMap<u64, u64>,
    /// The files to defragment, by the offset of their copy.
    originals: HashMap<u64, File>,
    budget_bytes: u64,
    /// The free space that must remain.
    min_free_bytes: u64,
    used_bytes: u64,
    /// The value of `used_bytes` at which the free space is checked next.
    next_check: u64,
    /// The bytes to copy or compare during the freeze, those that are done, and the time that they took.
    expected_bytes: u64,
    copied_bytes: u64,
    copy_time: Duration,
}

impl Staging {
    /// Prepares to copy about `expected_bytes`, or fails at once if they cannot fit.
    pub fn new(
        directory: &Path,
        has_reflinks: bool,
        expected_bytes: u64,
        max_bytes: u64,
    ) -> Result<Self, Abort> {
        let file = unlinked_file(directory).map_err(Error::io("create a file in", directory))?;
        let (total, free) = space(&file).map_err(Error::io("inspect", directory))?;
        let budget_bytes = budget(total, free).min(max_bytes);
        if !has_reflinks && expected_bytes > budget_bytes {
            return Err(Abort::Retry(LiveReason::StagingFull));
        }
        Ok(Self {
            is_xfs: has_reflinks
                && fstatfs(&file).is_ok_and(|stat| stat.f_type as u32 == XFS_MAGIC),
            extents: HashMap::new(),
            originals: HashMap::new(),
            file,
            end: 0,
            pre_staged: HashMap::new(),
            has_reflinks,
            budget_bytes,
            min_free_bytes: if has_reflinks {
                REFLINK_RESERVE_BYTES.min(free / 4)
            } else {
                free - budget(total, free)
            },
            used_bytes: 0,
            next_check: STEP_BYTES,
            expected_bytes,
            copied_bytes: 0,
            copy_time: Duration::ZERO,
        })
    }

    /// Whether [`Self::pre_stage`] may shorten the freeze.
    pub fn needs_pre_staging(&self) -> bool {
        self.expected_bytes >= MIN_PRE_STAGED_BYTES
    }

    /// Whether the file is worth preparing. It is not copied again through another link.
    pub fn should_pre_stage(&self, stat: &Stat) -> bool {
        let is_copied = self.pre_staged.contains_key(&(stat.device, stat.inode));
        stat.size >= MIN_PRE_STAGED_BYTES && (self.has_reflinks || !(stat.is_sparse() || is_copied))
    }

    /// Writes back a file that may be changing, or copies it for [`Self::add`] to update.
    pub fn pre_stage(&mut self, source: &File, path: &Path, stat: &Stat) -> Result<(), Abort> {
        let failed = |error: io::Error| Error::io("stage", path)(error);
        if self.has_reflinks {
            // The freeze does the same, and reports any error.
            let _ = extents::write_back(source);
            if !self.needs_early_reflink(source, stat) {
                return Ok(());
            }
        }
        let start = self.end;
        let size = stat.size;
        self.extend(start + size * MAX_GROWTH).map_err(failed)?;
        for step in (0..size).step_by(STEP_BYTES as usize) {
            let length = (size - step).min(STEP_BYTES);
            self.reserve(length)?;
            copy(source, step, &self.file, start + step, length).map_err(failed)?;
        }
        self.pre_staged
            .insert((stat.device, stat.inode), PreStaged { start, size });
        Ok(())
    }

    /// Returns true at most once for a file.
    fn needs_early_reflink(&mut self, source: &File, stat: &Stat) -> bool {
        if !self.is_xfs || self.extents.contains_key(&stat.inode) {
            return false;
        }
        let count = extents::count(source).unwrap_or(0);
        let is_needed =
            !stat.is_sparse() && count + self.extents.values().sum::<u64>() > MAX_FROZEN_EXTENTS;
        self.extents
            .insert(stat.inode, if is_needed { 0 } else { count });
        is_needed
    }

    /// A reflink beyond the end of the file, or after a partial block, would wait for the disk.
    fn extend(&mut self, end: u64) -> io::Result<()> {
        self.end = self.end.max(end.next_multiple_of(ALIGNMENT));
        self.file.set_len(self.end)
    }

    /// Returns the copy that [`Self::add`] has made at `start`. It can be read only once.
    pub fn input(&self, start: u64, stat: &Stat) -> Input<'_> {
        let reflink = self.is_reflinked(stat).then(|| Reflink {
            staging: &self.file,
            min_free_bytes: self.min_free_bytes,
            original: self.originals.get(&start),
            start,
            held: start..start + stat.size / ALIGNMENT * ALIGNMENT,
        });
        Input {
            file: &self.file,
            start,
            reflink,
        }
    }

    /// Copying a small file in the page cache is faster than writing it back.
    fn is_reflinked(&self, stat: &Stat) -> bool {
        self.has_reflinks && stat.size >= MIN_PRE_STAGED_BYTES
    }

    /// Copies a file with its holes, and returns the offset of the copy.
    pub fn add(
        &mut self,
        source: &File,
        path: &Path,
        stat: &Stat,
        deadline: Instant,
    ) -> Result<u64, Abort> {
        let failed = |error: io::Error| Error::io("stage", path)(error);
        let pre_staged = self
            .pre_staged
            .remove(&(stat.device, stat.inode))
            .filter(|file| !stat.is_sparse() && stat.size <= file.size * MAX_GROWTH);
        let PreStaged { start, size } = pre_staged.unwrap_or(PreStaged {
            start: self.end,
            size: 0,
        });
        self.extend(start + stat.size).map_err(failed)?;
        let mut offset = 0;
        while offset < stat.size {
            let (from, to) = if stat.is_sparse() {
                next_extent(source, offset).map_err(failed)?
            } else {
                (offset, stat.size)
            };
            let to = to.min(stat.size);
            if from >= to {
                break;
            }
            for step in (from..to).step_by(STEP_BYTES as usize) {
                let length = (to - step).min(STEP_BYTES);
                self.check_deadline(deadline)?;
                self.reserve((step + length).saturating_sub(size.max(step)))?;
                let started = Instant::now();
                let transfer = if self.is_reflinked(stat) {
                    copy
                } else if self.has_reflinks {
                    copy_buffered
                } else if step < size {
                    update
                } else {
                    copy
                };
                transfer(source, step, &self.file, start + step, length).map_err(failed)?;
                self.copy_time += started.elapsed();
                self.copied_bytes += length;
            }
            offset = to;
        }
        if self.is_xfs
            && self.is_reflinked(stat)
            && self.originals.len() < MAX_ORIGINALS
            && let Ok(original) = source.try_clone()
        {
            self.originals.insert(start, original);
        }
        Ok(start)
    }

    fn check_deadline(&self, deadline: Instant) -> Result<(), Abort> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || self.is_hopeless(time_left) {
            return Err(Abort::Retry(LiveReason::FreezeTimeout));
        }
        Ok(())
    }

    fn reserve(&mut self, bytes: u64) -> Result<(), Abort> {
        let mut is_full = !self.has_reflinks && self.used_bytes + bytes > self.budget_bytes;
        // Others write to the disk too, and the kernel copies a file that it cannot reflink.
        if self.used_bytes >= self.next_check {
            self.next_check = self.used_bytes + STEP_BYTES;
            is_full |= space(&self.file).is_ok_and(|(_, free)| free < self.min_free_bytes);
        }
        self.used_bytes += bytes;
        if is_full {
            Err(Abort::Retry(LiveReason::StagingFull))
        } else {
            Ok(())
        }
    }

    /// Whether the rest would take far longer than the time left, so that the pods need not wait for the timeout.
    fn is_hopeless(&self, time_left: Duration) -> bool {
        let remaining = self.expected_bytes.saturating_sub(self.copied_bytes) as f64;
        self.copy_time >= MIN_SAMPLE_TIME
            && remaining / self.copied_bytes as f64 * self.copy_time.as_secs_f64()
                > 3.0 * time_left.as_secs_f64()
    }
}

/// Whether a file in `directory` can share the blocks of a volume's files.
pub(super) fn has_reflinks(directory: &Path, volume: BorrowedFd<'_>) -> bool {
    let probe = || {
        let file = unlinked_file(directory)?;
        ioctl_ficlone(unlinked_file(directory)?, &file)?;
        // Each btrfs subvolume has a device number of its own.
        let is_btrfs = [fstatfs(&file)?, fstatfs(volume)?]
            .iter()
            .all(|stat| stat.f_type as u32 == BTRFS_MAGIC);
        io::Result::Ok(is_btrfs || Stat::of(&file)?.device == Stat::of(volume)?.device)
    };
    probe().unwrap_or(false)
}

pub(super) fn budget(total_bytes: u64, free_bytes: u64) -> u64 {
    // There is no threshold left to protect. A volume image with a small `limits.disk` always looks this full.
    if free_bytes < total_bytes / 100 * EVICTION_PERCENT {
        return (free_bytes / 4).max(MIN_BUDGET_BYTES).min(free_bytes / 2);
    }
    free_bytes
        .saturating_sub(total_bytes / 100 * RESERVED_PERCENT)
        .max(MIN_BUDGET_BYTES)
        .min(free_bytes / 2)
}

/// Returns the total and the available bytes of the file's file system.
pub(super) fn space(file: &File) -> io::Result<(u64, u64)> {
    let stat = fstatvfs(file)?;
    Ok((
        stat.f_blocks.saturating_mul(stat.f_frsize),
        stat.f_bavail.saturating_mul(stat.f_frsize),
    ))
}

fn unlinked_file(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    // Not every file system supports O_TMPFILE.
    let path = directory.join(format!("staging-{}", Id::random().to_hex().as_str()));
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Stops early if the source was truncated, which the caller detects from its status.
fn copy(source: &File, mut from: u64, target: &File, mut to: u64, length: u64) -> io::Result<()> {
    let end = from + length;
    while from < end {
        let remaining = (end - from) as usize;
        // This makes a reflink where the file system can.
        match copy_file_range(source, Some(&mut from), target, Some(&mut to), remaining) {
            Ok(0) | Err(Errno::XDEV | Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS) => {
                return copy_buffered(source, from, target, to, end - from);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Like [`copy`], but never makes a reflink.
fn copy_buffered(source: &File, from: u64, target: &File, to: u64, length: u64) -> io::Result<()> {
    let mut buffer = vec![0; length as usize];
    let read = read_block(source, &mut buffer, from)?;
    target.write_all_at(&buffer[..read], to)
}

/// Has the result of [`copy`], but writes only the pages of `target` that differ.
fn update(source: &File, from: u64, target: &File, to: u64, length: u64) -> io::Result<()> {
    let mut new = vec![0; COMPARE_BYTES];
    let mut old = vec![0; COMPARE_BYTES];
    for offset in (0..length).step_by(COMPARE_BYTES) {
        let wanted = (length - offset).min(COMPARE_BYTES as u64) as usize;
        let read = read_block(source, &mut new[..wanted], from + offset)?;
        target.read_exact_at(&mut old[..read], to + offset)?;
        let pages = new[..read].chunks(PAGE_BYTES).zip(old.chunks(PAGE_BYTES));
        for (index, (new, old)) in pages.enumerate() {
            if differs(new, &old[..new.len()]) {
                target.write_all_at(new, to + offset + (index * PAGE_BYTES) as u64)?;
            }
        }
    }
    Ok(())
}

/// Compares slices of one length, 16 bytes at a time. `!=` calls musl's `memcmp`, which compares single bytes.
fn differs(a: &[u8], b: &[u8]) -> bool {
    let (a, a_rest) = a.as_chunks();
    let (b, b_rest) = b.as_chunks();
    let mut words = a.iter().zip(b);
    words.any(|(a, b)| u128::from_ne_bytes(*a) != u128::from_ne_bytes(*b)) || a_rest != b_rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_staged_file_is_updated_in_place_without_more_space() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("database");
        let mut content = vec![1; 3 << 20];
        fs::write(&path, &content).unwrap();
        let source = File::options().read(true).write(true).open(&path).unwrap();
        let stat = Stat::of(&source).unwrap();
        let mut staging = Staging::new(directory.path(), false, stat.size, stat.size)
            .ok()
            .unwrap();
        assert!(staging.pre_stage(&source, &path, &stat).is_ok());
        assert!(!staging.should_pre_stage(&stat));
        source.write_all_at(&[2], 70_000).unwrap();
        content[70_000] = 2;
        let deadline = Instant::now() + Duration::from_secs(300);
        assert_eq!(staging.add(&source, &path, &stat, deadline).ok(), Some(0));
        assert_eq!(staging.used_bytes, stat.size);
        let mut staged = vec![0; content.len()];
        staging.file.read_exact_at(&mut staged, 0).unwrap();
        assert!(staged == content);
    }

    #[test]
    fn budget_leaves_half_of_the_free_space_and_the_eviction_threshold() {
        const GB: u64 = 1_000_000_000;
        assert_eq!(budget(100 * GB, 50 * GB), 25 * GB);
        assert_eq!(budget(100 * GB, 7 * GB), GB);
        assert_eq!(budget(100 * GB, 6 * GB), MIN_BUDGET_BYTES);
        assert_eq!(budget(500 * GB, 20 * GB), 5 * GB);
        assert_eq!(budget(100 * GB, 1000), 500);
    }
}

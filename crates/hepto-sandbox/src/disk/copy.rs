//! Recursive copy that preserves everything containers rely on: owners, extended attributes, holes,
//! hard links and device nodes. It reads back what it writes, and can update an earlier copy.

mod attributes;
mod contents;

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::atomic_file::folder;
use rustix::fs::{CWD, FileType, Mode, mknodat, syncfs};
use rustix::io::Errno;

use self::attributes::copy_attributes;
use self::contents::Writer;
use super::remove_tree;

/// A write may still be in progress this long after it has set the ctime.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Progress and cancellation flag of a copy, shared between threads.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
    cancelled: AtomicBool,
}

impl Progress {
    /// Returns the copied and the total bytes, or `None` if there is nothing to copy.
    pub fn bytes(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (self.done.load(Ordering::Relaxed).min(total), total))
    }

    /// Makes the copy fail at its next progress update.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    /// Resets the progress for a copy of `total` bytes.
    pub(super) fn begin(&self, total: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    fn advance(&self, bytes: u64) -> io::Result<()> {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        if self.cancelled.load(Ordering::Relaxed) {
            Err(io::Error::other("the node is stopping"))
        } else {
            Ok(())
        }
    }
}

/// Returns the disk usage of a tree on `device` (`st_dev`) in bytes, or 0 if it does not exist.
///
/// # Errors
/// Fails if the tree cannot be read or contains another file system.
pub fn size(path: &Path, device: u64) -> io::Result<u64> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        metadata => metadata?,
    };
    check_device(path, &metadata, device)?;
    if !metadata.is_dir() {
        return Ok(bytes_per_link(&metadata));
    }
    let mut entries = match fs::read_dir(path) {
        Err(error) if is_concurrent_change(&error) => return Ok(0),
        entries => entries?,
    };
    entries.try_fold(bytes_per_link(&metadata), |sum, entry| {
        Ok(sum + size(&entry?.path(), device)?)
    })
}

/// Divides a file's disk usage among its hard links, so that it is counted once.
fn bytes_per_link(metadata: &Metadata) -> u64 {
    let links = if metadata.is_dir() {
        1
    } else {
        metadata.nlink().max(1)
    };
    metadata.blocks() * 512 / links
}

fn check_device(path: &Path, metadata: &Metadata, device: u64) -> io::Result<()> {
    if metadata.dev() == device {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "another disk is mounted at {}",
        path.display()
    )))
}

/// Whether an entry was deleted or replaced between two system calls.
fn is_concurrent_change(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NODATA)
    )
}

/// What earlier passes have copied of a tree. It is invalid after an error.
#[derive(Default)]
pub struct Copied {
    inode: u64,
    /// The source's ctime, unless it could change without getting a new one.
    ctime: Option<(i64, i64)>,
    children: BTreeMap<OsString, Copied>,
}

/// The state of one pass.
pub struct Copier<'a> {
    /// The source may change meanwhile, so another pass has to follow.
    pub is_live: bool,
    /// Source paths that are neither copied nor deleted from the target.
    pub excluded: Vec<PathBuf>,
    /// The image file that holds the target, which has a page cache of its own.
    pub target_image: Option<PathBuf>,
    progress: &'a Progress,
    /// The first destination of each hard-linked file, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    device: u64,
    /// Unix time at which the pass began.
    start: Timestamp,
    read_bytes: u64,
}

impl<'a> Copier<'a> {
    pub fn new(progress: &'a Progress) -> Self {
        Copier {
            is_live: false,
            excluded: Vec::new(),
            target_image: None,
            progress,
            links: HashMap::new(),
            device: 0,
            start: Timestamp::EPOCH,
            read_bytes: 0,
        }
    }

    /// Returns how much file content it has read from the source.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Makes `to` a durable copy of `from`. Anything else in `to` is deleted.
    ///
    /// # Errors
    /// The error names the path that could not be copied.
    pub fn copy(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.update(from, to, &mut Copied::default())
    }

    /// Like [`Copier::copy`], but skips the files that have not changed since the last pass.
    pub fn update(&mut self, from: &Path, to: &Path, copied: &mut Copied) -> io::Result<()> {
        self.device = from.symlink_metadata()?.dev();
        self.start = Timestamp::now();
        if self.is_live {
            // A write through a mapping sets the ctime only if its page was clean.
            match syncfs(File::open(from)?) {
                Err(Errno::ROFS) => {}
                synced => synced?,
            }
        }
        let directory = if to.is_dir() { to } else { folder(to) };
        let mut writer = Writer::open(directory, self.target_image.as_deref())?;
        self.visit(from, to, copied, &mut writer)?;
        writer.verify()
    }

    fn visit(
        &mut self,
        from: &Path,
        to: &Path,
        copied: &mut Copied,
        writer: &mut Writer,
    ) -> io::Result<()> {
        match self.copy_entry(from, to, copied, writer) {
            Err(error) if self.is_live && is_concurrent_change(&error) => Ok(()),
            // Other errors already name a path.
            Err(error) if error.get_ref().is_none() => Err(io::Error::new(
                error.kind(),
                format!("{}: {error}", from.display()),
            )),
            result => result,
        }
    }

    fn copy_entry(
        &mut self,
        from: &Path,
        to: &Path,
        copied: &mut Copied,
        writer: &mut Writer,
    ) -> io::Result<()> {
        let previous_ctime = copied.ctime.take();
        let metadata = from.symlink_metadata()?;
        let ctime = (metadata.ctime(), metadata.ctime_nsec());
        let is_unchanged = copied.inode == metadata.ino() && previous_ctime == Some(ctime);
        let is_settled = self.is_settled(&metadata);
        copied.inode = metadata.ino();
        let file = (metadata.dev(), metadata.ino());
        let mut unreported = bytes_per_link(&metadata);
        if metadata.is_dir() {
            check_device(from, &metadata, self.device)?;
            self.copy_directory(from, to, copied, writer)?;
            if !is_unchanged || to.metadata()?.modified()? != metadata.modified()? {
                copy_attributes(from, to, &metadata)?;
            }
        } else if let Some(first) = self.links.get(&file) {
            link(first, to)?;
            return self.progress.advance(unreported);
        } else {
            if !is_unchanged {
                copy_file(from, to, &metadata, writer, |bytes| {
                    self.read_bytes += bytes;
                    let share = bytes.min(unreported);
                    unreported -= share;
                    self.progress.advance(share)
                })?;
            }
            if metadata.nlink() > 1 {
                self.links.insert(file, to.to_owned());
            }
        }
        copied.ctime = is_settled.then_some(ctime);
        self.progress.advance(unreported)
    }

    /// Whether any later change gives the file another ctime. After the clock was set back, old
    /// files have a ctime in the future.
    fn is_settled(&self, metadata: &Metadata) -> bool {
        let recent = self.start - SETTLE_TIME..=Timestamp::now() + SETTLE_TIME;
        !self.is_live || !recent.contains(&Timestamp(metadata.ctime().cast_unsigned()))
    }

    fn copy_directory(
        &mut self,
        from: &Path,
        to: &Path,
        copied: &mut Copied,
        writer: &mut Writer,
    ) -> io::Result<()> {
        if !to.symlink_metadata().is_ok_and(|target| target.is_dir()) {
            remove_tree(to)?;
            fs::create_dir(to)?;
        }
        let names = sorted_names(from)?;
        let present = sorted_names(to)?;
        copied
            .children
            .retain(|name, _| present.binary_search(name).is_ok());
        follow_renames(from, to, &names, copied)?;
        for name in present {
            if names.binary_search(&name).is_err() && !self.excluded.contains(&from.join(&name)) {
                copied.children.remove(&name);
                remove_tree(&to.join(name))?;
            }
        }
        for name in names {
            let source = from.join(&name);
            let target = to.join(&name);
            if !self.excluded.contains(&source) {
                self.visit(
                    &source,
                    &target,
                    copied.children.entry(name).or_default(),
                    writer,
                )?;
            }
        }
        Ok(())
    }
}

/// Lists a directory.
pub fn sorted_names(dir: &Path) -> io::Result<Vec<OsString>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Renames the copies of subdirectories that have a new name. Fencing renames a whole volume, which
/// would otherwise be copied again while the node is stopped.
fn follow_renames(
    from: &Path,
    to: &Path,
    names: &[OsString],
    copied: &mut Copied,
) -> io::Result<()> {
    let mut directories: HashMap<u64, OsString> = copied
        .children
        .iter()
        .filter(|(_, child)| !child.children.is_empty())
        .map(|(name, child)| (child.inode, name.clone()))
        .collect();
    for name in names {
        if !directories.is_empty()
            && let Ok(source) = from.join(name).symlink_metadata()
            && let Some(old_name) = directories.remove(&source.ino())
            && old_name != *name
            && let Some(child) = copied.children.remove(&old_name)
        {
            copied.children.remove(name);
            remove_tree(&to.join(name))?;
            fs::rename(to.join(old_name), to.join(name))?;
            copied.children.insert(name.clone(), child);
        }
    }
    Ok(())
}

fn link(first: &Path, to: &Path) -> io::Result<()> {
    match to.symlink_metadata() {
        Ok(target) if target.ino() == first.symlink_metadata()?.ino() => return Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        _ => remove_tree(to)?,
    }
    fs::hard_link(first, to)
}

/// Copies anything but a directory.
fn copy_file(
    from: &Path,
    to: &Path,
    metadata: &Metadata,
    writer: &mut Writer,
    on_read: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<()> {
    // Its other names may no longer be links to the same source.
    let is_reusable = |target: Metadata| target.is_file() && target.nlink() == 1;
    if !metadata.is_file() || !to.symlink_metadata().is_ok_and(is_reusable) {
        remove_tree(to)?;
    }
    if metadata.is_file() {
        writer.copy(from, to, metadata, on_read)?;
    } else if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else {
        let kind = FileType::from_raw_mode(metadata.mode());
        mknodat(CWD, to, kind, Mode::from_raw_mode(0o600), metadata.rdev())?;
    }
    copy_attributes(from, to, metadata)
}

#[cfg(test)]
mod tests;

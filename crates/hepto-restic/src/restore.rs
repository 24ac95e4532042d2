//! Restores a snapshot into a directory. `browse` lists it or exports it as a tar archive instead.
//!
//! It runs as root, and neither the snapshot nor the directory's current content is trusted. So every system call
//! takes an open directory and one validated name, and none follows a symbolic link.

mod archive;
mod attributes;
mod baseline;
mod browse;
mod content;
mod download;
mod entry;
mod error;
mod excluded;
mod extent;
mod former;
mod local_copies;
mod mounts;
mod pax;
mod plan;
mod prefetched;
mod prefetcher;
mod probe;
mod resolve;
mod scope;
mod space;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::{HashMap, HashSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

use self::baseline::Baseline;
pub use self::browse::SnapshotPath;
use self::content::Content;
pub use self::content::{RestoreProgress, RestoreReport};
use self::entry::Entry;
pub use self::error::{Lock, RestoreError};
use self::error::{Result, failed, needed_by};
use self::excluded::Excluded;
pub use self::former::FormerDirectory;
use self::local_copies::LocalCopies;
use self::plan::{Plan, Planner, Purpose};
use self::prefetched::Prefetched;
pub use self::prefetched::read_prefetched;
use self::probe::Probe;
use self::scope::Scope;
use self::space::Disk;
use self::walk::Walk;
use crate::cipher::Cipher;
use crate::error::Error;
use crate::exclusions::Exclusions;
use crate::format::{MAX_TREE_DEPTH, Node, Reader};
use crate::id::Id;
use crate::password::Password;
use crate::repository::unlock;
use crate::storage::Storage;

/// Covers what the estimate of the needed space leaves out, such as directories.
const SPACE_MARGIN_BYTES: u64 = 64 << 20;

/// What to restore, and where.
#[derive(Clone, Copy)]
pub struct RestoreRequest<'a> {
    /// The repository. Several threads read from it at once.
    pub storage: &'a dyn Storage,
    /// The repository's password.
    pub password: &'a Password,
    /// The snapshot.
    pub snapshot: Id,
    /// The volume's directory. It is created if it is missing, but its parent is not. It must not be a symbolic link.
    pub target: &'a Path,
    /// Restores only this file or directory, to the same place below `target`. It is relative to the volume's root.
    pub path: Option<&'a Path>,
    /// A file outside `target` in which restores of a whole volume record what they wrote. With it, the next restore
    /// skips unchanged data without reading it. Its progress and report may then count only the entries that differ.
    pub baseline: Option<&'a Path>,
    /// The restore fails rather than leave fewer free bytes than this. With zero, only a full disk stops it.
    pub reserve: u64,
    /// If it is set, the existing entries that it or the snapshot excludes stay as they are.
    pub exclusions: Option<&'a Exclusions>,
}

/// Makes the target equal to the snapshot, deleting what the snapshot lacks, and syncs it to disk.
///
/// It downloads only the chunks that differ, so repeating an interrupted restore resumes it. Nothing is changed
/// unless all trees are valid, the index lists all data, no locked entry differs and the data fits. After any later
/// error, the target is a mix of old and new data. No other process may write to the target meanwhile.
pub fn restore(
    request: &RestoreRequest<'_>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreReport, RestoreError> {
    restore_with_copies(request, &[], progress)
}

/// Like [`restore`], but it downloads no chunk that one of the directories `copies` has at the same path and offset.
/// They stay as they are, and need not exist.
pub fn restore_with_copies(
    request: &RestoreRequest<'_>,
    copies: &[PathBuf],
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreReport, RestoreError> {
    run(request, false, &Prefetched::default(), copies, progress)
}

/// Does the reading and downloading of a restore while other processes still write to the target, as far as there is
/// room in `directory`. That must exist, and gets unencrypted data.
pub fn prefetch(request: &RestoreRequest<'_>, directory: &Path) -> Result<(), RestoreError> {
    let cipher = Cipher::new(&unlock(request.storage, request.password)?);
    let (reader, chain) = open_snapshot(request, &cipher)?;
    let open = |path| open_directory(path).map_err(failed("open", path));
    let root = open(request.target)?;
    let output = open(directory)?;
    let disk = Disk {
        directory: output.as_fd(),
        path: directory,
        reserve: request.reserve,
    };
    prefetcher::run(reader, root.as_fd(), &chain, disk)
}

/// Like [`restore`], with whatever [`prefetch`] has left in `directory`. It deletes that.
pub fn restore_prefetched(
    request: &RestoreRequest<'_>,
    directory: &Path,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreReport, RestoreError> {
    run(request, false, &Prefetched::take(directory), &[], progress)
}

/// Updates a restored copy that nothing uses. With a baseline, it visits only what differs between the two snapshots.
///
/// So it repairs other changes to the copy only now and then. Call [`restore`] before the copy is used.
pub fn update_copy(
    request: &RestoreRequest<'_>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreReport, RestoreError> {
    run(request, true, &Prefetched::default(), &[], progress)
}

fn run(
    request: &RestoreRequest<'_>,
    is_update: bool,
    prefetched: &Prefetched,
    copies: &[PathBuf],
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreReport> {
    let target = request.target;
    let path = request.path.unwrap_or(Path::new("/"));
    let cipher = Cipher::new(&unlock(request.storage, request.password)?);
    let (mut reader, chain) = resolve::open(request.storage, &cipher, request.snapshot, path)?;
    let whole_tree = match &chain[..] {
        [root] => root.subtree(),
        _ => None,
    };
    let existing = open_directory(target).ok();
    let start = baseline::tick();
    let stat = existing.as_ref().and_then(|root| fs::fstat(root).ok());
    let baseline =
        (request.baseline).map_or(Ok(None), |file| Baseline::begin(file, stat.as_ref(), start))?;
    let baseline = baseline.as_ref();
    let trusted = baseline
        .filter(|baseline| is_update && stat.is_some_and(|stat| !baseline.needs_inspection(&stat)));
    let scope = baseline.zip(whole_tree).and_then(|(baseline, tree)| {
        let inspected = if trusted.is_some() {
            None
        } else {
            existing.as_ref()
        };
        Scope::find(
            &mut reader,
            baseline,
            tree,
            inspected.map(AsFd::as_fd),
            target,
        )
    });
    let report = match &scope {
        Some(scope) => scope.totals,
        None => totals(&mut reader, &chain, path)?,
    };
    progress(RestoreProgress {
        done: 0,
        total: report.bytes,
    });

    let root = existing.map_or_else(|| create_target(target, &chain), Ok)?;
    let purpose = baseline.map_or(Purpose::Restore(prefetched), |_| Purpose::CatchUp(scope));
    let plan = plan(request, &cipher, &mut reader, &chain, purpose)?;
    let disk = Disk {
        directory: root.as_fd(),
        path: target,
        reserve: request.reserve,
    };
    let copies = copies.iter().filter_map(|path| open_directory(path).ok());
    let copies = LocalCopies(copies.collect());
    let content = Content::new(reader, report, disk, prefetched, copies, progress);
    let report = apply(content, disk, &chain, baseline, &plan)?;
    if let Some((file, tree)) = request.baseline.zip(whole_tree) {
        let stat = fs::fstat(&root).map_err(failed("inspect", target))?;
        Baseline::save(file, tree, &stat, trusted.zip(Some(start)))?;
    }
    Ok(report)
}

fn create_target(target: &Path, chain: &[Node]) -> Result<OwnedFd> {
    let is_new = match fs::mkdir(target, Mode::RWXU) {
        Err(Errno::EXIST) => false,
        result => result.map(|()| true).map_err(failed("create", target))?,
    };
    let root = open_directory(target).map_err(failed("open", target))?;
    if is_new && chain.len() > 1 {
        attributes::Attributes::of(&chain[0]).apply(root.as_fd(), target)?;
    }
    Ok(root)
}

/// Carries out the plan, and syncs the target.
fn apply<'a>(
    content: Content<'a>,
    disk: Disk<'a>,
    chain: &[Node],
    baseline: Option<&'a Baseline>,
    plan: &'a Plan,
) -> Result<RestoreReport> {
    let root = disk.directory;
    let target = disk.path;
    let was_read_only = disk.is_read_only()?;
    // syncfs reports any file's writeback error once, however old. Discard those from before this restore.
    let _ = fs::syncfs(root);
    // Deleting comes last if there is room: a surplus file may be the only intact copy of data that the repository has lost.
    let available = disk.available()?;
    let spare_bytes = available
        .bytes
        .saturating_sub(disk.reserve.saturating_add(SPACE_MARGIN_BYTES));
    let deletes_first = plan.has_aliases
        || plan.added.bytes >= spare_bytes / 2
        || plan.added.inodes >= available.inodes / 2;

    let mut walk = Walk::new(content, root, target, baseline, plan);
    if deletes_first {
        walk.remove_surplus()?;
    }
    match chain {
        [volume] => walk.directory(
            root,
            target,
            volume,
            baseline.map(|baseline| baseline.tree),
            0,
        )?,
        chain => walk.path(root, target, &chain[1..])?,
    }
    walk.content.flush()?;
    if !deletes_first {
        walk.remove_surplus()?;
    }
    // One call for everything: an fsync for each of 20,000 files would take minutes on a hard disk.
    if !was_read_only {
        fs::syncfs(root).map_err(failed("sync", target))?;
    }
    Ok(walk.content.report)
}

/// Fails as [`restore`] would, as far as that can be known beforehand. It changes nothing, and other processes may be
/// writing to the target. Returns true only if the restore would change nothing.
pub fn check_restore(request: &RestoreRequest<'_>) -> Result<bool, RestoreError> {
    let cipher = Cipher::new(&unlock(request.storage, request.password)?);
    let (mut reader, chain) = open_snapshot(request, &cipher)?;
    let mut probe = Probe::new(&reader)?;
    let plan = plan(
        request,
        &cipher,
        &mut reader,
        &chain,
        Purpose::Check(&mut probe),
    )?;
    probe.verify(&reader)?;
    Ok(!plan.may_change)
}

/// Checks only that the snapshot has the path, and that the index lists its data. It ignores the target.
pub fn check_snapshot(request: &RestoreRequest<'_>) -> Result<(), RestoreError> {
    let cipher = Cipher::new(&unlock(request.storage, request.password)?);
    open_snapshot(request, &cipher).map(drop)
}

/// Deletes a file or a directory of any depth, if it exists. It never enters a mount point, and an error names the file.
pub fn remove_tree(path: &Path) -> Result<(), RestoreError> {
    let parent = hepto_base::atomic_file::folder(path);
    let directory = match fs::open(parent, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        result => result.map_err(failed("open", parent))?,
    };
    let entry = Entry {
        directory: directory.as_fd(),
        name: path.file_name().unwrap_or_default(),
        path,
    };
    // On a read-only file system, even deleting a missing file fails.
    entry.stat()?.map_or(Ok(()), |_| entry.remove())
}

/// Returns the nodes from the volume's root down to the requested path, and checks that nothing below it is missing.
fn open_snapshot<'a>(
    request: &RestoreRequest<'a>,
    cipher: &'a Cipher,
) -> Result<(Reader<'a>, Vec<Node>)> {
    let path = request.path.unwrap_or(Path::new("/"));
    let (mut reader, chain) = resolve::open(request.storage, cipher, request.snapshot, path)?;
    totals(&mut reader, &chain, path)?;
    Ok((reader, chain))
}

fn totals(reader: &mut Reader<'_>, chain: &[Node], path: &Path) -> Result<RestoreReport> {
    let node = &chain[chain.len() - 1];
    let (files, bytes) = measure(reader, node, path, &mut HashMap::new(), 0)?;
    Ok(RestoreReport {
        files,
        bytes,
        ..RestoreReport::default()
    })
}

fn plan(
    request: &RestoreRequest<'_>,
    cipher: &Cipher,
    reader: &mut Reader<'_>,
    chain: &[Node],
    purpose: Purpose<'_>,
) -> Result<Plan> {
    let target = request.target;
    let existing = target
        .ancestors()
        .find(|path| path.symlink_metadata().is_ok())
        .unwrap_or(target);
    let directory = open_directory(existing).map_err(failed("open", existing))?;
    let disk = Disk {
        directory: directory.as_fd(),
        path: existing,
        reserve: request.reserve,
    };
    let root = (existing == target).then_some(disk.directory);
    let mount_points = root.map_or(Ok(HashSet::new()), |root| mounts::below(root, target))?;
    let excluded = Excluded::new(request, cipher)?;
    let plan = Planner::new(reader, purpose, mount_points, excluded).run(
        root,
        target,
        chain,
        disk.is_read_only()?,
    )?;
    disk.require(plan.added, plan.freed)?;
    Ok(plan)
}

/// Returns the files and bytes at and below a node, and checks that nothing is missing.
fn measure(
    reader: &mut Reader<'_>,
    node: &Node,
    path: &Path,
    known: &mut HashMap<Id, (u64, u64)>,
    depth: usize,
) -> Result<(u64, u64)> {
    let Some(tree) = node.subtree() else {
        let extents = extent::extents(reader, node).map_err(needed_by(path))?;
        return Ok((1, extent::data_bytes(&extents)));
    };
    if let Some(totals) = known.get(&tree) {
        return Ok(*totals);
    }
    if depth > MAX_TREE_DEPTH {
        return Err(Error::TooDeep(path.to_owned()).into());
    }
    let mut totals = (0_u64, 0_u64);
    for child in &reader.tree(&tree).map_err(needed_by(path))? {
        let (files, bytes) = measure(reader, child, &path.join(&child.name), known, depth + 1)?;
        totals = (
            totals.0.saturating_add(files),
            totals.1.saturating_add(bytes),
        );
    }
    known.insert(tree, totals);
    Ok(totals)
}

fn open_directory(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    fs::open(path, flags, Mode::empty())
}

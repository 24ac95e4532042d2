//! Keeps two fanotify groups, their journals and a thread for each file system that has been queried.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use hepto_base::mountinfo;
use hepto_base::sync::{Wakeup, lock};
use rustix::fs::{Mode, OFlags, fstat, open};
use rustix::io::Errno;

use super::fanotify::{CONTENT_EVENTS, Group, METADATA_EVENTS};
use super::journal::Journal;
use super::query::{ChangeQuery, ChangeResponse, FullListing};
use crate::cipher::random;

/// Lets the kernel merge repeated events. Its queue holds 16,384, which takes longer to fill.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Many times the kernel's queue. It limits a query while events arrive faster than they are read.
const MAX_BATCHES: usize = 1024;

/// Records the changes of file systems. It uses no resources until the first query.
#[derive(Default)]
pub struct Watcher(Mutex<Vec<Handle>>);

/// Dropping this stops the thread.
struct Handle(Arc<FileSystem>);

struct FileSystem {
    device: u64,
    /// For content and for metadata. Each has its own queue, so that `chown -R` cannot displace the events of writes.
    groups: [Group; 2],
    /// Held while events are read, so that each is either queued or recorded when a query starts.
    journals: Mutex<[Journal; 2]>,
    started: Instant,
    is_stopping: AtomicBool,
    wakeup: Wakeup,
}

impl Watcher {
    /// Returns the changes up to this call, and watches the directory's file system from now on.
    pub fn query(&self, query: &ChangeQuery) -> ChangeResponse {
        self.try_query(query).unwrap_or_else(|error| {
            ChangeResponse::from(match Errno::from_io_error(&error) {
                // EXDEV: a btrfs subvolume. ENODEV: tmpfs before Linux 5.13.
                Some(
                    Errno::OPNOTSUPP | Errno::XDEV | Errno::NODEV | Errno::NOSYS | Errno::INVAL,
                ) => FullListing::Unsupported,
                _ => FullListing::Failed(error.to_string()),
            })
        })
    }

    /// Stops watching the file systems whose cursors have all expired, or all of them if there are no volumes.
    pub fn stop_unused(&self, has_volumes: bool) {
        lock(&self.0).retain(|Handle(watched)| {
            has_volumes && !lock(&watched.journals)[0].is_unused(watched.started.elapsed())
        });
    }

    fn try_query(&self, query: &ChangeQuery) -> io::Result<ChangeResponse> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(&query.directory, flags, Mode::empty())?;
        if has_nested_mount(&query.directory, &directory)? {
            // Without a cursor, the unmount is followed by a full listing too.
            return Ok(FullListing::NestedMount.into());
        }
        let root = fstat(&directory)?;
        let watched = self.watch(&directory, root.st_dev)?;
        let mut journals = lock(&watched.journals);
        for (group, journal) in watched.groups.iter().zip(&mut *journals) {
            if (0..MAX_BATCHES).all(|_| read(group, journal)) {
                journal.record_loss();
            }
        }
        // With one ID and the same query times, the journals have the same cursors.
        let now = watched.started.elapsed();
        let [content, metadata] = journals
            .each_mut()
            .map(|journal| journal.query(query, root.st_ino, now));
        Ok(ChangeResponse {
            cursor: content.cursor,
            written: content.inodes.clone().ok(),
            inodes: content
                .inodes
                .and_then(|written| Ok(written.union(&metadata.inodes?))),
        })
    }

    fn watch(&self, directory: &OwnedFd, device: u64) -> io::Result<Arc<FileSystem>> {
        let mut handles = lock(&self.0);
        handles.retain(|Handle(old)| old.device != device || old.groups[0].is_watching(directory));
        if let Some(Handle(watched)) = handles.iter().find(|handle| handle.0.device == device) {
            return Ok(watched.clone());
        }
        let id = [random(), random()].map(u64::from_ne_bytes);
        let watched = Arc::new(FileSystem {
            device,
            groups: [
                Group::new(directory, CONTENT_EVENTS)?,
                Group::new(directory, METADATA_EVENTS)?,
            ],
            journals: Mutex::new([Journal::new(id), Journal::new(id)]),
            started: Instant::now(),
            is_stopping: AtomicBool::new(false),
            wakeup: Wakeup::new()?,
        });
        let for_thread = watched.clone();
        let builder = thread::Builder::new().name("hepto-watch".into());
        builder.spawn(move || for_thread.run())?;
        handles.push(Handle(watched.clone()));
        Ok(watched)
    }
}

impl FileSystem {
    fn run(&self) {
        while !self.is_stopping.load(Ordering::SeqCst) {
            let mut has_more = false;
            for (group, journal) in self.groups.iter().zip(&mut *lock(&self.journals)) {
                has_more |= read(group, journal);
            }
            if !has_more {
                let queues = self.groups.each_ref().map(|group| group.0.as_fd());
                self.wakeup.wait(&queues, None);
                thread::sleep(BATCH_INTERVAL);
            }
        }
    }
}

/// Returns whether more events may be queued.
fn read(group: &Group, journal: &mut Journal) -> bool {
    group.read(&mut |event| match event {
        Some(inode) => journal.record(inode),
        None => journal.record_loss(),
    })
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, Ordering::SeqCst);
        self.0.wakeup.wake();
    }
}

/// A path below `/proc/PID/root` is checked in the mount namespace of that process.
fn has_nested_mount(path: &Path, directory: &OwnedFd) -> io::Result<bool> {
    let is_process = |ancestor: &&Path| ancestor.parent() == Some(Path::new("/proc"));
    let process = path.ancestors().find(is_process);
    let process = process.unwrap_or(Path::new("/proc/thread-self"));
    let resolved = fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
    let relative = resolved.strip_prefix(fs::read_link(process.join("root"))?);
    let volume = Path::new("/").join(relative.map_err(io::Error::other)?);
    let table = fs::read(process.join("mountinfo"))?;
    Ok(mountinfo::parse(&String::from_utf8_lossy(&table))
        .any(|mount| mount.point.starts_with(&volume) && mount.point != volume))
}

#[cfg(test)]
impl Watcher {
    /// Runs `action` while no events are read.
    pub(super) fn while_stalled(&self, action: impl FnOnce()) {
        let handles = lock(&self.0);
        let _journals: Vec<_> = handles
            .iter()
            .map(|handle| lock(&handle.0.journals))
            .collect();
        action();
    }
}

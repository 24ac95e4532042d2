//! A fanotify(7) group that reports the inodes of one file system. It needs Linux 5.1 and `CAP_SYS_ADMIN`.
//!
//! Notification events never block a writer. Neither they nor the mark keep the file system from being unmounted.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use rustix::io::Errno;

/// After these, an inode number may have other content.
pub(super) const CONTENT_EVENTS: u64 =
    libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE | libc::FAN_DELETE_SELF | libc::FAN_ONDIR;
/// A change of a directory entry reports the directory. Its inode is reported by the `SELF` events, or by `ATTRIB` for the link count.
pub(super) const METADATA_EVENTS: u64 = libc::FAN_ATTRIB
    | libc::FAN_CREATE
    | libc::FAN_DELETE
    | libc::FAN_MOVE
    | libc::FAN_MOVE_SELF
    | libc::FAN_ONDIR;
/// ext4, XFS, btrfs and tmpfs (statfs(2)). Others may change without this kernel's knowledge, or have other file handles.
const FILE_SYSTEMS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994];
/// More than an event with the largest file handle.
const MAX_EVENT_BYTES: usize = 256;

pub(super) struct Group(pub OwnedFd);

impl Group {
    /// Watches the file system of a directory, through all its mounts in all namespaces.
    pub fn new(directory: &OwnedFd, events: u64) -> io::Result<Self> {
        if !FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(directory)?.f_type as u32)) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let flags =
            libc::FAN_CLASS_NOTIF | libc::FAN_REPORT_FID | libc::FAN_CLOEXEC | libc::FAN_NONBLOCK;
        // SAFETY: fanotify_init(2) takes two integers.
        let descriptor = check(unsafe { libc::fanotify_init(flags, 0) })?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        let group = Self(unsafe { OwnedFd::from_raw_fd(descriptor) });
        group.mark(directory, libc::FAN_MARK_ADD, events)?;
        Ok(group)
    }

    /// Whether the directory's file system has the mark, which an unmount removes without an event.
    pub fn is_watching(&self, directory: &OwnedFd) -> bool {
        // Removing an event that the mark lacks changes nothing, but fails if there is no mark.
        let result = self.mark(directory, libc::FAN_MARK_REMOVE, libc::FAN_ACCESS);
        result.is_ok()
    }

    fn mark(&self, directory: &OwnedFd, action: u32, events: u64) -> io::Result<i32> {
        let group = self.0.as_raw_fd();
        let directory = directory.as_raw_fd();
        let flags = action | libc::FAN_MARK_FILESYSTEM;
        // SAFETY: both descriptors are open, and the path is a static C string.
        check(unsafe { libc::fanotify_mark(group, flags, events, directory, c".".as_ptr()) })
    }

    /// Reads a batch of events as [`decode_events`] does, and returns whether more may be queued.
    pub fn read(&self, report: &mut dyn FnMut(Option<u64>)) -> bool {
        let mut buffer = [0; 16 << 10];
        match rustix::io::read(&self.0, &mut buffer) {
            Ok(length) => {
                decode_events(&buffer[..length], report);
                return length + MAX_EVENT_BYTES > buffer.len();
            }
            Err(Errno::AGAIN) => {}
            Err(_) => report(None),
        }
        false
    }
}

fn check(result: i32) -> io::Result<i32> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Reports the inode of each event. An overflow or an unknown format is reported as `None`, and ends the batch.
/// It is public for the fuzz targets.
pub fn decode_events(mut events: &[u8], report: &mut dyn FnMut(Option<u64>)) {
    while !events.is_empty() {
        let Some((inode, rest)) = decode_event(events) else {
            return report(None);
        };
        report(Some(inode));
        events = rest;
    }
}

/// Decodes a `fanotify_event_metadata` and its `fanotify_event_info_fid`, which an overflow event lacks.
fn decode_event(events: &[u8]) -> Option<(u64, &[u8])> {
    let (event, rest) = events.split_at_checked(word(events, 0)? as usize)?;
    let info = event.get(size_of::<libc::fanotify_event_metadata>()..)?;
    if (event[4], *info.first()?)
        != (
            libc::FANOTIFY_METADATA_VERSION,
            libc::FAN_EVENT_INFO_TYPE_FID,
        )
    {
        return None;
    }
    // NFS clients keep file handles across the server's upgrades, so their layouts are stable.
    let handle_bytes = word(info, 12)?;
    let handle_type = word(info, 16)?;
    let handle = info.get(20..)?;
    let inode = match (handle_type, handle_bytes) {
        // ext4, and XFS with `inode32`.
        (1, 8) => word(handle, 0)?,
        // tmpfs has the generation first.
        (1, 12) => word(handle, 4)? | word(handle, 8)? << 32,
        // XFS and btrfs.
        (0x81, 12) | (0x4d, 20) => u64::from_ne_bytes(*handle.first_chunk()?),
        _ => return None,
    };
    Some((inode, rest))
}

fn word(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?).into())
}

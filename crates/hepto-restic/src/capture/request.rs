//! The inputs and results of a capture.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::exclusions::Exclusions;
use crate::freezer::{FREEZE_ATTEMPTS, FREEZE_TIMEOUT};
use crate::id::Id;
use crate::password::Password;
use crate::storage::Storage;
use crate::watch::{Changes, Cursor};

/// One volume and the repository that receives its snapshot.
#[derive(Clone)]
pub struct Source {
    /// The volume's directory.
    pub directory: PathBuf,
    /// An existing repository.
    pub storage: Arc<dyn Storage>,
    /// The repository's password.
    pub password: Password,
    /// A directory for this volume and repository alone. Deleting it only makes the next capture read everything.
    pub cache: PathBuf,
    /// A directory outside the volume, which holds an unlinked file during the capture. Reflinks need it on the volume's file system.
    pub staging: PathBuf,
    /// What the snapshot leaves out.
    pub exclusions: Exclusions,
    /// A capture ends with [`Error::Grown`](crate::Error::Grown) once the volume is larger than this, not counting holes.
    pub max_data_bytes: Option<u64>,
    /// Beyond this, a capture of several volumes ends with [`Error::Reread`](crate::Error::Reread).
    pub reread_limit: Option<RereadLimit>,
}

/// Limits how much a capture reads of the files that are probably unchanged.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RereadLimit {
    /// The time of the previous backup. The files with an earlier mtime count.
    pub modified_before: SystemTime,
    /// Their maximum size without holes.
    pub bytes: u64,
}

/// The volumes to capture at the same instant.
#[derive(Clone)]
pub struct CaptureRequest {
    /// The volumes.
    pub volumes: Vec<Source>,
    /// The snapshots' host name.
    pub hostname: String,
    /// Becomes the tag `capture=<id>` of every snapshot.
    pub capture_id: String,
    /// More tags for every snapshot.
    pub tags: Vec<String>,
    /// Timeouts and limits.
    pub limits: CaptureLimits,
}

/// The timeouts and limits of a capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptureLimits {
    /// A freeze is abandoned after this time, counted from the call of [`Freeze::freeze`].
    pub freeze_timeout: Duration,
    /// The number of freezes to try before copying the files live.
    pub attempts: u32,
    /// A file that changed more recently could change again without getting a new ctime, so it is read only during the freeze.
    /// This must exceed the granularity of the file system's timestamps. It is also the pause between attempts.
    pub settle_time: Duration,
    /// The most disk space that staging uses. It also leaves at least half of the free space.
    pub max_staging_bytes: u64,
    /// After this time, a capture lists all files before the freeze, as a check of the watch.
    #[serde(default)]
    pub full_scan_interval: Duration,
}

impl Default for CaptureLimits {
    fn default() -> Self {
        Self {
            freeze_timeout: FREEZE_TIMEOUT,
            attempts: FREEZE_ATTEMPTS,
            settle_time: Duration::from_secs(2),
            max_staging_bytes: u64::MAX,
            full_scan_interval: Duration::from_secs(24 * 3600),
        }
    }
}

/// Pauses the processes that write to the volumes.
pub trait Freeze {
    /// Returns the inode numbers of the files that the processes have mapped shared and writable. It is called both before and during a freeze.
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>>;

    /// Returns what may have changed in each directory since its cursor, including open and mapped files. It is called before every walk.
    fn changes(&mut self, volumes: &[(&Path, Option<Cursor>)]) -> Vec<Changes> {
        vec![Changes::default(); volumes.len()]
    }

    /// Returns once the processes have stopped. After an error, the capture retries and finally copies the files live.
    fn freeze(&mut self, timeout: Duration) -> Result<()>;

    /// Resumes the processes, and returns false if something resumed them earlier. It follows every call of [`Freeze::freeze`], also a failed one.
    fn thaw(&mut self) -> Result<bool>;
}

/// The [`Freeze`] for volumes that no process uses.
#[derive(Debug, Clone, Copy)]
pub struct NoFreeze;

impl Freeze for NoFreeze {
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>> {
        Ok(HashSet::new())
    }

    fn freeze(&mut self, _timeout: Duration) -> Result<()> {
        Ok(())
    }

    fn thaw(&mut self) -> Result<bool> {
        Ok(true)
    }
}

/// How far a capture is. It is reported a few times per second, and never during a freeze.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptureProgress {
    /// The bytes of changed files that have been read.
    pub read_bytes: u64,
    /// The expected final value of `read_bytes`. It grows when more files change.
    pub total_bytes: u64,
}

/// What a snapshot guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// All files are from one instant, as after a power failure.
    Crash,
    /// The files were read while they changed. A database may be corrupt.
    Live,
}

/// Why the last attempt at a crash-consistent capture failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LiveReason {
    /// The processes could not be frozen.
    FreezeFailed,
    /// Listing and staging the changed files took too long.
    FreezeTimeout,
    /// The disk has no room for a copy of the changed files.
    StagingFull,
    /// A process that was not frozen changed a file.
    UnfrozenWriter,
}

/// One volume's snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The name of the snapshot file.
    pub id: Id,
    /// The number of entries that are not directories.
    pub files: u64,
    /// The sum of the regular files' sizes.
    pub bytes: u64,
    /// The same without holes, and with hard-linked files counted once: about the space that a restore needs.
    pub data_bytes: u64,
    /// The size of all files that this capture created in the repository.
    pub uploaded_bytes: u64,
    /// The size of the files that were read only because of a new ctime, since no watch could rule out a write.
    pub touched_bytes: u64,
    /// The excluded patterns, and up to eight of the tagged caches.
    pub excluded: Vec<String>,
}

/// The result of a capture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    /// The request's capture ID, or that of the round's leader.
    pub id: String,
    /// The instant of the freeze, or the start of the live copy.
    pub time: SystemTime,
    /// What the snapshots guarantee.
    pub consistency: Consistency,
    /// Why the consistency is [`Consistency::Live`].
    pub live_reason: Option<LiveReason>,
    /// The longest of the freezes. It is zero if nothing had changed.
    pub frozen_for: Duration,
    /// An entry whose change the watch did not report, and the periodic full scan found. Earlier snapshots may lack that change.
    #[serde(skip)]
    pub missed_change: Option<PathBuf>,
    /// The snapshots, in the order of the request's volumes.
    pub snapshots: Vec<Snapshot>,
}

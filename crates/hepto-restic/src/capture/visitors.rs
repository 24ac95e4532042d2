//! The kinds of walk: measuring what changed, storing it, and staging it before and during a freeze.

use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::FileType;
use rustix::time::{ClockId, clock_gettime};

use super::chunker::{Chunker, Input, MIN_PAGE_BYTES};
use super::detection::ChangeDetection;
use super::entry::{FileData, Stat, Time};
use super::progress::Progress;
use super::request::LiveReason;
use super::scan::Visitor;
use super::staging::{Abort, Staging};
use crate::error::{Error, Result};

/// Longer than one tick of the kernel's coarse clock.
const MAX_TICK: Duration = Duration::from_millis(50);
/// A smaller file is cheap to read twice.
const MIN_DEFERRED_BYTES: u64 = 8 << 20;
/// Longer than the interval between a database's checkpoints.
const RECENT_WRITE: Duration = Duration::from_hours(1);

/// Selects the files to read before the freeze. Those that are still changing are left out, so that no intermediate version is uploaded.
#[derive(Clone, Copy)]
pub(super) struct PreCopy<'a> {
    pub detection: &'a ChangeDetection,
    /// Also leaves out large database files that were written recently: one more write would mean reading them twice.
    pub defers_databases: bool,
}

impl PreCopy<'_> {
    fn includes(&self, stat: &Stat) -> bool {
        let is_deferred = self.defers_databases
            && stat.kind() == FileType::RegularFile
            && stat.size >= MIN_DEFERRED_BYTES
            && stat.size.is_multiple_of(MIN_PAGE_BYTES)
            && stat.mtime > (SystemTime::now() - RECENT_WRITE).into();
        !is_deferred && self.detection.is_settled(stat)
    }
}

/// The entries that have to be read.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Backlog {
    /// Their size without holes.
    pub allocated_bytes: u64,
    /// The part that can be read before the freeze.
    pub settled_bytes: u64,
    pub settled_entries: u64,
    /// The part of `allocated_bytes` that is older than the previous backup.
    pub reread_bytes: u64,
}

pub(super) struct Measure<'a> {
    pub pre_copy: PreCopy<'a>,
    pub previous_backup: Time,
    pub backlog: Backlog,
}

impl Visitor for Measure<'_> {
    type Error = Error;

    fn should_read(&mut self, stat: &Stat) -> bool {
        let bytes = if stat.kind() == FileType::RegularFile {
            stat.size
        } else {
            0
        };
        let backlog = &mut self.backlog;
        backlog.allocated_bytes = backlog
            .allocated_bytes
            .saturating_add(bytes.min(stat.allocated_bytes));
        if stat.mtime < self.previous_backup && !self.pre_copy.detection.is_mapped(stat) {
            backlog.reread_bytes += bytes.min(stat.allocated_bytes);
        }
        if self.pre_copy.includes(stat) {
            backlog.settled_bytes = backlog.settled_bytes.saturating_add(bytes);
            backlog.settled_entries += 1;
        }
        false
    }

    fn read(&mut self, _: &File, _: &Path, stat: &Stat, _: &mut FileData) -> Result<u64> {
        Ok(stat.size)
    }
}

pub(super) struct Store<'a, 'p> {
    pub chunker: &'a mut Chunker,
    pub progress: &'a mut Progress<'p>,
    /// `None` reads all files.
    pub pre_copy: Option<PreCopy<'a>>,
}

impl Visitor for Store<'_, '_> {
    type Error = Error;

    fn should_read(&mut self, stat: &Stat) -> bool {
        self.pre_copy.is_none_or(|pre_copy| pre_copy.includes(stat))
    }

    fn read(&mut self, file: &File, path: &Path, stat: &Stat, data: &mut FileData) -> Result<u64> {
        let input = Input {
            file,
            start: 0,
            reflink: None,
        };
        self.chunker.store(input, path, stat, data, self.progress)
    }
}

/// Prepares the large files that the freeze will have to stage.
pub(super) struct PreStage<'a>(pub &'a mut Staging);

impl Visitor for PreStage<'_> {
    type Error = Abort;

    fn should_read(&mut self, _: &Stat) -> bool {
        false
    }

    fn read(&mut self, _: &File, _: &Path, stat: &Stat, _: &mut FileData) -> Result<u64, Abort> {
        Ok(stat.size)
    }

    fn should_prefetch(&mut self, stat: &Stat) -> bool {
        self.0.should_pre_stage(stat)
    }

    fn prefetch(&mut self, file: &File, path: &Path, stat: &Stat) -> Result<(), Abort> {
        self.0.pre_stage(file, path, stat)
    }
}

/// Copies what changed, and verifies that no entry changes between the start of the walk and its visit.
pub(super) struct Stage<'a> {
    pub staging: &'a mut Staging,
    pub period: &'a FreezePeriod,
}

pub(super) struct FreezePeriod {
    deadline: Instant,
    /// A ctime in this range was set during the freeze.
    frozen: Range<Time>,
}

impl FreezePeriod {
    /// Call this once the processes are frozen.
    pub fn new(deadline: Instant) -> Self {
        // The kernel takes ctimes from its coarse clock. After the next tick, later writes can be told from earlier ones.
        let now = SystemTime::now();
        let waiting_since = Instant::now();
        while coarse_time() <= now.into() && waiting_since.elapsed() < MAX_TICK {
            sleep(Duration::from_millis(1));
        }
        let end = now + deadline.saturating_duration_since(waiting_since) + MAX_TICK;
        Self {
            deadline,
            frozen: coarse_time().max(now.into())..end.into(),
        }
    }
}

impl Visitor for Stage<'_> {
    type Error = Abort;

    /// Only a loaded entry knows its staged copy.
    const MAX_LOADED_ENTRIES: usize = usize::MAX;

    fn should_read(&mut self, _: &Stat) -> bool {
        true
    }

    fn read(
        &mut self,
        file: &File,
        path: &Path,
        stat: &Stat,
        data: &mut FileData,
    ) -> Result<u64, Abort> {
        data.staged_at = Some(self.staging.add(file, path, stat, self.period.deadline)?);
        // On a file system with coarse timestamps, only the size shows a truncation.
        if Stat::of(file).map_err(Error::io("inspect", path))?.size != stat.size {
            return Err(Abort::Retry(LiveReason::UnfrozenWriter));
        }
        Ok(stat.size)
    }

    fn check(&mut self, stat: Option<&Stat>) -> Result<(), Abort> {
        if Instant::now() >= self.period.deadline {
            Err(Abort::Retry(LiveReason::FreezeTimeout))
        } else if stat.is_none_or(|stat| self.period.frozen.contains(&stat.ctime)) {
            Err(Abort::Retry(LiveReason::UnfrozenWriter))
        } else {
            Ok(())
        }
    }
}

fn coarse_time() -> Time {
    let time = clock_gettime(ClockId::RealtimeCoarse);
    Time(time.tv_sec, time.tv_nsec as u32)
}

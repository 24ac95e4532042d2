//! Captures several volumes at one instant.
//!
//! 1. **Pre-copy.** While the pods run, read and upload the files that changed and have since settled.
//! 2. **Freeze.** Examine the files that the watch reported, or else all, and copy those that changed to a staging file. This does not use the
//!    network, and is skipped if nothing has changed since the last capture.
//! 3. **Upload.** After the thaw, upload the staged files, the trees, the index and, last, the snapshot files.
//!
//! A freeze that fails is retried, unless that would repeat a large copy in vain.
//! After the last attempt, the files are read live and the snapshots are labelled so.
//! A file that cannot be read fails the capture: a snapshot is complete or does not exist.

mod audit;
mod builder;
mod chunker;
mod codec;
mod detection;
mod entry;
mod excluded;
mod extents;
mod failed_copy;
mod file_cache;
mod index;
mod index_cache;
mod leader;
mod manifest;
mod parents;
mod progress;
mod records;
mod reflink;
mod request;
mod round;
mod scan;
mod seed;
mod spool;
mod staging;
#[cfg(test)]
mod tests;
mod tree;
mod visitors;
mod volume;
mod writer;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

pub use builder::SnapshotBuilder;
pub use file_cache::is_file_cache;
pub use index_cache::is_index_cache;
pub use request::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Freeze, LiveReason,
    NoFreeze, RereadLimit, Snapshot, Source,
};
pub use round::{Round, capture_shared, inherit_cache};
pub use seed::{Slice, seed};
pub use spool::read_spool;

use crate::error::{Error, Result};
use detection::ChangeDetection;
use failed_copy::{FailedCopy, MIN_COSTLY_BYTES, memory_bytes};
use hepto_base::Timestamp;
use manifest::Manifest;
use progress::Progress;
use staging::{Abort, Staging};
use visitors::{Backlog, FreezePeriod, PreStage, Stage};
use volume::Volume;
use writer::Writer;

/// Each pass copies what changed during the one before.
const MAX_PRE_COPY_PASSES: u32 = 4;
/// Staging this little takes milliseconds, which is cheaper than another pass over all files.
const MAX_SKIPPED_BYTES: u64 = 4 << 20;
const MAX_SKIPPED_ENTRIES: u64 = 64;
/// Each pass writes back what was dirtied during the one before. After a short one, little is left for the freeze.
const MAX_WRITEBACK_PASSES: u32 = 8;
const SHORT_WRITEBACK: Duration = Duration::from_millis(100);

/// Creates one snapshot of each volume, all from the same instant.
///
/// It runs on the calling thread. After an error, calling it again skips what the repositories have indexed.
pub fn capture(
    request: &CaptureRequest,
    freeze: &mut dyn Freeze,
    progress: &mut dyn FnMut(CaptureProgress),
) -> Result<Capture> {
    let (manifest, writers) = read_volumes(request, open_writers(request)?, freeze, progress)?;
    manifest.upload(request, writers)
}

fn open_writers(request: &CaptureRequest) -> Result<Vec<Writer>> {
    request.volumes.iter().map(Writer::open).collect()
}

/// Passes every new blob to the writers, and saves the file caches.
fn read_volumes(
    request: &CaptureRequest,
    writers: Vec<Writer>,
    freeze: &mut dyn Freeze,
    progress: &mut dyn FnMut(CaptureProgress),
) -> Result<(Manifest, Vec<Writer>)> {
    let mut group = Group::open(request, writers, freeze, progress)?;
    let result = group.capture();
    for volume in &mut group.volumes {
        volume.save_cache();
    }
    let writers = (group.volumes.into_iter()).map(|volume| volume.chunker.writer);
    Ok((result?, writers.collect()))
}

/// A staging file, and the indexes of the volumes that use it.
struct StagingArea {
    staging: Staging,
    volumes: Vec<usize>,
}

struct Group<'a> {
    request: &'a CaptureRequest,
    volumes: Vec<Volume>,
    freeze: &'a mut dyn Freeze,
    progress: Progress<'a>,
    frozen_for: Duration,
}

impl<'a> Group<'a> {
    fn open(
        request: &'a CaptureRequest,
        writers: Vec<Writer>,
        freeze: &'a mut dyn Freeze,
        progress: &'a mut dyn FnMut(CaptureProgress),
    ) -> Result<Self> {
        let sources = request.volumes.iter().zip(writers);
        let volumes = sources.map(|(source, writer)| Volume::open(source, writer));
        Ok(Self {
            request,
            volumes: volumes.collect::<Result<_>>()?,
            freeze,
            progress: Progress::new(progress),
            frozen_for: Duration::ZERO,
        })
    }

    fn capture(&mut self) -> Result<Manifest> {
        let limits = self.request.limits;
        let (mut backlog, time) = self.first_measure()?;
        if self.volumes.iter().all(Volume::is_unchanged) {
            return self.finish(time, None);
        }
        let mut reason = LiveReason::FreezeFailed;
        let previous = FailedCopy::load(&self.request.volumes);
        let mut failed_copy = previous;
        for attempt in 0..limits.attempts {
            if attempt > 0 {
                sleep(limits.settle_time);
                for volume in &mut self.volumes {
                    volume.defers_databases &= attempt + 1 < limits.attempts;
                }
                backlog = self.measure()?;
            }
            self.pre_copy(backlog, attempt > 0)?;
            let bytes = self.bytes_to_copy();
            if let Some(failure) = failed_copy
                && failure.rules_out(bytes, memory_bytes(), SystemTime::now())
            {
                reason = failure.reason;
                // The files of pods that have just stopped settle before the second attempt.
                if attempt == 0 {
                    continue;
                }
                break;
            }
            match self.stage() {
                Ok((areas, time)) => {
                    self.store_staged(areas)?;
                    return self.finish(time, None);
                }
                Err(Abort::Retry(failure)) => reason = failure,
                Err(Abort::Fatal(error)) => return Err(error),
            }
            let is_lasting = reason == LiveReason::FreezeTimeout || attempt + 1 == limits.attempts;
            if is_lasting && let Some(failure) = FailedCopy::new(reason, bytes, previous) {
                failure.save(&self.request.volumes);
                failed_copy = Some(failure);
            }
            if reason == LiveReason::StagingFull {
                // Consistency matters more than sharing, so the spools give up their space.
                for volume in &mut self.volumes {
                    volume.chunker.writer.drain_spool(&mut drop)?;
                }
            }
            tracing::debug!(?reason, attempt, "no crash-consistent capture");
        }
        let time = SystemTime::now();
        self.store_files(false)?;
        self.finish(time, Some(reason))
    }

    fn change_detection(&mut self) -> Result<ChangeDetection> {
        let start = SystemTime::now();
        Ok(ChangeDetection::new(
            start,
            self.request.limits.settle_time,
            self.freeze.mapped_inodes()?,
        ))
    }

    fn query_changes(&mut self) {
        let volumes = self.volumes.iter();
        let cursors: Vec<_> = volumes
            .map(|volume| (&*volume.path, volume.cache.cursor))
            .collect();
        let changes = self.freeze.changes(&cursors);
        for (volume, changes) in self.volumes.iter_mut().zip(changes) {
            volume.changes = changes;
        }
    }

    /// Returns how much a freeze would stage without reflinks.
    fn bytes_to_copy(&self) -> u64 {
        let copied = self.volumes.iter().filter(|volume| !volume.has_reflinks);
        copied.map(|volume| volume.backlog.allocated_bytes).sum()
    }

    /// Includes the periodic full scan. Also returns an instant at which the current entries matched their files.
    fn first_measure(&mut self) -> Result<(Backlog, SystemTime)> {
        let time = SystemTime::now();
        let now = Timestamp::from(time);
        let interval = self.request.limits.full_scan_interval;
        for volume in &mut self.volumes {
            volume.audit.is_due = now.abs_diff(volume.cache.scanned_at) >= interval;
        }
        let mut backlog = self.measure()?;
        // A full scan may take minutes. What changed meanwhile must not be left for the freeze.
        let mut caches = self.volumes.iter().map(|volume| &volume.cache);
        if caches.any(|cache| cache.cursor.is_some() && cache.scanned_at >= now) {
            backlog = self.measure()?;
        }
        Ok((backlog, time))
    }

    /// Scans the volumes, which also loads their inodes into the kernel's cache before the freeze needs them.
    fn measure(&mut self) -> Result<Backlog> {
        let detection = self.change_detection()?;
        self.query_changes();
        let mut sum = Backlog::default();
        for volume in &mut self.volumes {
            volume.measure(&detection)?;
            let backlog = volume.backlog;
            sum.allocated_bytes = sum.allocated_bytes.saturating_add(backlog.allocated_bytes);
            sum.settled_bytes = sum.settled_bytes.saturating_add(backlog.settled_bytes);
            sum.settled_entries += backlog.settled_entries;
        }
        self.check_growth()?;
        self.check_rereads()?;
        self.progress.set_remaining(sum.allocated_bytes);
        Ok(sum)
    }

    /// Reports the volume that would delay the others most.
    fn check_rereads(&self) -> Result<()> {
        let exceeding = self.volumes.iter().enumerate().filter(|(index, volume)| {
            let limit = self.request.volumes[*index].reread_limit;
            limit.is_some_and(|limit| volume.backlog.reread_bytes > limit.bytes)
        });
        match exceeding.max_by_key(|(_, volume)| volume.backlog.reread_bytes) {
            Some((index, volume)) if self.volumes.len() > 1 => Err(Error::Reread {
                index,
                data_bytes: volume.data_bytes(),
                reread_bytes: volume.backlog.reread_bytes,
                touched_bytes: volume.audit.touched_bytes,
            }),
            _ => Ok(()),
        }
    }

    fn check_growth(&self) -> Result<()> {
        for (index, volume) in self.volumes.iter().enumerate() {
            let data_bytes = volume.data_bytes();
            let limit = self.request.volumes[index].max_data_bytes;
            if limit.is_some_and(|limit| data_bytes > limit) {
                return Err(Error::Grown { index, data_bytes });
            }
        }
        Ok(())
    }

    fn store_files(&mut self, only_settled: bool) -> Result<()> {
        let detection = self.change_detection()?;
        self.query_changes();
        self.volumes
            .iter_mut()
            .try_for_each(|volume| volume.store_files(&detection, only_settled, &mut self.progress))
    }

    /// A retry leaves as little as possible for the freeze.
    fn pre_copy(&mut self, mut backlog: Backlog, is_retry: bool) -> Result<()> {
        for pass in 0..MAX_PRE_COPY_PASSES {
            let is_small = backlog.settled_bytes <= MAX_SKIPPED_BYTES
                && backlog.settled_entries <= MAX_SKIPPED_ENTRIES;
            // With a watch a pass is cheap, and spares the freeze a seek for each file that is not in the page cache.
            let is_worthwhile = backlog.settled_entries > 0
                && (self.volumes.iter()).all(|volume| volume.cache.cursor.is_some());
            if is_small && !(pass == 0 && (is_retry || is_worthwhile)) {
                break;
            }
            self.store_files(true)?;
            let before = backlog.allocated_bytes;
            backlog = self.measure()?;
            // The files change as fast as they are read.
            if backlog.settled_bytes >= MIN_COSTLY_BYTES && backlog.allocated_bytes >= before {
                break;
            }
        }
        Ok(())
    }

    fn create_staging_areas(&self) -> Result<Vec<StagingArea>, Abort> {
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (index, volume) in self.volumes.iter().enumerate() {
            let key = (&volume.staging, volume.has_reflinks);
            groups.entry(key).or_default().push(index);
        }
        let max_bytes = self.request.limits.max_staging_bytes;
        let mut areas = Vec::new();
        for ((directory, has_reflinks), volumes) in groups {
            let backlogs = volumes.iter().map(|index| self.volumes[*index].backlog);
            let bytes = backlogs.map(|backlog| backlog.allocated_bytes).sum();
            let staging = Staging::new(directory, has_reflinks, bytes, max_bytes)?;
            areas.push(StagingArea { staging, volumes });
        }
        Ok(areas)
    }

    fn pre_stage(&mut self, areas: &mut [StagingArea]) -> Result<(), Abort> {
        let mut pending: Vec<_> = areas
            .iter_mut()
            .filter(|area| area.staging.needs_pre_staging())
            .collect();
        for _ in 0..MAX_WRITEBACK_PASSES {
            if pending.is_empty() {
                break;
            }
            let detection = self.change_detection()?;
            self.query_changes();
            let start = Instant::now();
            for area in &mut pending {
                for index in &area.volumes {
                    self.volumes[*index].scan(&detection, &mut PreStage(&mut area.staging))?;
                }
            }
            pending.retain(|area| area.staging.has_reflinks && start.elapsed() > SHORT_WRITEBACK);
        }
        Ok(())
    }

    fn store_staged(&mut self, areas: Vec<StagingArea>) -> Result<()> {
        for area in areas {
            for index in area.volumes {
                self.volumes[index].store_staged(&area.staging, &mut self.progress)?;
            }
        }
        Ok(())
    }

    /// Makes one attempt, and returns the staged files and the instant that they are from.
    fn stage(&mut self) -> Result<(Vec<StagingArea>, SystemTime), Abort> {
        let mut areas = self.create_staging_areas()?;
        self.pre_stage(&mut areas)?;
        let start = Instant::now();
        let result = self.freeze_and_stage(&mut areas, start + self.request.limits.freeze_timeout);
        let stayed_frozen = self.freeze.thaw().map_err(Abort::Fatal)?;
        self.frozen_for = self.frozen_for.max(start.elapsed());
        let time = result?;
        if !stayed_frozen {
            return Err(Abort::Retry(LiveReason::FreezeTimeout));
        }
        Ok((areas, time))
    }

    fn freeze_and_stage(
        &mut self,
        areas: &mut [StagingArea],
        deadline: Instant,
    ) -> Result<SystemTime, Abort> {
        if let Err(error) = self.freeze.freeze(self.request.limits.freeze_timeout) {
            tracing::info!(%error, "cannot freeze the pods");
            return Err(Abort::Retry(LiveReason::FreezeFailed));
        }
        let time = SystemTime::now();
        let detection = self.change_detection()?;
        // The watch is queried after this, so an unfrozen writer's change is either reported or later than the captured instant.
        let period = &FreezePeriod::new(deadline);
        self.query_changes();
        for StagingArea { staging, volumes } in areas {
            for index in volumes {
                self.volumes[*index].scan(&detection, &mut Stage { staging, period })?;
            }
        }
        Ok(time)
    }

    fn finish(&mut self, time: SystemTime, live_reason: Option<LiveReason>) -> Result<Manifest> {
        let parts = self.volumes.iter_mut().map(Volume::store_trees);
        let parts = parts.collect::<Result<_>>()?;
        self.progress.set_remaining(0);
        let capture = Capture {
            id: self.request.capture_id.clone(),
            time,
            consistency: live_reason.map_or(Consistency::Crash, |_| Consistency::Live),
            live_reason,
            frozen_for: self.frozen_for,
            missed_change: (self.volumes.iter_mut())
                .find_map(|volume| volume.audit.missed_change.take()),
            snapshots: Vec::new(),
        };
        Ok(Manifest { capture, parts })
    }
}

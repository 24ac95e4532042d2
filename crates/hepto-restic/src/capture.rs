//! Captures several volumes at one instant.
//!
//! 1. **Pre-copy.** While the pods run, read and upload the files that changed and have since settled.
//! 2. **Freeze.** Examine the files that the watch reported, or else all, and copy those that changed to a staging file. This does not use the
//!    network, and is skipped if nothing has changed since the last capture.
//! 3. **Upload.** After the thaw, upload the staged files, the trees, the index and, last, the snapshot files.
//!
//! A freeze that fails is retried. After the last attempt, the files are read live and the snapshots are labelled so.
//! A file that cannot be read fails the capture: a snapshot is complete or does not exist.

mod audit;
mod chunker;
mod codec;
mod entry;
mod excluded;
mod file_cache;
mod index;
mod index_cache;
mod leader;
mod manifest;
mod parents;
mod progress;
mod records;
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

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

pub use file_cache::is_file_cache;
pub use index_cache::is_index_cache;
pub use request::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Freeze, LiveReason,
    NoFreeze, Snapshot, Source,
};
pub use round::{Round, capture_shared};
pub use seed::{Slice, seed};
pub use spool::read_spool;

use crate::error::{Error, Result};
use entry::Time;
use manifest::Manifest;
use progress::Progress;
use scan::{ChangeDetection, Visitor};
use staging::{Abort, Staging};
use visitors::{Backlog, Measure, PreStage, Stage};
use volume::Volume;
use writer::Writer;

/// Each pass copies what changed during the one before.
const MAX_PRE_COPY_PASSES: u32 = 4;
/// Staging this little takes milliseconds, which is cheaper than another pass over all files.
const MAX_SKIPPED_BYTES: u64 = 4 << 20;
const MAX_SKIPPED_ENTRIES: u64 = 64;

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
    group.volumes.iter_mut().for_each(Volume::save_cache);
    let writers = (group.volumes.into_iter()).map(|volume| volume.chunker.writer);
    Ok((result?, writers.collect()))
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
        for attempt in 0..limits.attempts {
            if attempt > 0 {
                sleep(limits.settle_time);
                backlog = self.measure()?;
            }
            backlog = self.pre_copy(backlog, attempt > 0)?;
            match self.stage(backlog) {
                Ok((staging, time)) => {
                    for volume in &mut self.volumes {
                        volume.store_staged(&staging, &mut self.progress)?;
                    }
                    drop(staging);
                    return self.finish(time, None);
                }
                Err(Abort::Retry(failure)) => reason = failure,
                Err(Abort::Fatal(error)) => return Err(error),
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
        let cursors = Vec::from_iter(volumes.map(|volume| (&*volume.path, volume.cache.cursor)));
        let changes = self.freeze.changes(&cursors);
        for (volume, changes) in self.volumes.iter_mut().zip(changes) {
            volume.changes = changes;
        }
    }

    fn scan<V: Visitor>(
        &mut self,
        detection: &ChangeDetection,
        visitor: &mut V,
    ) -> Result<(), V::Error> {
        self.query_changes();
        let mut volumes = self.volumes.iter_mut();
        volumes.try_for_each(|volume| volume.scan(detection, visitor))
    }

    /// Includes the periodic full scan. Also returns an instant at which the current entries matched their files.
    fn first_measure(&mut self) -> Result<(Backlog, SystemTime)> {
        let time = SystemTime::now();
        let now = Time::from(time).0.cast_unsigned();
        let interval = self.request.limits.full_scan_interval.as_secs();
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
        let mut visitor = Measure {
            detection: &detection,
            backlog: Backlog::default(),
        };
        self.scan(&detection, &mut visitor)?;
        self.check_growth()?;
        self.progress.set_remaining(visitor.backlog.allocated_bytes);
        Ok(visitor.backlog)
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

    /// Returns what is left for the freeze. A retry leaves it as little as possible.
    fn pre_copy(&mut self, mut backlog: Backlog, is_retry: bool) -> Result<Backlog> {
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
            backlog = self.measure()?;
        }
        Ok(backlog)
    }

    /// Makes one attempt, and returns the staged files and the instant that they are from.
    fn stage(&mut self, backlog: Backlog) -> Result<(Staging, SystemTime), Abort> {
        let limits = self.request.limits;
        let mut staging = Staging::new(
            &self.request.staging,
            backlog.allocated_bytes,
            limits.max_staging_bytes,
        )?;
        if staging.needs_pre_staging() {
            let detection = self.change_detection()?;
            let mut visitor = PreStage(&mut staging);
            self.scan(&detection, &mut visitor)?;
        }
        let start = Instant::now();
        let result = self.freeze_and_stage(&mut staging, start + limits.freeze_timeout);
        let stayed_frozen = self.freeze.thaw().map_err(Abort::Fatal)?;
        self.frozen_for = self.frozen_for.max(start.elapsed());
        let time = result?;
        if !stayed_frozen {
            return Err(Abort::Retry(LiveReason::FreezeTimeout));
        }
        Ok((staging, time))
    }

    fn freeze_and_stage(
        &mut self,
        staging: &mut Staging,
        deadline: Instant,
    ) -> Result<SystemTime, Abort> {
        if let Err(error) = self.freeze.freeze(self.request.limits.freeze_timeout) {
            tracing::info!(%error, "cannot freeze the pods");
            return Err(Abort::Retry(LiveReason::FreezeFailed));
        }
        let time = SystemTime::now();
        let detection = self.change_detection()?;
        // The watch is queried after this, so an unfrozen writer's change is either reported or later than the captured instant.
        let mut visitor = Stage::new(staging, deadline);
        self.scan(&detection, &mut visitor)?;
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

//! Captures several volumes at one instant.
//!
//! 1. **Pre-copy.** While the pods run, read and upload the files that changed and have since settled.
//! 2. **Freeze.** List all files, and copy those that are still changing to a staging file. This does not use the network.
//! 3. **Upload.** After the thaw, upload the staged files, the trees, the index and, last, the snapshot files.
//!
//! A freeze that fails is retried. After the last attempt, the files are read live and the snapshots are labelled so.
//! A file that cannot be read fails the capture: a snapshot is complete or does not exist.

mod chunker;
mod entry;
mod file_cache;
mod index;
mod progress;
mod request;
mod scan;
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
pub use request::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Freeze, LiveReason,
    NoFreeze, Snapshot, Source,
};

use crate::error::Result;
use crate::repository::SNAPSHOT_ROOT;
use entry::Time;
use index::Hex;
use progress::Progress;
use scan::ChangeDetection;
use staging::{Abort, Staging};
use visitors::{Backlog, Measure, PreStage, Stage};
use volume::Volume;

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
    let volumes = request
        .volumes
        .iter()
        .map(Volume::open)
        .collect::<Result<_>>()?;
    let mut group = Group {
        request,
        volumes,
        freeze,
        progress: Progress::new(progress),
        frozen_for: Duration::ZERO,
    };
    let result = group.capture();
    group.volumes.iter().for_each(Volume::save_cache);
    result
}

struct Group<'a> {
    request: &'a CaptureRequest,
    volumes: Vec<Volume>,
    freeze: &'a mut dyn Freeze,
    progress: Progress<'a>,
    frozen_for: Duration,
}

impl Group<'_> {
    fn capture(&mut self) -> Result<Capture> {
        let limits = self.request.limits;
        let mut backlog = self.measure()?;
        self.volumes.iter_mut().for_each(Volume::mark_cache_current);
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

    /// Lists the volumes, which also loads their inodes into the kernel's cache before the freeze needs them.
    fn measure(&mut self) -> Result<Backlog> {
        let detection = self.change_detection()?;
        let mut visitor = Measure {
            detection: &detection,
            backlog: Backlog::default(),
        };
        self.volumes
            .iter_mut()
            .try_for_each(|volume| volume.scan(&detection, &mut visitor))?;
        self.progress.set_remaining(visitor.backlog.allocated_bytes);
        Ok(visitor.backlog)
    }

    fn store_files(&mut self, only_settled: bool) -> Result<()> {
        let detection = self.change_detection()?;
        self.volumes
            .iter_mut()
            .try_for_each(|volume| volume.store_files(&detection, only_settled, &mut self.progress))
    }

    /// Returns what is left for the freeze. A retry leaves it as little as possible.
    fn pre_copy(&mut self, mut backlog: Backlog, is_retry: bool) -> Result<Backlog> {
        for pass in 0..MAX_PRE_COPY_PASSES {
            let is_small = backlog.settled_bytes <= MAX_SKIPPED_BYTES
                && backlog.settled_entries <= MAX_SKIPPED_ENTRIES;
            if is_small && !(is_retry && pass == 0) {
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
            self.volumes
                .iter_mut()
                .try_for_each(|volume| volume.scan(&detection, &mut visitor))?;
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
        let mut visitor = Stage::new(staging, deadline);
        self.volumes
            .iter_mut()
            .try_for_each(|volume| volume.scan(&detection, &mut visitor))?;
        Ok(time)
    }

    fn finish(&mut self, time: SystemTime, live_reason: Option<LiveReason>) -> Result<Capture> {
        let (consistency, tag) = match live_reason {
            None => (Consistency::Crash, "crash-consistent"),
            Some(_) => (Consistency::Live, "live"),
        };
        let mut tags = vec![
            format!("capture={}", self.request.capture_id),
            tag.to_owned(),
        ];
        tags.extend_from_slice(&self.request.tags);
        // The snapshot files come last, so that a failure rarely leaves only some of them.
        let trees = self
            .volumes
            .iter_mut()
            .map(Volume::store_trees)
            .collect::<Result<Vec<_>>>()?;
        let mut snapshots = Vec::new();
        for (volume, tree) in self.volumes.iter_mut().zip(trees) {
            snapshots.push(volume.upload_snapshot(&serde_json::json!({
                "time": Time::from(time),
                "tree": Hex(tree),
                "paths": [format!("/{SNAPSHOT_ROOT}")],
                "hostname": self.request.hostname,
                "tags": tags,
                "program_version": concat!("hepto-node ", env!("CARGO_PKG_VERSION")),
            }))?);
        }
        self.progress.set_remaining(0);
        Ok(Capture {
            time,
            consistency,
            live_reason,
            frozen_for: self.frozen_for,
            snapshots,
        })
    }
}

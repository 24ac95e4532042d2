//! The jobs that send a backup.

use std::time::{Duration, UNIX_EPOCH};

use hepto_restic::{CaptureLimits, RereadLimit, TRIGGERED_SUFFIX};
use hepto_volume::clock::{self, boot_time};
use hepto_volume::core::node::{Capture, CopyId};
use hepto_volume::fence::hide;
use hepto_volume::model::{FirstBackup, JobError, Phase, Progress, Snapshot, SnapshotKind};
use hepto_volume::repository::message::Append;
use hepto_volume::system::random;

use super::{CACHE_DIR, Context, Output};
use crate::service::error::{Error, Result};
use crate::service::postgresql_files;
use crate::service::round::cache_name;
use crate::service::settings::copy_path;
use crate::service::state::{Running, Work};
use crate::worker::Task;
use crate::worker::backup::{Backup, BackupResult, BackupVolume};

/// A file that was written just before a backup is read by the next one too. That is routine for a database.
const REREAD_MARGIN: Duration = Duration::from_secs(10);

impl Context<'_> {
    pub(super) fn back_up(
        &self,
        capture: &Capture,
        kind: SnapshotKind,
        copy: Option<CopyId>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Output> {
        let shared = self.0.shared;
        let to = &capture.to;
        let is_own = |job: &&Running| job.cancel.is_same(self.0.cancel);
        let job = shared.state().running.iter().find(is_own).cloned();
        let job = job.ok_or(Error::Cancelled)?;
        let mut volumes = Vec::new();
        for &(id, epoch) in &capture.volumes {
            let (volume, sandbox, paths) = self.locate(id, copy)?;
            let caches = shared.settings.work_directory(&sandbox, CACHE_DIR);
            let cache = caches.join(cache_name(id, to));
            let directory = paths.marked.directory;
            if copy.is_none() && volume.claim().is_some() {
                // A fence renames the directory, and an unreadable one shows nothing.
                let location = hide::locate(&directory);
                if location.is_dir() {
                    let has_postgresql = postgresql_files::exist_in(&location);
                    shared.state().facts(id).has_postgresql = Some(has_postgresql);
                }
            }
            let password = self.password(id)?;
            let append = Append {
                kind,
                epoch,
                password,
            };
            let may_seed = kind == SnapshotKind::Regular && shared.state().may_seed(id, to);
            let sent = shared.state().facts(id).sent.clone();
            let exclusions = shared.state().node.exclusions(id);
            let previous = if may_seed { sent.get(to) } else { None };
            // Growth counts, and not changed files, since a large database changes all the time.
            let max_data_bytes = previous.map(|previous| {
                previous
                    .data_bytes()
                    .saturating_add(shared.settings.slice.bytes)
            });
            let reread_limit = previous.map(|previous| RereadLimit {
                modified_before: UNIX_EPOCH
                    + Duration::from_secs(previous.data_time().0).saturating_sub(REREAD_MARGIN),
                bytes: shared.settings.slice.bytes,
            });
            volumes.push(match copy {
                None => BackupVolume {
                    id,
                    append,
                    // An entry of node.data may be a symlink, and mount tables show its target.
                    sandbox_path: match volume.claim() {
                        Some(_) => volume.path,
                        None => directory.canonicalize().unwrap_or(volume.path),
                    },
                    directory,
                    record: Some(paths.marked.record),
                    other_caches: sent
                        .into_keys()
                        .map(|node| caches.join(cache_name(id, &node)))
                        .collect(),
                    may_seed,
                    max_data_bytes,
                    reread_limit,
                    staging: paths.work,
                    exclusions,
                    cache,
                },
                Some(copy) => BackupVolume {
                    id,
                    append,
                    directory: copy_path(&directory, copy),
                    sandbox_path: copy_path(&volume.path, copy),
                    record: None,
                    other_caches: Vec::new(),
                    may_seed,
                    max_data_bytes: None,
                    reread_limit: None,
                    staging: paths.work,
                    exclusions,
                    cache: cache.with_added_extension(copy.to_string()),
                },
            });
        }
        let sandbox = shared.state().sandbox.clone().ok_or(JobError::NoSandbox)?;
        let task = Task::Backup(Backup {
            route: shared.requests.members().route(to)?,
            sandbox,
            hostname: shared.settings.name.to_string(),
            capture_id: self.capture_id(&job),
            agreed_time: clock::agreed(),
            limits: self.limits(capture, kind),
            slice: shared.settings.slice,
            is_seed: matches!(job.work, Work::Seed(_)),
            round: job.round.as_ref().map(|round| round.request(capture)),
            volumes,
        });
        let result = self.0.run(task, &mut |value| {
            progress(value);
            self.set_first_backup_progress(&job.work, capture, copy.is_none().then_some(value));
        });
        self.set_first_backup_progress(&job.work, capture, None);
        let record_touched = |id, bytes: u64| {
            if bytes > shared.settings.slice.bytes {
                shared.changes.record_reread(id);
            }
        };
        Ok(match result? {
            BackupResult::Committed {
                backup,
                touched_bytes,
            } => {
                for ((id, _), bytes) in capture.volumes.iter().zip(touched_bytes) {
                    record_touched(*id, bytes);
                }
                Output::Backup(backup)
            }
            BackupResult::Reread {
                volume,
                progress,
                touched_bytes,
            } => {
                record_touched(volume, touched_bytes);
                Output::NeedsSeeds(vec![(volume, progress)])
            }
            BackupResult::NeedsSeeds(volumes) => {
                // Their repositories have no snapshot.
                for (id, _) in &volumes {
                    shared.state().facts(*id).sent.remove(to);
                }
                Output::NeedsSeeds(volumes)
            }
            BackupResult::Grown(id, total) => {
                let previous = shared
                    .state()
                    .facts(id)
                    .sent
                    .get(to)
                    .map(Snapshot::data_bytes);
                let done = previous.unwrap_or(0);
                Output::NeedsSeeds(vec![(id, Progress { done, total })])
            }
            BackupResult::Slice { is_last } => Output::Slice { is_last },
        })
    }

    /// The last backup of a directory lists all files, because no later one could find an unreported change.
    fn limits(&self, capture: &Capture, kind: SnapshotKind) -> CaptureLimits {
        let state = self.0.shared.state();
        let mut limits = self.0.shared.settings.limits;
        let volumes = capture.volumes.iter();
        let mut assignments = volumes.filter_map(|(id, _)| state.node.assignment(*id));
        let is_stopped = assignments.any(|own| own.version.phase != Phase::Active);
        if is_stopped || kind != SnapshotKind::Regular {
            limits.full_scan_interval = Duration::ZERO;
        }
        limits
    }

    /// Returns a random ID for a job's capture, marked if the backup is triggered.
    fn capture_id(&self, job: &Running) -> String {
        let state = self.0.shared.state();
        let (captures, _) = state.captures_and_seeds();
        let is_triggered = captures.into_iter().any(|(capture, interval)| {
            let interval = state.backup_interval(&capture, interval);
            (state.schedule).is_triggered(&capture, interval, job.started.boot)
                && job.work == Work::Scheduled(capture)
        });
        let suffix = if is_triggered { TRIGGERED_SUFFIX } else { "" };
        format!("{:016x}{:016x}{suffix}", random(), random())
    }

    /// Later backups have no progress in the report, since every change of it costs traffic.
    fn set_first_backup_progress(&self, job: &Work, capture: &Capture, progress: Option<Progress>) {
        let state = &mut *self.0.shared.state();
        let to = &capture.to;
        for (id, _) in &capture.volumes {
            let facts = state.node.facts.volumes.entry(*id).or_default();
            let value = match (state.seeds.get(*id, to), progress) {
                (Some(seed), Some(progress))
                    if progress.total > 0 && matches!(job, Work::Seed(_)) =>
                {
                    Some(seed.advance(progress, boot_time()))
                }
                // What a seed has uploaded stays there.
                (Some(_), _) => facts.first_backups.get(to).map(|last| FirstBackup {
                    remaining_s: match job {
                        Work::Seed(_) => last.remaining_s,
                        _ => None,
                    },
                    ..*last
                }),
                (None, _) if facts.sent.contains_key(to) => None,
                (None, _) => progress.map(Into::into),
            };
            match value {
                Some(value) => facts.first_backups.insert(to.clone(), value),
                None => facts.first_backups.remove(to),
            };
        }
    }
}

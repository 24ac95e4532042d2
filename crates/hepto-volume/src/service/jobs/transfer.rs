//! The jobs that send a backup.

use std::path::PathBuf;

use hepto_restic::TRIGGERED_SUFFIX;

use super::{CACHE_DIR, Context, Output};
use crate::core::node::{Capture, CopyId};
use crate::model::{JobError, Progress, SnapshotKind};
use crate::repository::message::Append;
use crate::service::error::Result;
use crate::service::settings::copy_path;
use crate::service::state::Work;
use crate::system::random;
use crate::worker::Task;
use crate::worker::backup::{Backup, BackupVolume};

impl Context<'_> {
    pub(super) fn back_up(
        &self,
        capture: &Capture,
        kind: SnapshotKind,
        copy: Option<CopyId>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Output> {
        let (shared, to) = (self.0.shared, &capture.to);
        let (mut volumes, mut staging) = (Vec::new(), PathBuf::new());
        for &(id, epoch) in &capture.volumes {
            let (volume, sandbox, paths) = self.locate(id, copy)?;
            let caches = shared.settings.work_directory(&sandbox, CACHE_DIR);
            let cache = caches.join(format!("{id}.{to}"));
            let (directory, password) = (paths.marked.directory, self.password(id)?);
            let append = Append {
                kind,
                epoch,
                password,
            };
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
                    cache,
                },
                Some(copy) => BackupVolume {
                    id,
                    append,
                    directory: copy_path(&directory, copy),
                    sandbox_path: copy_path(&volume.path, copy),
                    record: None,
                    cache: cache.with_added_extension(copy.to_string()),
                },
            });
            staging = paths.work;
        }
        let sandbox = shared.state().sandbox.clone().ok_or(JobError::NoSandbox)?;
        let task = Task::Backup(Backup {
            route: shared.requests.members().route(to)?,
            sandbox,
            hostname: shared.settings.name.to_string(),
            capture_id: self.capture_id(),
            staging,
            limits: shared.settings.limits,
            volumes,
        });
        let result = self.0.run(task, &mut |value| {
            progress(value);
            self.set_first_backup_progress(capture, Some(value).filter(|_| copy.is_none()));
        });
        self.set_first_backup_progress(capture, None);
        result.map(Output::Backup)
    }

    /// Returns a random ID for this job's capture, marked if the backup is triggered.
    fn capture_id(&self) -> String {
        let state = self.0.shared.state();
        let mut running = state.running.iter();
        let job = running.find(|job| job.cancel.is_same(self.0.cancel));
        let (schedule, mut captures) = (&state.schedule, state.node.captures().into_iter());
        let is_triggered = job.is_some_and(|job| {
            captures.any(|(capture, interval)| {
                schedule.is_triggered(&capture, interval, job.started.boot)
                    && job.work == Work::Scheduled(capture)
            })
        });
        let suffix = if is_triggered { TRIGGERED_SUFFIX } else { "" };
        format!("{:016x}{:016x}{suffix}", random(), random())
    }

    /// Later backups have no progress in the report, since every change of it costs traffic.
    fn set_first_backup_progress(&self, capture: &Capture, progress: Option<Progress>) {
        let mut state = self.0.shared.state();
        for (id, _) in &capture.volumes {
            let facts = state.facts(*id);
            match progress.filter(|_| !facts.sent.contains_key(&capture.to)) {
                Some(progress) => facts.first_backups.insert(capture.to.clone(), progress),
                None => facts.first_backups.remove(&capture.to),
            };
        }
    }
}

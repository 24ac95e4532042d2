//! The jobs that send a backup or receive a restore.

use std::path::{Path, PathBuf};
use std::{fs, io};

use hepto_backup::TRIGGERED_SUFFIX;
use hepto_diagnostic::{diagnostic, log};
use hepto_sandbox::disk::WORK_DIR;

use super::{CACHE_DIR, Context, NEW_DIR, Output, failed};
use crate::core::node::{Capture, CopyId, Gate};
use crate::guard::{self, hide};
use crate::model::{Destination, Progress, RestoreTask, SnapshotKind, Volume, VolumeId};
use crate::service::settings::{NO_SANDBOX, Paths, copy_path};
use crate::service::state::Work;
use crate::system::{now, random};
use crate::wire::repository::Append;
use crate::worker::Task;
use crate::worker::backup::{Backup, BackupVolume};
use crate::worker::restore::Restore;

impl Context<'_> {
    pub(super) fn back_up(
        &self,
        capture: &Capture,
        kind: SnapshotKind,
        copy: Option<CopyId>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Output, String> {
        let (shared, to) = (self.0.shared, &capture.to);
        let (mut volumes, mut staging) = (Vec::new(), PathBuf::new());
        for &(id, epoch) in &capture.volumes {
            let (volume, sandbox, paths) = self.volume(id)?;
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
        let sandbox = shared.state().sandbox.clone().ok_or(NO_SANDBOX)?;
        let task = Task::Backup(Backup {
            route: shared.directory.route(to)?,
            sandbox,
            hostname: shared.settings.name.clone(),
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
        let job = state
            .running
            .iter()
            .find(|job| job.cancel.is_same(self.0.cancel));
        let is_triggered = job.is_some_and(|job| {
            state
                .node
                .captures()
                .into_iter()
                .any(|(capture, interval)| {
                    state
                        .schedule
                        .is_triggered(&capture, interval, job.started.boot)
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

    /// Returns the ID of the newest intact backup in this node's store, if it has one.
    fn newest_own_snapshot(&self, id: VolumeId) -> Option<String> {
        let store = self.0.shared.settings.store.open();
        let catalog = store.catalog(&id.to_string()).ok()?;
        let newest = catalog.iter().rfind(|entry| !entry.damaged)?;
        Some(newest.snapshot.to_hex())
    }

    pub(super) fn restore(
        &self,
        id: VolumeId,
        task: &RestoreTask,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), String> {
        let shared = self.0.shared;
        let source = (task.from.as_str(), task.snapshot.as_str());
        let mut run = |(from, snapshot): (&str, &str), target: &Path, baseline| {
            let restore = Restore {
                route: shared.directory.route(from)?,
                volume: id,
                password: self.password(id)?,
                snapshot: snapshot
                    .parse()
                    .map_err(|_| "the snapshot's ID is invalid")?,
                target: target.to_owned(),
                path: task.path.clone().map(Into::into),
                baseline,
            };
            let count: u64 = self.0.run(Task::Restore(restore), progress)?;
            if count > 0 {
                let volume = self.volume(id)?.0.name();
                log!(WARN, diagnostic!(W_BACKUP_SKIPPED, volume, count));
            }
            Ok::<(), String>(())
        };
        match &task.destination {
            Destination::Staging => {
                let (.., paths) = self.claim(id)?;
                // The other backup node's snapshot may be newer by seconds. Starting from this
                // node's own leaves only the difference to download.
                let name = shared.settings.name.as_str();
                if task.from != name
                    && !paths.staging().exists()
                    && let Some(own) = self.newest_own_snapshot(id)
                    && let Err(error) = run((name, &own), &paths.staging(), None)
                {
                    tracing::info!(error, "cannot start from this node's own backup");
                }
                run(source, &paths.staging(), Some(paths.baseline()))
            }
            Destination::InPlace => {
                let (volume, _, paths) = self.volume(id)?;
                let is_fenced = shared.state().node.gates(now()).get(&id) == Some(&Gate::Fenced);
                let target = self.prepare_in_place(&volume, &paths, is_fenced);
                run(
                    source,
                    &target.map_err(failed("prepare", &volume.path))?,
                    None,
                )?;
                self.adopt(id)
            }
            Destination::NewDirectory(path) => {
                shared.settings.check_claim_path(path)?;
                let sandbox = shared.state().sandbox.clone().ok_or(NO_SANDBOX)?;
                let directory = sandbox.host_path(path);
                // The name is new, so an earlier attempt has finished.
                if hide::is_directory(&directory) {
                    return Ok(());
                }
                let draft = directory.with_file_name(WORK_DIR).join(NEW_DIR);
                let draft = draft.join(task.id.to_string());
                run(source, &draft, None)?;
                hide::move_into_place(&draft, &directory).map_err(failed("create", path))
            }
        }
    }

    /// Returns the directory to restore into, which may not exist yet.
    fn prepare_in_place(
        &self,
        volume: &Volume,
        paths: &Paths,
        is_fenced: bool,
    ) -> io::Result<PathBuf> {
        let directory = &paths.marked.directory;
        if volume.claim().is_none() {
            // An entry of node.data may be a symlink, which a restore does not follow.
            return directory.canonicalize();
        }
        let _lock = guard::Lock::acquire(&self.0.shared.settings.run_directory)?;
        let mut target = hide::locate(directory);
        if is_fenced {
            hide::hide(directory)?;
            target = hide::hidden_path(directory);
        }
        if target.is_file() {
            // The placeholder of a fence.
            fs::remove_file(&target)?;
        }
        Ok(target)
    }
}

//! Runs one job on its own thread. Each is idempotent, since a crash may repeat it.

mod housekeeping;
mod restore;
mod transfer;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hepto_restic::{FormerDirectory, Password};
use hepto_volume::core::node::{Capture, CopyId, Job, Outcome};
use hepto_volume::fence::{self, hide, pods};
use hepto_volume::model::{Branch, JobError, Progress, SnapshotKind, Volume, VolumeId};
use hepto_volume::sandbox::Sandbox;

use super::error::{Error, Result, failed};
use super::key_change;
use super::repositories;
use super::repository_permit::Permit;
use super::round::CACHE_DIR;
use super::settings::{Paths, copy_path};
use super::shared::Shared;
use super::state::{Running, Work};
use super::worker_runner::{Runner, poll_until, wait_until};
use crate::worker::backup::BackupOutput;
use crate::worker::store::Operation;
use crate::worker::{Priority, Task};

pub use self::restore::check_restore;

/// The time that killed or evicted pods may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// In the work directory: restores into new claims, named by their task.
const NEW_DIR: &str = "new";
/// In the work directory: what was read and downloaded for a restore in place, by volume.
const PREFETCH_DIR: &str = "prefetch";

/// The result of a job that has succeeded.
pub enum Output {
    Outcome(Outcome),
    Backup(BackupOutput),
    /// No backup was made, because these volumes need a seed first.
    NeedsSeeds(Vec<(VolumeId, Progress)>),
    /// Of a seed.
    Slice {
        is_last: bool,
    },
}

pub fn run(shared: &Shared, job: &Running) -> Result<Output> {
    let priority = match &job.work {
        Work::Job(Job::Backup { .. } | Job::Restore(..) | Job::Rekey(_)) => Priority::Normal,
        _ => Priority::Background,
    };
    let cancel = &job.cancel;
    let context = Context(Runner {
        shared,
        cancel,
        priority,
    });
    match &job.work {
        Work::Job(job) => return context.run_job(job),
        Work::Scheduled(capture) | Work::Seed(capture) => {
            return context.back_up(capture, SnapshotKind::Regular, None, &mut drop);
        }
        Work::StartGuard => context.0.start_guard()?,
        Work::Maintenance => Permit::maintain_deferred(shared, cancel),
        Work::Housekeeping => {
            let result = context.clean_up();
            context.scrub();
            result?;
        }
    }
    Ok(Output::Outcome(Outcome::Done))
}

struct Context<'a>(Runner<'a>);

impl Context<'_> {
    fn run_job(&self, job: &Job) -> Result<Output> {
        match job {
            Job::Backup { capture, kind, .. } => {
                return self.back_up(capture, *kind, None, &mut self.progress(job));
            }
            Job::UploadDiverged {
                volume,
                copy,
                epoch,
                to,
            } => {
                let capture = Capture {
                    application: String::new(),
                    to: to.clone(),
                    volumes: vec![(*volume, *epoch)],
                };
                return self.back_up(&capture, SnapshotKind::Diverged, Some(*copy), &mut drop);
            }
            Job::SetAside(volume, copy) => {
                return Ok(Output::Outcome(self.set_aside(*volume, *copy)?));
            }
            Job::Adopt(volume) => self.adopt(*volume)?,
            Job::AwaitUnused(volume, _) => self.await_unused(*volume)?,
            Job::Restore(volume, task) => {
                return self.restore(job, *volume, task).map(Output::Outcome);
            }
            Job::UpdateStandby(volume) => return self.update_standby(*volume).map(Output::Outcome),
            Job::Install(volume) => {
                self.install(*volume)?;
                self.return_excluded(*volume)?;
            }
            Job::DeleteCopy(volume, copy) => {
                return self.delete_copy(*volume, *copy).map(Output::Outcome);
            }
            Job::DeleteStaging(volume) => {
                let (.., paths) = self.claim(*volume)?;
                self.remove(vec![paths.baseline(), paths.staging()])?;
            }
            Job::DiscardSnapshots(volume, branch) => self.discard(*volume, branch)?,
            Job::Rekey(volume) => key_change::rekey(&self.0, *volume)?,
            Job::DeleteRepository(volume) => {
                self.0.store::<()>(Operation::Remove(*volume), &mut || ())?;
                tracing::info!(%volume, "deleted a backup repository");
                self.0.shared.state().facts(*volume).is_full = false;
                repositories::refresh(self.0.shared, *volume);
            }
        }
        Ok(Output::Outcome(Outcome::Done))
    }

    /// Returns a callback that reports a job's progress.
    fn progress(&self, job: &Job) -> impl FnMut(Progress) {
        move |progress| self.0.shared.state().node.record_progress(job, progress)
    }

    fn volume(&self, id: VolumeId) -> Result<(Volume, Sandbox, Paths)> {
        self.locate(id, None)
    }

    /// With a copy, the volume has the path beside which that copy is.
    fn locate(&self, id: VolumeId, copy: Option<CopyId>) -> Result<(Volume, Sandbox, Paths)> {
        let state = self.0.shared.state();
        let assignment = state.node.assignment(id).ok_or(Error::UnknownVolume)?;
        let mut volume = assignment.volume.clone();
        if let Some(path) = copy.and_then(|copy| state.node.former_path(id, copy)) {
            volume.path = path.to_owned();
        }
        let sandbox = state.sandbox.clone().ok_or(JobError::NoSandbox)?;
        let paths = self.0.shared.settings.paths(&sandbox, &volume)?;
        Ok((volume, sandbox, paths))
    }

    /// Like [`Context::volume`], for the jobs that rename or delete directories.
    fn claim(&self, id: VolumeId) -> Result<(Volume, Sandbox, Paths)> {
        let found = self.volume(id)?;
        found.0.claim().ok_or(Error::NotAClaim)?;
        Ok(found)
    }

    fn password(&self, volume: VolumeId) -> Result<Password> {
        let password = self.0.shared.state().node.password(volume).cloned();
        password.ok_or(Error::NoPassword)
    }

    fn lock(&self) -> Result<fence::Lock> {
        let directory = &self.0.shared.settings.run_directory;
        fence::Lock::acquire(directory).map_err(failed("lock the fences in", directory))
    }

    fn remove(&self, paths: Vec<PathBuf>) -> Result<()> {
        self.0.run(Task::Remove(paths), &mut drop)
    }

    fn adopt(&self, id: VolumeId) -> Result<()> {
        let (volume, _, paths) = self.volume(id)?;
        self.0.shared.settings.check_mounted(&volume)?;
        paths.marked.record().map_err(failed("adopt", &volume.path))
    }

    fn await_unused(&self, id: VolumeId) -> Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        let user = poll_until(self.0.cancel, || {
            let (volume, sandbox, _) = self.volume(id)?;
            let user = find_user(&sandbox, &[hide::hidden_path(&volume.path), volume.path])?;
            Ok((user.is_none() || Instant::now() > deadline).then_some(user))
        })?;
        user.map_or(Ok(()), |process| Err(Error::InUse { process }))
    }

    fn set_aside(&self, id: VolumeId, copy: CopyId) -> Result<Outcome> {
        let (volume, sandbox, paths) = self.claim(id)?;
        let target = copy_path(&paths.marked.directory, copy);
        let deadline = Instant::now() + KILL_TIMEOUT;
        // Pods may also have a directory mounted that was deleted.
        let directories = [
            copy_path(&volume.path, copy),
            hide::hidden_path(&volume.path),
            volume.path.clone(),
        ];
        wait_until(self.0.cancel, || {
            let lock = self.lock()?;
            let move_and_kill = || -> std::io::Result<bool> {
                hide::set_aside(&paths.marked.directory, &target)?;
                let users = pods::users(&sandbox, &directories)?;
                if users.pods.is_empty() {
                    return Ok(false);
                }
                // This records the frozen pods, so that their cgroups are thawed in the end.
                let _ = fence::enforce(&lock, &sandbox);
                users.pods.iter().try_for_each(|pod| pods::kill(pod))?;
                Ok(true)
            };
            let has_pods = move_and_kill().map_err(failed("set aside", &volume.path))?;
            if !has_pods {
                return Ok(true);
            }
            match find_user(&sandbox, &directories)? {
                Some(process) if Instant::now() > deadline => Err(Error::Unkillable { process }),
                user => Ok(user.is_none()),
            }
        })?;
        if !hide::is_directory(&target) {
            // Everything looks absent through an init that has exited.
            return require_running(&sandbox).map(|()| Outcome::Absent);
        }
        let path = directories[0].display();
        tracing::info!(volume = volume.name(), %path, "kept the volume's former directory");
        Ok(Outcome::Done)
    }

    fn install(&self, id: VolumeId) -> Result<()> {
        let (volume, _, paths) = self.claim(id)?;
        let _lock = self.lock()?;
        let install = || {
            if hide::is_directory(&paths.staging()) {
                // The gate reveals it when it opens.
                let hidden = hide::hidden_path(&paths.marked.directory);
                hide::move_into_place(&paths.staging(), &hidden)?;
            }
            hepto_base::atomic_file::remove(&paths.baseline())?;
            paths.marked.record()
        };
        install().map_err(failed("install", &volume.path))
    }

    /// It follows the installation, since a staging directory may be deleted at any time.
    fn return_excluded(&self, id: VolumeId) -> Result<()> {
        let (.., paths) = self.claim(id)?;
        let copies = self.0.shared.state().node.copies_with_kept_paths(id);
        for copy in copies {
            let live = hide::locate(&paths.marked.directory);
            let task = Task::ReturnExcluded(self.former_directory(id, copy)?, live);
            match self.0.run::<()>(task, &mut drop) {
                // An unreadable copy must not block a failover. Its files stay, and are reported.
                Err(error) if !self.0.cancel.is_cancelled() => {
                    tracing::info!(volume = %id, copy, %error, "cannot take back the excluded paths");
                }
                result => result?,
            }
        }
        Ok(())
    }

    fn former_directory(&self, id: VolumeId, copy: CopyId) -> Result<FormerDirectory> {
        let (.., paths) = self.locate(id, Some(copy))?;
        Ok(FormerDirectory {
            path: copy_path(&paths.marked.directory, copy),
            exclusions: self.0.shared.state().node.kept_paths(id, copy),
        })
    }

    fn delete_copy(&self, id: VolumeId, copy: CopyId) -> Result<Outcome> {
        let (volume, sandbox, paths) = self.locate(id, Some(copy))?;
        let directory = &paths.marked.directory;
        let task = Task::Trim(self.former_directory(id, copy)?);
        if self.0.run::<bool>(task, &mut drop)? {
            return Ok(Outcome::Kept);
        }
        tracing::info!(
            volume = volume.name(),
            "deleted the volume's former directory"
        );
        let _lock = self.lock()?;
        if directory.is_file() && !hide::hidden_path(directory).exists() {
            // The placeholder. It does no harm if it stays.
            let _ = fs::remove_file(directory);
        }
        require_running(&sandbox).map(|()| Outcome::Done)
    }

    fn discard(&self, volume: VolumeId, branch: &Branch) -> Result<()> {
        let shared = self.0.shared;
        let store = shared.settings.store.open();
        let id = volume.to_string();
        let result = store.catalog(&id).and_then(|catalog| {
            let mut entries = catalog.iter().filter(|entry| {
                entry.kind == SnapshotKind::Diverged
                    && (&entry.primary, entry.epoch) == (&branch.node, branch.epoch)
            });
            entries.try_for_each(|entry| store.discard(&id, &entry.snapshot))
        });
        repositories::refresh(shared, volume);
        Ok(result?)
    }
}

fn require_running(sandbox: &Sandbox) -> Result<()> {
    if !sandbox.is_running() {
        return Err(JobError::NoSandbox.into());
    }
    Ok(())
}

/// Describes a process of a pod that has one of the directories mounted.
fn find_user(sandbox: &Sandbox, directories: &[PathBuf]) -> Result<Option<String>> {
    let users = pods::users(sandbox, directories);
    let users = users.map_err(|error| Error::Io("find the volume's pods", error))?;
    Ok(users
        .pods
        .iter()
        .find_map(|pod| pods::describe_process(pod)))
}

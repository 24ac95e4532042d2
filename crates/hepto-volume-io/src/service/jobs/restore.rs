//! Checks and runs restores.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_sandbox::disk::WORK_DIR;
use hepto_volume::core::node::{Access, Gate, Job, Outcome, STANDBY_RESERVE_PERCENT};
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::fence::hide;
use hepto_volume::import::{self, Upload};
use hepto_volume::model::{Destination, JobError, Progress, RestoreTask, Volume, VolumeId};
use hepto_volume::quantity::available_before_eviction;
use hepto_volume::requests::{RestoreCheck, RestorePreview};
use hepto_volume::system::now;

use super::{Context, NEW_DIR, PREFETCH_DIR};
use crate::service::error::{Error, Result, failed};
use crate::service::imports::Location;
use crate::service::settings::{Paths, copy_path};
use crate::service::state::{Session, Work};
use crate::service::worker_runner::{Runner, wait_until};
use crate::worker::Task;
use crate::worker::restore::{Check, Restore};

/// Returns what a restore would do, or why it is refused. Fails if that cannot be found out.
pub fn check_restore(
    runner: Runner<'_>,
    check: &RestoreCheck,
    tick: &mut dyn FnMut(),
) -> Result<Result<RestorePreview, Diagnostic>> {
    let context = Context(runner);
    let node = runner.shared.settings.name.clone();
    let (volume, _, paths) = context.volume(check.volume)?;
    let path = check.path.as_deref();
    let mut target = paths.staging();
    if check.is_in_place {
        match context.in_place_target(&volume, &paths, path) {
            Ok(directory) => target = directory.unwrap_or(target),
            Err(refusal) => return Ok(Err(refusal)),
        }
    }
    let is_occupied = || fs::read_dir(&target).is_ok_and(|mut entries| entries.next().is_some());
    // A directory of node.data cannot be set aside.
    if check.is_in_place
        && volume.claim().is_none()
        && !paths.marked.is_intact().unwrap_or(false)
        && is_occupied()
    {
        return Ok(Err(diagnostic!(
            E_BACKUP_RESTORE::replaced,
            volume = volume.name(),
            node
        )));
    }
    let is_live = target != paths.staging();
    let mut restore = context.request(volume.id, &check.from, &check.snapshot, path, target)?;
    if let Some((source, password)) = check.source.clone() {
        restore.source = Some(source);
        restore.password = password;
    }
    restore.exclusions = is_live.then(|| runner.shared.state().node.exclusions(volume.id));
    let directory = context.prefetch_directory(volume.id)?;
    // The pods of a directory of node.data keep writing during the restore.
    let stops_pods = is_live && volume.claim().is_some();
    if check.is_prefetch && stops_pods && create_private_directory(&directory).is_ok() {
        restore.prefetch = Some(directory.clone());
        restore.reserve = Some(context.background_reserve(&volume));
    }
    let task = Task::CheckRestore(Check {
        restore,
        is_in_place: check.is_in_place,
        volume: volume.name(),
        node,
    });
    let verdict: Result<Result<bool, Diagnostic>> = runner.run(task, &mut |_| tick());
    if check.is_prefetch && !matches!(verdict, Ok(Ok(_))) {
        let _ = fs::remove_dir_all(directory);
    }
    Ok(verdict?.map(|is_unchanged| RestorePreview {
        is_unchanged: is_unchanged && is_live,
    }))
}

impl Context<'_> {
    pub(super) fn restore(&self, job: &Job, id: VolumeId, task: &RestoreTask) -> Result<Outcome> {
        let shared = self.0.shared;
        let progress = &mut self.progress(job);
        let request = |target| self.task_request(id, task, target);
        match &task.destination {
            Destination::Staging => {
                let (.., paths) = self.claim(id)?;
                if !paths.staging().exists()
                    && let Err(error) = self.seed_staging(id, &task.from, &paths, progress)
                {
                    tracing::info!(%error, "cannot start from this node's own data");
                }
                let mut restore = request(paths.staging())?;
                restore.baseline = Some(paths.baseline());
                // A node that has just returned may not have set its directory aside yet.
                restore.copies.push(hide::locate(&paths.marked.directory));
                let copies = shared.state().node.reusable_copies(id);
                for copy in copies {
                    restore
                        .copies
                        .push(copy_path(&paths.marked.directory, copy));
                }
                self.run_restore(restore, progress)?;
            }
            Destination::InPlace => {
                let (volume, _, paths) = self.volume(id)?;
                let directory = &paths.marked.directory;
                let is_fenced = shared.state().node.gates(now()).get(&id) == Some(&Gate::Fenced);
                if is_fenced {
                    let _lock = self.lock()?;
                    // An immutable or read-only directory cannot be renamed. The fence reports that.
                    let _ = hide::hide(directory);
                }
                let target = self.in_place_target(&volume, &paths, task.path.as_deref());
                let mut target = target.map_err(Error::RestoreRefused)?;
                // The directory was missing at the time of the safety backup, and may have returned.
                if volume.claim().is_some() && !shared.state().node.may_overwrite(id) {
                    if task.path.is_some() {
                        let node = &shared.settings.name;
                        let refusal =
                            diagnostic!(E_BACKUP_RESTORE::missing, volume = volume.name(), node);
                        return Err(Error::RestoreRefused(refusal));
                    }
                    target = None;
                }
                let Some(target) = target else {
                    self.run_restore(request(paths.staging())?, progress)?;
                    // An empty directory, as the kubelet creates it, is not worth keeping.
                    let _ = fs::remove_dir(hide::locate(directory));
                    return Ok(Outcome::Staged);
                };
                let mut restore = request(target)?;
                restore.is_rollback = shared.state().node.is_rollback(job);
                restore.prefetch = Some(self.prefetch_directory(id)?);
                restore.exclusions = Some(shared.state().node.exclusions(id));
                self.run_restore(restore, progress)?;
                if !paths.marked.is_intact().unwrap_or(false) {
                    self.adopt(id)?;
                }
            }
            Destination::NewDirectory(path) => {
                shared.settings.check_claim_path(path)?;
                let sandbox = shared.state().sandbox.clone().ok_or(JobError::NoSandbox)?;
                let directory = sandbox.host_path(path);
                // The name is new, so only an earlier attempt can have created it.
                if !hide::is_directory(&directory) {
                    let drafts = directory.with_file_name(WORK_DIR).join(NEW_DIR);
                    let draft = drafts.join(task.id.to_string());
                    self.run_restore(request(draft.clone())?, progress)?;
                    hide::move_into_place(&draft, &directory).map_err(failed("create", path))?;
                }
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn update_standby(&self, id: VolumeId) -> Result<Outcome> {
        let shared = self.0.shared;
        // Maintenance follows a backup in the same session, and a reader would cancel it every time.
        let writer = || {
            let is_writer =
                |session: &&Session| session.volume == id && session.access != Some(Access::Read);
            Some(
                shared
                    .state()
                    .sessions
                    .iter()
                    .find(is_writer)?
                    .cancel
                    .clone(),
            )
        };
        if let Some(first) = writer() {
            let has_ended = || writer().is_none_or(|current| !current.is_same(&first));
            wait_until(self.0.cancel, || Ok(has_ended()))?;
        }
        let (volume, _, paths) = self.claim(id)?;
        let snapshot = shared
            .state()
            .node
            .standby_source(id)
            .cloned()
            .ok_or(Error::Cancelled)?;
        let node = shared.settings.name.as_str();
        let restore = Restore {
            baseline: Some(paths.baseline()),
            is_standby: true,
            reserve: Some(self.background_reserve(&volume)),
            ..self.request(id, node, &snapshot.id, None, paths.staging())?
        };
        self.0.run::<u64>(Task::Restore(restore), &mut drop)?;
        Ok(Outcome::Updated(snapshot))
    }

    /// Returns the bytes that optional data must leave free, so that it gets no pod evicted.
    fn background_reserve(&self, volume: &Volume) -> u64 {
        let shared = self.0.shared;
        let facts = &shared.state().node.facts;
        let size = facts.space_for(volume).unwrap_or_default().capacity;
        let usable = if facts.uses_bulk_disk(volume) {
            size
        } else {
            available_before_eviction(&shared.settings.eviction_thresholds, size, size)
        };
        size - usable + size / 100 * STANDBY_RESERVE_PERCENT
    }

    fn prefetch_directory(&self, id: VolumeId) -> Result<PathBuf> {
        let settings = &self.0.shared.settings;
        let (volume, sandbox, _) = self.volume(id)?;
        let directory = if volume.is_bulk() {
            settings.bulk_work_directory(&sandbox, PREFETCH_DIR)
        } else {
            settings.work_directory(&sandbox, PREFETCH_DIR)
        };
        Ok(directory.join(id.to_string()))
    }

    fn task_request(&self, id: VolumeId, task: &RestoreTask, target: PathBuf) -> Result<Restore> {
        let mut restore =
            self.request(id, &task.from, &task.snapshot, task.path.as_deref(), target)?;
        if let Some(source) = task.source {
            let password = self.0.shared.state().node.source_password(source).cloned();
            restore.password = password.ok_or(Error::NoPassword)?;
            restore.source = Some(source);
        }
        Ok(restore)
    }

    fn request(
        &self,
        volume: VolumeId,
        from: &str,
        snapshot: &str,
        path: Option<&Path>,
        target: PathBuf,
    ) -> Result<Restore> {
        let uploaded = import::uploaded_snapshot(snapshot);
        let snapshot = uploaded.unwrap_or(snapshot);
        let mut restore = Restore {
            from: from.into(),
            route: self.0.shared.requests.members().route(from)?,
            volume,
            source: None,
            upload: None,
            password: self.password(volume)?,
            snapshot: snapshot.parse().map_err(|_| Error::InvalidSnapshotId)?,
            target,
            path: path.map(Into::into),
            baseline: None,
            copies: Vec::new(),
            is_rollback: false,
            is_standby: false,
            reserve: None,
            prefetch: None,
            exclusions: None,
        };
        if uploaded.is_some() {
            let (claim, ..) = self.claim(volume)?;
            let upload = Upload {
                volume: claim.name(),
                is_bulk: claim.is_bulk(),
            };
            let location = Location::of(self.0.shared, &upload)?;
            restore.upload = Some(location.repository.root().into());
            restore.password = import::password();
            restore.reserve = Some(location.reserve);
        }
        Ok(restore)
    }

    fn run_restore(&self, restore: Restore, progress: &mut dyn FnMut(Progress)) -> Result<()> {
        let id = restore.volume;
        let count: u64 = self.0.run(Task::Restore(restore), progress)?;
        if count > 0 {
            let volume = self.volume(id)?.0.name();
            log!(WARN, diagnostic!(W_BACKUP_SKIPPED, volume, count));
        }
        Ok(())
    }

    /// Fills the staging directory from this node's own data, which leaves only the difference to
    /// download: from the directory that a move has left behind, or else from its newest backup.
    fn seed_staging(
        &self,
        id: VolumeId,
        from: &str,
        paths: &Paths,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<()> {
        let settings = &self.0.shared.settings;
        let staging = paths.staging();
        let parent = hepto_base::atomic_file::folder(&staging);
        create_private_directory(parent).map_err(failed("create", parent))?;
        // Locked during the rename, so that no deletion of the copy starts.
        let state = self.0.shared.state();
        if let Some(copy) = state.node.superseded_copy(id)
            && !state
                .running
                .iter()
                .any(|running| running.work == Work::Job(Job::DeleteCopy(id, copy)))
            && fs::rename(copy_path(&paths.marked.directory, copy), &staging).is_ok()
        {
            return Ok(());
        }
        drop(state);
        let catalog = settings
            .store
            .open()
            .catalog(&id.to_string())
            .unwrap_or_default();
        let newest = catalog.iter().rfind(|entry| !entry.damaged);
        if from != settings.name.as_str()
            && let Some(newest) = newest
        {
            let snapshot = newest.snapshot.to_hex();
            let request = self.request(id, &settings.name, &snapshot, None, staging)?;
            self.run_restore(request, progress)?;
        }
        Ok(())
    }

    /// Returns the directory to restore into. `None` means that the claim has lost its directory:
    /// whatever is there now has no backup, and must not be overwritten.
    fn in_place_target(
        &self,
        volume: &Volume,
        paths: &Paths,
        path: Option<&Path>,
    ) -> Result<Option<PathBuf>, Diagnostic> {
        let directory = &paths.marked.directory;
        let node = &self.0.shared.settings.name;
        let unreadable = |error| {
            let error = failed("inspect", &volume.path)(error);
            diagnostic!(E_BACKUP_RESTORE::disk, volume = volume.name(), node, error)
        };
        let is_intact = paths.marked.is_intact().map_err(unreadable)?
            && self.0.shared.state().node.has_live_directory(volume.id);
        // A restore into an empty mount point would fill the system disk.
        if !is_intact && let Err(error) = self.0.shared.settings.check_mounted(volume) {
            return Err(diagnostic!(
                E_BACKUP_RESTORE::disk,
                volume = volume.name(),
                node,
                error
            ));
        }
        if !is_intact && path.is_some() {
            return Err(diagnostic!(
                E_BACKUP_RESTORE::missing,
                volume = volume.name(),
                node
            ));
        }
        if volume.claim().is_none() {
            // An entry of node.data may be a symlink, which a restore does not follow.
            return directory.canonicalize().map(Some).map_err(unreadable);
        }
        Ok(is_intact.then(|| hide::locate(directory)))
    }
}

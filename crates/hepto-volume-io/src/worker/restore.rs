//! Restores a snapshot from a backup node, which may be this node.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{
    Directory, Error, Exclusions, Id, Lock, Password, RestoreError, RestoreRequest, Storage,
    check_restore, check_snapshot, prefetch, restore_prefetched, restore_with_copies, update_copy,
};
use hepto_rpc::Route;
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::model::{JobError, Progress, VolumeId};
use hepto_volume::repository::client::Readers;
use serde::{Deserialize, Serialize};

use super::Context;

/// The share of the target's file system that a restore leaves free for the running pods.
const RESERVE_DIVISOR: u64 = 50;
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// The task. Its output is the number of entries and attributes that it left out.
#[derive(Serialize, Deserialize)]
pub struct Restore {
    /// The backup node, for messages.
    pub from: String,
    pub route: Route,
    pub volume: VolumeId,
    /// The earlier claim whose repository it reads instead.
    pub source: Option<VolumeId>,
    /// The local repository of an import, which it reads instead.
    pub upload: Option<PathBuf>,
    /// Of the repository.
    pub password: Password,
    pub snapshot: Id,
    pub target: PathBuf,
    /// JSON has no form for a `PathBuf` that is not UTF-8.
    pub path: Option<OsString>,
    pub baseline: Option<PathBuf>,
    /// The volume's former directories, whose data needs no download.
    pub copies: Vec<PathBuf>,
    /// A rollback may use the reserve, since the data had that space before.
    pub is_rollback: bool,
    /// No pod will use the result before another restore has inspected it.
    pub is_standby: bool,
    /// Replaces the default number of bytes that it leaves free.
    pub reserve: Option<u64>,
    /// The directory that a check fills for a restore in place.
    pub prefetch: Option<PathBuf>,
    /// Set if the target is the live directory.
    pub exclusions: Option<Exclusions>,
}

impl Restore {
    pub(super) fn run(&self, context: &Context) -> Result<u64, JobError> {
        let storage = self.connect()?;
        let parent = atomic_file::folder(&self.target);
        create_private_directory(parent)
            .map_err(|error| self.job_error(&Error::io("create", parent)(error).into()))?;
        let request = &self.request(&*storage);
        let progress = &mut |progress: hepto_restic::RestoreProgress| {
            let done = progress.done;
            let total = progress.total;
            context.report(Progress { done, total });
        };
        let report = match &self.prefetch {
            Some(directory) => restore_prefetched(request, directory, progress),
            None if self.is_standby => update_copy(request, progress),
            None => restore_with_copies(request, &self.copies, progress),
        };
        Ok(report.map_err(|error| self.job_error(&error))?.skipped)
    }

    fn connect(&self) -> Result<Box<dyn Storage>, JobError> {
        if let Some(path) = &self.upload {
            return Ok(Box::new(Directory::new(path)));
        }
        let from = &self.from;
        let failed =
            |error| JobError::Transient(format!("cannot open the repository on {from}: {error}"));
        let readers = Readers::open(self.route, self.source.unwrap_or(self.volume));
        Ok(Box::new(readers.map_err(failed)?))
    }

    fn request<'a>(&'a self, storage: &'a dyn Storage) -> RestoreRequest<'a> {
        let disk = self
            .target
            .ancestors()
            .find_map(|path| rustix::fs::statvfs(path).ok());
        let size = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        RestoreRequest {
            storage,
            password: &self.password,
            snapshot: self.snapshot,
            target: &self.target,
            path: self.path.as_deref().map(Path::new),
            baseline: self.baseline.as_deref(),
            exclusions: self.exclusions.as_ref(),
            reserve: if self.is_rollback {
                0
            } else {
                self.reserve
                    .unwrap_or((size / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES))
            },
        }
    }

    fn job_error(&self, error: &RestoreError) -> JobError {
        let is_remote =
            error.is_damage() || matches!(error, RestoreError::Engine(Error::Storage { .. }));
        // A rollback waits for space, rather than leave a mix of old and new files.
        let waits = self.is_rollback && matches!(error, RestoreError::NoSpace { .. });
        let message = if is_remote && self.upload.is_none() {
            format!("backup node {}: {error}", self.from)
        } else {
            error.to_string()
        };
        JobError::new(message, error.is_permanent() && !waits)
    }
}

/// Checks a restore. Its output is whether that would change nothing, or the refusal.
#[derive(Serialize, Deserialize)]
pub struct Check {
    pub restore: Restore,
    pub is_in_place: bool,
    /// The names of the volume and of this node, for messages.
    pub volume: String,
    pub node: NodeName,
}

impl Check {
    pub(super) fn run(&self, context: &Context) -> Result<Result<bool, Diagnostic>, JobError> {
        let storage = self.restore.connect()?;
        let request = self.restore.request(&*storage);
        let result = if let Some(directory) = &self.restore.prefetch {
            // Without it the restore is only slower, so a full disk is no reason to refuse.
            let damage = prefetch(&request, directory)
                .err()
                .filter(RestoreError::is_damage);
            damage.map_or(Ok(false), Err)
        } else if self.is_in_place {
            check_restore(&request)
        } else {
            check_snapshot(&request).map(|()| false)
        };
        match result {
            Err(error) if !error.is_permanent() => Err(self.restore.job_error(&error)),
            result => Ok(result.map_err(|error| self.refusal(context, &error))),
        }
    }

    fn refusal(&self, context: &Context, cause: &RestoreError) -> Diagnostic {
        let volume = &self.volume;
        let node = &self.node;
        let from = &self.restore.from;
        let error = context.describe(cause);
        match cause {
            RestoreError::UnknownPath { suggestions, .. } if !suggestions.is_empty() => {
                let paths = suggestions.iter().map(|path| path.to_string_lossy());
                let suggestions = paths.collect::<Vec<_>>().join(", ");
                diagnostic!(
                    E_BACKUP_RESTORE::similar_path,
                    volume,
                    node,
                    error,
                    suggestions
                )
            }
            RestoreError::UnknownPath { .. } => {
                diagnostic!(E_BACKUP_RESTORE::path, volume, node, error)
            }
            RestoreError::ParentReplaced(path) => {
                let parent = path
                    .strip_prefix(&self.restore.target)
                    .unwrap_or(path)
                    .display();
                diagnostic!(E_BACKUP_RESTORE::parent, volume, node, error, parent)
            }
            RestoreError::Locked(_, Lock::Immutable | Lock::AppendOnly) => {
                diagnostic!(E_BACKUP_RESTORE::flag, volume, node, error)
            }
            RestoreError::Locked(_, Lock::Mount) => {
                diagnostic!(E_BACKUP_RESTORE::mount, volume, node, error)
            }
            RestoreError::Locked(_, Lock::Excluded) => {
                diagnostic!(E_BACKUP_RESTORE::excluded, volume, node, error)
            }
            RestoreError::NoSpace { .. } => {
                diagnostic!(E_BACKUP_RESTORE::space, volume, node, error)
            }
            _ if cause.is_damage() && self.restore.upload.is_some() => {
                diagnostic!(E_IMPORT_FAILED::node, node, error)
            }
            _ if cause.is_damage() => {
                diagnostic!(E_BACKUP_RESTORE::damaged, volume, node, error, from)
            }
            _ => diagnostic!(E_BACKUP_RESTORE::disk, volume, node, error),
        }
    }
}

//! Captures a group of volumes to one backup node, and commits the snapshots.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use hepto_restic::{CaptureLimits, CaptureRequest, Consistency, LiveReason, Source, capture};
use hepto_rpc::Route;
use serde::{Deserialize, Serialize};

use super::thaw_watchdog::PodFreeze;
use super::{Context, Failure};
use crate::directory_identity::{Marked, create_private_directory};
use crate::fence::hide;
use crate::model::{Progress, Snapshot, VolumeId};
use crate::repository::client::Remote;
use crate::repository::message::{Append, Commit, Open};
use crate::sandbox::Sandbox;

/// The task. Its output is a [`BackupOutput`].
#[derive(Serialize, Deserialize)]
pub struct Backup {
    pub route: Route,
    pub sandbox: Sandbox,
    pub hostname: String,
    pub capture_id: String,
    pub staging: PathBuf,
    pub limits: CaptureLimits,
    pub volumes: Vec<BackupVolume>,
}

/// One volume of a [`Backup`].
#[derive(Serialize, Deserialize)]
pub struct BackupVolume {
    pub id: VolumeId,
    pub append: Append,
    /// On the host.
    pub directory: PathBuf,
    /// The same directory in the sandbox, by which its pods are found.
    pub sandbox_path: PathBuf,
    /// The record of the directory's identity. A diverged copy has none.
    pub record: Option<PathBuf>,
    pub cache: PathBuf,
}

/// The result of a [`Backup`].
#[derive(Serialize, Deserialize)]
pub struct BackupOutput {
    /// In the order of the volumes.
    pub snapshots: Vec<Snapshot>,
    pub live_reason: Option<LiveReason>,
    pub frozen_for: Duration,
    pub uploaded_bytes: u64,
}

impl Backup {
    pub(super) fn run(&self, context: &Context) -> Result<BackupOutput, Failure> {
        self.check_directories()?;
        let (mut remotes, mut sources) = (Vec::new(), Vec::new());
        for volume in &self.volumes {
            let open = Open {
                volume: volume.id,
                append: Some(volume.append.clone()),
            };
            let remote = Remote::open(self.route, &open)?;
            // Both only make a capture faster or consistent, so a full disk must not prevent it.
            let _ = create_private_directory(&self.staging);
            let _ = create_private_directory(&volume.cache);
            sources.push(Source {
                directory: hide::locate(&volume.directory),
                storage: remote.clone(),
                password: volume.append.password.clone(),
                cache: volume.cache.clone(),
            });
            remotes.push(remote);
        }
        // The volumes of a capture are all of one kind. Its tag lets stock restic select snapshots.
        let kind = self.volumes.first().map(|volume| volume.append.kind);
        let request = CaptureRequest {
            volumes: sources,
            staging: self.staging.clone(),
            hostname: self.hostname.clone(),
            capture_id: self.capture_id.clone(),
            tags: Vec::from_iter(kind.map(|kind| kind.name().to_owned())),
            limits: self.limits,
        };
        let mut freeze = PodFreeze {
            launcher: context.settings.launcher.clone(),
            run_directory: context.settings.run_directory.clone(),
            sandbox: self.sandbox.clone(),
            directories: self
                .volumes
                .iter()
                .map(|it| it.sandbox_path.clone())
                .collect(),
            priority: context.settings.priority,
            frozen: None,
        };
        let captured = capture(&request, &mut freeze, &mut |progress| {
            context.report(Progress {
                done: progress.read_bytes,
                total: progress.total_bytes,
            });
        })?;
        self.check_directories()?;
        let since_epoch = captured.time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let commits = remotes.iter().zip(&captured.snapshots);
        let snapshots = commits.map(|(remote, snapshot)| {
            remote.commit(Commit {
                snapshot: snapshot.id,
                capture: self.capture_id.clone(),
                is_consistent: captured.consistency == Consistency::Crash,
                captured: Timestamp(since_epoch.as_secs()),
                size: snapshot.bytes,
                data_size: Some(snapshot.data_bytes),
                files: snapshot.files,
            })
        });
        Ok(BackupOutput {
            snapshots: snapshots.collect::<Result<_, _>>()?,
            live_reason: captured.live_reason,
            frozen_for: captured.frozen_for,
            uploaded_bytes: captured.snapshots.iter().map(|it| it.uploaded_bytes).sum(),
        })
    }

    fn check_directories(&self) -> Result<(), Failure> {
        for volume in &self.volumes {
            let directory = volume.directory.clone();
            if let Some(record) = volume.record.clone()
                && !(Marked { directory, record }).is_intact()?
            {
                let directory = volume.directory.clone();
                return Err(hepto_restic::Error::DirectoryMissing(directory).into());
            }
        }
        Ok(())
    }
}

//! Captures a group of volumes to one backup node, and commits the snapshots.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use hepto_restic::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Exclusions, FileType,
    Freeze, LiveReason, RereadLimit, Round, Slice, Source, Storage, capture, capture_shared,
    inherit_cache, seed,
};
use hepto_rpc::Route;
use hepto_volume::clock;
use hepto_volume::directory_identity::{Marked, create_private_directory};
use hepto_volume::fence::hide;
use hepto_volume::model::{Now, Progress, Snapshot, VolumeId};
use hepto_volume::repository::cached::CachedRemote;
use hepto_volume::repository::client::Remote;
use hepto_volume::repository::message::{Append, Commit, Open};
use hepto_volume::sandbox::Sandbox;
use serde::{Deserialize, Serialize};

use super::thaw_watchdog::PodFreeze;
use super::{Context, Failure};

/// The task. Its output is a [`BackupResult`].
#[derive(Serialize, Deserialize)]
pub struct Backup {
    pub route: Route,
    pub sandbox: Sandbox,
    pub hostname: String,
    pub capture_id: String,
    /// Corrects the time of the capture if the system clock is wrong.
    pub agreed_time: Option<Now>,
    pub limits: CaptureLimits,
    pub slice: Slice,
    /// Only uploads the next slice of the one volume.
    pub is_seed: bool,
    pub round: Option<Round>,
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
    /// For a claim, this is on its file system.
    pub staging: PathBuf,
    /// The volume's caches for the nodes that have a backup of it.
    pub other_caches: Vec<PathBuf>,
    /// Whether it may be listed in [`BackupResult::NeedsSeeds`].
    pub may_seed: bool,
    /// Above this size, the result is [`BackupResult::Grown`].
    pub max_data_bytes: Option<u64>,
    /// Above this, the result is [`BackupResult::Reread`].
    pub reread_limit: Option<RereadLimit>,
    pub exclusions: Exclusions,
}

/// The result of a [`Backup`].
#[derive(Serialize, Deserialize)]
pub enum BackupResult {
    Committed {
        backup: BackupOutput,
        /// [`hepto_restic::Snapshot::touched_bytes`] of each volume.
        touched_bytes: Vec<u64>,
    },
    /// Nothing was captured, because the first backups of these volumes would delay the others.
    NeedsSeeds(Vec<(VolumeId, Progress)>),
    /// The same, because of a large import into this volume, which now has that many bytes.
    Grown(VolumeId, u64),
    /// The same, because much of this volume has to be read again.
    Reread {
        volume: VolumeId,
        progress: Progress,
        touched_bytes: u64,
    },
    Slice {
        is_last: bool,
    },
}

/// A backup that was committed.
#[derive(Serialize, Deserialize)]
pub struct BackupOutput {
    /// In the order of the volumes.
    pub snapshots: Vec<Snapshot>,
    pub live_reason: Option<LiveReason>,
    pub frozen_for: Duration,
    pub uploaded_bytes: u64,
    pub missed_change: Option<String>,
}

impl Backup {
    pub(super) fn run(&self, context: &Context) -> Result<BackupResult, Failure> {
        let directories = (self.volumes.iter()).map(|volume| volume.sandbox_path.clone());
        let freeze = &mut PodFreeze::new(
            context,
            self.sandbox.clone(),
            directories.collect(),
            self.limits.settle_time,
        );
        let report = &mut |progress| context.report(convert(progress));
        let (remotes, request) = self.open()?;
        if self.is_seed {
            let is_last = seed(&request, 0, self.slice, freeze, report)?;
            // The backup node verifies a slice when the next session opens.
            drop((remotes, request));
            self.open()?;
            return Ok(BackupResult::Slice { is_last });
        }
        let large = self.large_first_backups(&request, freeze)?;
        if !large.is_empty() {
            return Ok(BackupResult::NeedsSeeds(large));
        }
        let captured = match &self.round {
            Some(round) => capture_shared(&request, round, freeze, report),
            None => capture(&request, freeze, report),
        };
        let captured = match captured {
            Err(hepto_restic::Error::Grown { index, data_bytes }) => {
                return Ok(BackupResult::Grown(self.volumes[index].id, data_bytes));
            }
            Err(hepto_restic::Error::Reread {
                index,
                data_bytes,
                reread_bytes,
                touched_bytes,
            }) => {
                return Ok(BackupResult::Reread {
                    volume: self.volumes[index].id,
                    progress: Progress {
                        done: data_bytes.saturating_sub(reread_bytes),
                        total: data_bytes,
                    },
                    touched_bytes,
                });
            }
            result => result?,
        };
        let snapshots = captured.snapshots.iter();
        let touched_bytes = snapshots.map(|snapshot| snapshot.touched_bytes).collect();
        self.commit(context, &remotes, captured)
            .inspect_err(|_| request.volumes.iter().for_each(Source::request_full_check))
            .map(|backup| BackupResult::Committed {
                backup,
                touched_bytes,
            })
    }

    fn open(&self) -> Result<(Vec<Arc<Remote>>, CaptureRequest), Failure> {
        self.check_directories()?;
        let mut remotes = Vec::new();
        let mut sources = Vec::new();
        for volume in &self.volumes {
            let open = Open {
                volume: volume.id,
                append: Some(volume.append.clone()),
                known: None,
            };
            // Both only make a capture faster or consistent, so a full disk must not prevent it.
            let _ = create_private_directory(&volume.staging);
            let _ = create_private_directory(&volume.cache);
            for other in &volume.other_caches {
                inherit_cache(&volume.cache, other);
            }
            // A seed may read its own index files in the same session.
            let storage: Arc<dyn Storage> = if self.is_seed {
                let remote = Remote::open(self.route, &open)?;
                remotes.push(remote.clone());
                remote
            } else {
                let cached = CachedRemote::open(self.route, open, &volume.cache)?;
                remotes.push(cached.remote.clone());
                Arc::new(cached)
            };
            let source = Source {
                directory: hide::locate(&volume.directory),
                storage,
                password: volume.append.password.clone(),
                cache: volume.cache.clone(),
                exclusions: volume.exclusions.clone(),
                max_data_bytes: volume.max_data_bytes,
                reread_limit: volume.reread_limit,
                staging: volume.staging.clone(),
            };
            sources.push(source);
        }
        // The volumes of a capture are all of one kind. Its tag lets stock restic select snapshots.
        let kind = self.volumes.first().map(|volume| volume.append.kind);
        let request = CaptureRequest {
            volumes: sources,
            hostname: self.hostname.clone(),
            capture_id: self.capture_id.clone(),
            tags: kind
                .map(|kind| kind.name().to_owned())
                .into_iter()
                .collect(),
            limits: self.limits,
        };
        Ok((remotes, request))
    }

    fn large_first_backups(
        &self,
        request: &CaptureRequest,
        freeze: &mut dyn Freeze,
    ) -> Result<Vec<(VolumeId, Progress)>, Failure> {
        let mut large = Vec::new();
        for (index, (volume, source)) in self.volumes.iter().zip(&request.volumes).enumerate() {
            // The list of a month's snapshots is larger than a small backup.
            let has_previous_backup = volume.max_data_bytes.is_some();
            if has_previous_backup && !source.storage.list(FileType::Index)?.is_empty() {
                continue;
            }
            if volume.may_seed && source.storage.list(FileType::Snapshot)?.is_empty() {
                let mut last = Progress::default();
                let record = &mut |progress| last = convert(progress);
                seed(request, index, Slice::MEASURE, freeze, record)?;
                large.extend(
                    (last.total - last.done > self.slice.bytes).then_some((volume.id, last)),
                );
            }
        }
        Ok(large)
    }

    fn commit(
        &self,
        context: &Context,
        remotes: &[Arc<Remote>],
        captured: Capture,
    ) -> Result<BackupOutput, Failure> {
        self.check_directories()?;
        let since_epoch = captured.time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = Timestamp(since_epoch.as_secs());
        let time = clock::to_cluster_time(time, self.agreed_time, clock::local());
        let commits = remotes.iter().zip(&captured.snapshots);
        let snapshots = commits.map(|(remote, snapshot)| {
            remote.commit(Commit {
                snapshot: snapshot.id,
                capture: captured.id.clone(),
                is_consistent: captured.consistency == Consistency::Crash,
                captured: time,
                size: snapshot.bytes,
                data_size: Some(snapshot.data_bytes),
                files: snapshot.files,
                excluded: snapshot.excluded.clone(),
            })
        });
        Ok(BackupOutput {
            snapshots: snapshots.collect::<Result<_, _>>()?,
            live_reason: captured.live_reason,
            frozen_for: captured.frozen_for,
            missed_change: (captured.missed_change).map(|path| context.describe(path.display())),
            uploaded_bytes: captured
                .snapshots
                .iter()
                .map(|snapshot| snapshot.uploaded_bytes)
                .sum(),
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

fn convert(progress: CaptureProgress) -> Progress {
    Progress {
        done: progress.read_bytes,
        total: progress.total_bytes,
    }
}

//! Converts the volume service's internal status into the published one, whose format is stable.

use hepto_base::Timestamp;
use hepto_volume::model::{Report, Snapshot};
use hepto_volume::status as internal;
use hepto_volume::status::Protection;

use super::{
    ApplicationStatus, BackupProgress, BackupStatus, FailoverMode, NodeLocalData, OperationStatus,
    StandbyStatus, StoreStatus, VolumeState, VolumeStatus, VolumesStatus,
};
use crate::report::format::rfc3339;

impl VolumesStatus {
    /// Builds the status, with ages relative to `now`.
    pub fn new(status: &internal::Status, store: Option<StoreStatus>, now: Timestamp) -> Self {
        let operation = |operation: &internal::OperationStatus| OperationStatus {
            namespace: operation.application.clone(),
            kind: operation.kind.clone(),
            step: operation.step.clone(),
        };
        let application = |recovery| ApplicationStatus::new(recovery, now);
        VolumesStatus {
            volumes: status.volumes.iter().map(|it| volume(it, now)).collect(),
            operations: status.operations.iter().map(operation).collect(),
            uncovered: status.uncovered.clone(),
            node_local: status
                .node_local
                .iter()
                .filter_map(NodeLocalData::new)
                .collect(),
            applications: status.applications.iter().map(application).collect(),
            last_pull_age_s: status.last_pull.map(|time| time.until(now)),
            store,
        }
    }
}

impl StoreStatus {
    /// Summarizes a node's own report; `None` if it offers no space and stores no backups.
    pub fn of(report: &Report) -> Option<StoreStatus> {
        let stored = (report.volumes.values()).filter(|it| it.facts.repository.is_some());
        let mut repositories: Vec<String> = stored.map(|it| it.assignment.volume.name()).collect();
        repositories.sort();
        let copies = report
            .volumes
            .values()
            .filter_map(|volume| volume.facts.standby.as_ref()?.size());
        (report.offered > 0 || !repositories.is_empty()).then_some(StoreStatus {
            offered: report.offered,
            used: copies.fold(report.used, u64::saturating_add),
            repositories,
        })
    }
}

fn volume(volume: &internal::VolumeStatus, now: Timestamp) -> VolumeStatus {
    let age = |snapshot: &Snapshot| snapshot.data_time().until(now);
    let backup = |backup: &internal::BackupStatus| {
        let newest = backup.newest.as_ref();
        let restored = backup.standby.snapshot();
        BackupStatus {
            node: backup.node.clone(),
            snapshot: newest.map(|it| it.id.clone()),
            time: newest.map(|it| rfc3339(it.time.0)),
            age_s: newest.map(age),
            consistent: newest.map(|it| it.is_consistent),
            standby: backup.standby.size().map(|size| StandbyStatus {
                size,
                snapshot: restored.map(|snapshot| snapshot.id.clone()),
                age_s: restored.map(age),
            }),
            progress: backup.progress.map(|it| BackupProgress {
                done: it.done,
                total: it.total,
                remaining_s: it.remaining_s,
            }),
        }
    };
    VolumeStatus {
        name: volume.name.clone(),
        id: volume.id.to_string(),
        primary: volume.primary.clone(),
        epoch: volume.epoch,
        size: volume.size,
        state: match volume.protection {
            Protection::Protected => VolumeState::Protected,
            Protection::Degraded => VolumeState::Degraded,
            Protection::Unprotected => VolumeState::Unprotected,
            Protection::Excluded => VolumeState::Excluded,
            Protection::Deleted => VolumeState::Deleted,
        },
        interval_s: volume.interval.map(|interval| interval.as_secs()),
        failover: match volume.failover_delay {
            Some(_) => FailoverMode::Automatic,
            None => FailoverMode::Manual,
        },
        last_backup_age_s: volume.newest.as_ref().map(age),
        backups_unknown: volume.are_backups_unknown,
        only_on_primary: volume.is_only_on_primary,
        backups: volume.backups.iter().map(backup).collect(),
        diverged: volume.diverged.iter().cloned().collect(),
        expires: volume.expires.map(|it| rfc3339(it.0)),
    }
}

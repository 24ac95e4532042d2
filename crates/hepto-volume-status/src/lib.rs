//! Converts the volume service's internal status into the published one, whose format is stable.
//!
//! The node and the `volume` command both need this. As a separate crate, it keeps `hepto-status`,
//! and everything that uses it, independent of `hepto-volume`.

use hepto_base::{Seconds, Timestamp};
use hepto_status::format::rfc3339;
use hepto_status::{
    ApplicationPart, ApplicationStatus, BackupProgress, BackupStatus, FailoverMode, NodeLocalData,
    OperationStatus, RecoveryTarget, RehearsalStatus, StandbyStatus, StoreStatus, VolumeState,
    VolumeStatus, VolumesStatus,
};
use hepto_volume::core::uncovered::Uncovered;
use hepto_volume::model::{Report, Snapshot};
use hepto_volume::status as internal;
use hepto_volume::status::{Part, Protection, Recovery};

/// Builds the status, with ages relative to `now`.
pub fn published_status(
    status: &internal::Status,
    store: Option<StoreStatus>,
    now: Timestamp,
) -> VolumesStatus {
    let operation = |operation: &internal::OperationStatus| OperationStatus {
        namespace: operation.application.clone(),
        kind: operation.kind.clone(),
        step: operation.step.clone(),
    };
    VolumesStatus {
        volumes: status
            .volumes
            .iter()
            .map(|entry| volume(entry, now))
            .collect(),
        operations: status.operations.iter().map(operation).collect(),
        uncovered: status.uncovered.clone(),
        node_local: status
            .node_local
            .iter()
            .filter_map(node_local_data)
            .collect(),
        applications: status
            .applications
            .iter()
            .map(|recovery| application(recovery, now))
            .collect(),
        last_pull_age_s: status.last_pull.map(|time| now.duration_since(time).into()),
        store,
    }
}

/// Summarizes a node's own report; `None` if it offers no space and stores no backups.
pub fn store_status(report: &Report) -> Option<StoreStatus> {
    let stored = report
        .volumes
        .values()
        .filter(|entry| entry.facts.repository.is_some());
    let mut repositories: Vec<String> =
        stored.map(|entry| entry.assignment.volume.name()).collect();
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

fn volume(volume: &internal::VolumeStatus, now: Timestamp) -> VolumeStatus {
    let age = |snapshot: &Snapshot| Seconds::from(now.duration_since(snapshot.data_time()));
    let backup = |backup: &internal::BackupStatus| {
        let newest = backup.newest.as_ref();
        let restored = backup.standby.snapshot();
        BackupStatus {
            node: backup.node.clone(),
            snapshot: newest.map(|snapshot| snapshot.id.clone()),
            time: newest.map(|snapshot| rfc3339(snapshot.time)),
            age_s: newest.map(age),
            consistent: newest.map(|snapshot| snapshot.is_consistent),
            standby: backup.standby.size().map(|size| StandbyStatus {
                size,
                snapshot: restored.map(|snapshot| snapshot.id.clone()),
                age_s: restored.map(age),
            }),
            progress: backup.progress.map(|progress| BackupProgress {
                done: progress.done,
                total: progress.total,
                remaining_s: progress.remaining_s,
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
        interval_s: volume.interval.map(|interval| interval.into()),
        failover: match volume.failover_delay {
            Some(_) => FailoverMode::Automatic,
            None => FailoverMode::Manual,
        },
        last_backup_age_s: volume.newest.as_ref().map(age),
        backups_unknown: volume.are_backups_unknown,
        only_on_primary: volume.is_only_on_primary,
        backups: volume.backups.iter().map(backup).collect(),
        diverged: volume.diverged.iter().cloned().collect(),
        expires: volume.expires.map(rfc3339),
    }
}

fn node_local_data(data: &Uncovered) -> Option<NodeLocalData> {
    Some(NodeLocalData {
        namespace: data.application.clone(),
        name: data.name.clone(),
        node: data.node.clone()?,
        path: data.path.clone(),
    })
}

fn application(recovery: &Recovery, now: Timestamp) -> ApplicationStatus {
    let parts: Vec<_> = recovery.parts.iter().map(application_part).collect();
    let estimate_s = parts.iter().try_fold(Seconds(0), |max, part| {
        Some(part.targets.first()?.estimate_s.max(max))
    });
    ApplicationStatus {
        namespace: recovery.application.clone(),
        recoverable: estimate_s.is_some(),
        estimate_s,
        parts,
        warnings: recovery.warnings.clone(),
        rehearsal: recovery.rehearsal.clone().map(|last| RehearsalStatus {
            time: rfc3339(last.time),
            age_s: now.duration_since(last.time).into(),
            node: last.node,
            duration_s: last.seconds,
            passed: last.passed,
            checked: last.checked,
        }),
    }
}

fn application_part(part: &Part) -> ApplicationPart {
    let targets = part
        .targets
        .iter()
        .flatten()
        .map(|(node, time)| RecoveryTarget {
            node: node.clone(),
            estimate_s: Seconds::from(*time),
        });
    ApplicationPart {
        primary: part.primary.clone(),
        volumes: part.volumes.clone(),
        targets: targets.collect(),
        obstacle: part.targets.clone().err(),
        replicated: part.is_replicated,
        needs_force: part.needs_force,
        needs_command: part.needs_command,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hepto_diagnostic::diagnostic;
    use hepto_status::testing::sample_volumes;
    use hepto_volume::model::rehearsal::LastRehearsal;

    use super::*;

    fn applications() -> Vec<ApplicationStatus> {
        let new = |name: &str, targets, warnings, rehearsal| {
            let primary = "grumpy".into();
            let volumes = vec![format!("{name}/data")];
            let parts = vec![Part {
                primary,
                volumes,
                targets,
                is_replicated: false,
                needs_force: false,
                needs_command: false,
            }];
            let recovery = Recovery {
                application: name.into(),
                parts,
                warnings,
                problems: Vec::new(),
                rehearsal,
            };
            application(&recovery, Timestamp(1_800_000_000))
        };
        let targets = [("happy", 290), ("bashful", 9_000), ("doc", 9_000)];
        let targets = targets.map(|(node, time)| (node.into(), Duration::from_secs(time)));
        let rehearsal = LastRehearsal {
            time: Timestamp(1_799_700_000),
            node: "happy".into(),
            passed: true,
            checked: true,
            seconds: Seconds(250),
        };
        let excluded = diagnostic!(
            W_VOLUME_RECOVERY::excluded,
            volume = "blog/cache",
            node = "grumpy"
        );
        let no_backup = diagnostic!(W_VOLUME_NO_BACKUP, volume = "wiki/data", node = "grumpy");
        vec![
            new("blog", Ok(targets.into()), vec![excluded], Some(rehearsal)),
            new("wiki", Err(no_backup), Vec::new(), None),
        ]
    }

    #[test]
    fn recoveries_are_published_with_estimates_and_ages() {
        assert_eq!(applications(), sample_volumes().applications);
    }
}

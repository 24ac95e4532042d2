//! The volume section of the status report, which is also the output of `volume list`.

mod application;

use hepto_base::Seconds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::application::{
    ApplicationPart, ApplicationStatus, NodeLocalData, RecoveryTarget, RehearsalStatus,
};
use super::format::{bytes, duration};

/// `status` lists at most this many volumes, so that it fits on one screen.
const MAX_LISTED: usize = 5;
const MAX_APPLICATIONS: usize = 3;

/// Volumes and their backups. A master reports the whole cluster, an agent only what it holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumesStatus {
    /// The volumes, sorted by name.
    pub volumes: Vec<VolumeStatus>,
    /// The operations in progress.
    pub operations: Vec<OperationStatus>,
    /// The claims that cannot be backed up, such as those of another storage class, unless they are excluded.
    // Always printed, but optional in the schema, because earlier releases lack it.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub uncovered: Vec<String>,
    /// The data outside of `volumes` that only one node has. Only masters report it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_local: Vec<NodeLocalData>,
    /// Whether each application can recover. Only masters report it.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub applications: Vec<ApplicationStatus>,
    /// The age in seconds of the last complete `volume pull`, if any. Only masters report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_pull_age_s: Option<Seconds>,
    /// This node as a backup node; `null` if it offers no space and stores no backups.
    pub store: Option<StoreStatus>,
}

/// One volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatus {
    /// `NAMESPACE/CLAIM`, or `NODE:/PATH` for a directory in `backup.include`.
    pub name: String,
    /// The stable ID, which is also the name of its repository on each backup node.
    pub id: String,
    /// The node that holds the live data.
    pub primary: String,
    /// A counter that increases with every change of the primary.
    pub epoch: u64,
    /// The size in bytes at the last backup.
    pub size: Option<u64>,
    /// How well the volume is protected.
    pub state: VolumeState,
    /// The backup interval in seconds; `null` if the volume is excluded.
    pub interval_s: Option<Seconds>,
    /// Who starts a failover.
    pub failover: FailoverMode,
    /// The age in seconds of the newest good backup on any backup node; `null` if there is none.
    pub last_backup_age_s: Option<Seconds>,
    /// Present and `true` if the volume has backups, but none is known on another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_on_primary: bool,
    /// Present and `true` if `unprotected` only means that this node has no backup. The primary and the masters know the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backups_unknown: bool,
    /// The newest backup on each backup node.
    pub backups: Vec<BackupStatus>,
    /// Former primaries whose diverged copy is kept until `volume discard`.
    pub diverged: Vec<String>,
    /// When the backups of a deleted claim expire, in RFC 3339 format; otherwise `null`.
    pub expires: Option<String>,
}

/// How well a volume is protected.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    /// It has no backup.
    Unprotected,
    /// It has a backup, but is not protected.
    Degraded,
    /// Every backup node has a recent, intact and crash-consistent backup of the live directory.
    Protected,
    /// An annotation disables its backups.
    Excluded,
    /// Its claim was deleted, and its backups are kept for a while.
    Deleted,
}

/// Who starts a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FailoverMode {
    /// An administrator, with `volume failover`.
    Manual,
    /// The leading master.
    Automatic,
}

/// The newest backup of a volume on one backup node. Without one, its details are `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// The backup node.
    pub node: String,
    /// The restic snapshot ID.
    pub snapshot: Option<String>,
    /// The time of arrival by the backup node's clock, in RFC 3339 format.
    pub time: Option<String>,
    /// The seconds since its data was captured.
    pub age_s: Option<Seconds>,
    /// Whether it is crash-consistent; `false` if it was copied while pods were writing.
    pub consistent: Option<bool>,
    /// The progress of the first backup to this node, or of the upload of a large import; `null` unless that is running.
    pub progress: Option<BackupProgress>,
    /// The unencrypted standby copy, if this node keeps one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyStatus>,
}

/// A restored copy that a backup node keeps current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyStatus {
    /// The bytes that count against the node's offer.
    pub size: u64,
    /// The restic snapshot ID of its contents; `null` while it is being created.
    pub snapshot: Option<String>,
    /// The age in seconds of that snapshot.
    pub age_s: Option<Seconds>,
}

/// The progress of a first backup. Up to 1 GiB, it counts all of the namespace's volumes on the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupProgress {
    /// The bytes that were read.
    pub done: u64,
    /// The bytes to read. It grows if files change meanwhile.
    pub total: u64,
    /// The estimated remaining time in seconds, from the rate of the last one to two hours; `null`
    /// for a small backup, in the first minute, and while it is interrupted.
    pub remaining_s: Option<Seconds>,
}

/// An operation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationStatus {
    /// The namespace whose volumes it affects, or `node.NODE` for directories in `backup.include`.
    pub namespace: String,
    /// The command, such as `move`, `restore` or `failover`.
    pub kind: String,
    /// A description of the current step.
    pub step: String,
}

/// The backups that this node stores for others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreStatus {
    /// `backup.space`, in bytes.
    pub offered: u64,
    /// The bytes in use, including standby copies.
    pub used: u64,
    /// The names of the volumes.
    pub repositories: Vec<String>,
}

impl VolumeState {
    /// The spelling in JSON and in tables.
    pub fn name(self) -> &'static str {
        match self {
            VolumeState::Unprotected => "unprotected",
            VolumeState::Degraded => "degraded",
            VolumeState::Protected => "protected",
            VolumeState::Excluded => "excluded",
            VolumeState::Deleted => "deleted",
        }
    }
}

impl VolumeStatus {
    /// The namespace, or `NODE:` for a directory.
    pub fn namespace(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// Whether the volume exists and should be backed up.
    pub fn needs_backups(&self) -> bool {
        !matches!(self.state, VolumeState::Excluded | VolumeState::Deleted)
    }

    /// Whether it should be protected, and is not.
    pub fn lacks_protection(&self) -> bool {
        matches!(self.state, VolumeState::Unprotected | VolumeState::Degraded)
    }

    /// The backup nodes that have a backup, each with its age in seconds.
    pub fn copies(&self) -> impl Iterator<Item = (&str, Seconds)> {
        let backups = self.backups.iter();
        backups.filter_map(|backup| Some((backup.node.as_str(), backup.age_s?)))
    }

    /// The [copies](Self::copies) that outlast the loss of the primary.
    pub fn remote_copies(&self) -> impl Iterator<Item = (&str, Seconds)> {
        self.copies().filter(|(node, _)| *node != self.primary)
    }

    /// Whether a current or former backup node other than the primary has a backup.
    pub fn has_remote_backup(&self) -> bool {
        self.last_backup_age_s.is_some() && !self.only_on_primary
    }

    /// The age in seconds of the last backup, if only a former backup node has one.
    pub fn former_backup_age_s(&self) -> Option<Seconds> {
        if self.copies().next().is_some() {
            return None;
        }
        self.last_backup_age_s
    }

    /// `happy 4 min ago, grumpy none yet`.
    pub fn backups_text(&self) -> String {
        let mut backups: Vec<String> = self.backups.iter().map(BackupStatus::text).collect();
        backups.extend(self.backups.iter().filter_map(|backup| {
            let age = backup
                .standby
                .as_ref()?
                .age_s
                .map(|age| duration(age) + " old");
            let state = age.as_deref().unwrap_or("in progress");
            Some(format!(
                "unencrypted standby copy on {} ({state})",
                backup.node
            ))
        }));
        let former = self.former_backup_age_s().map(duration);
        backups.extend(former.map(|age| format!("a former backup node {age} ago")));
        match backups.is_empty() {
            true => "none".to_owned(),
            false => backups.join(", "),
        }
    }

    /// The backups, the state unless it is normal, and any diverged copies.
    fn summary(&self) -> String {
        let mut text = match self.state {
            VolumeState::Unprotected if self.backups_unknown => "no backup on this node".to_owned(),
            VolumeState::Unprotected => "NO BACKUP".to_owned(),
            VolumeState::Excluded => "excluded from backups".to_owned(),
            VolumeState::Deleted => "deleted".to_owned(),
            VolumeState::Degraded => format!("degraded; backups: {}", self.backups_text()),
            VolumeState::Protected => format!("backups: {}", self.backups_text()),
        };
        if !self.diverged.is_empty() {
            text += &format!("; diverged copy from {}", self.diverged.join(", "));
        }
        text
    }
}

impl BackupStatus {
    fn text(&self) -> String {
        let node = &self.node;
        let progress = self.progress.map(BackupProgress::text);
        let Some(age) = self.age_s.map(duration) else {
            return format!("{node} {}", progress.as_deref().unwrap_or("none yet"));
        };
        match progress {
            Some(progress) => format!("{node} {age} ago and import {progress}"),
            None if self.consistent == Some(false) => format!("{node} {age} ago (live copy)"),
            None => format!("{node} {age} ago"),
        }
    }
}

impl BackupProgress {
    fn text(self) -> String {
        let left = self
            .remaining_s
            .map(|left| format!(", about {} left", duration(left)));
        let left = left.unwrap_or_default();
        format!(
            "in progress ({} of {}{left})",
            bytes(self.done),
            bytes(self.total)
        )
    }
}

impl StoreStatus {
    /// `1.0 GiB of 200.0 GiB used, for 2 volumes`.
    pub fn text(&self) -> String {
        let count = self.repositories.len();
        let noun = if count == 1 { "volume" } else { "volumes" };
        let used = bytes(self.used);
        let offered = bytes(self.offered);
        format!("{used} of {offered} used, for {count} {noun}")
    }
}

impl VolumesStatus {
    /// The volumes that exist or have a diverged copy, those that need attention first.
    pub fn by_urgency(&self) -> Vec<&VolumeStatus> {
        let is_shown = |volume: &&VolumeStatus| {
            volume.state != VolumeState::Deleted || !volume.diverged.is_empty()
        };
        let mut volumes: Vec<_> = self.volumes.iter().filter(is_shown).collect();
        volumes.sort_by_key(|volume| (volume.diverged.is_empty(), volume.state));
        volumes
    }

    /// The lines that `status` shows.
    pub(super) fn text(&self, shows_all: bool) -> String {
        let limit = |max| if shows_all { usize::MAX } else { max };
        let mut volumes = self.by_urgency();
        let mut summary = None;
        if volumes.len() > limit(MAX_LISTED) {
            let total = volumes
                .iter()
                .filter(|volume| volume.needs_backups())
                .count();
            let is_protected = |volume: &&&VolumeStatus| volume.state == VolumeState::Protected;
            let protected = volumes.iter().filter(is_protected).count();
            summary = Some(format!("{protected} of {total} protected"));
            // A problem reports the diverged copies.
            volumes.retain(|volume| volume.lacks_protection());
            volumes.sort_by_key(|volume| volume.state);
        }
        let lines = volumes.iter().map(|volume| {
            format!(
                "{} on {}: {}",
                volume.name,
                volume.primary,
                volume.summary()
            )
        });
        let mut lines = truncated(lines.collect(), limit(MAX_LISTED));
        lines.extend(summary);
        let operations = self.operations.iter().map(OperationStatus::text);
        lines.extend(truncated(operations.collect(), limit(MAX_APPLICATIONS)));
        let (ready, blocked): (Vec<_>, Vec<_>) = self
            .applications
            .iter()
            .partition(|application| application.recoverable);
        let recovery = blocked
            .into_iter()
            .chain(ready)
            .map(ApplicationStatus::text);
        let recovery = truncated(recovery.collect(), limit(MAX_APPLICATIONS));
        let mut text = String::new();
        for (mut label, lines) in [("volumes", lines), ("recovery", recovery)] {
            for line in lines {
                text += &format!("  {:<9}{line}\n", std::mem::take(&mut label));
            }
        }
        if let Some(store) = &self.store {
            text += &format!("  backups  {}\n", store.text());
        }
        text
    }
}

fn truncated(mut lines: Vec<String>, max: usize) -> Vec<String> {
    if lines.len() > max {
        let count = lines.len() - max;
        lines.splice(max.., [format!("and {count} more: hepto-node volume list")]);
    }
    lines
}

impl OperationStatus {
    /// `move of blog in progress: STEP`.
    pub fn text(&self) -> String {
        format!(
            "{} of {} in progress: {}",
            self.kind, self.namespace, self.step
        )
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::report::testing::volume;

    #[test]
    fn node_without_volumes_or_offer_shows_nothing() {
        assert_eq!(VolumesStatus::default().text(false), "");
    }

    #[test]
    fn long_list_is_truncated_but_shows_unprotected_volumes() {
        let protected = |n| volume(&format!("a{n}/data"), VolumeState::Protected, &[Some(1)]);
        let mut status = VolumesStatus::default();
        status.volumes.extend((0..20).map(protected));
        status
            .volumes
            .push(volume("z/data", VolumeState::Unprotected, &[]));
        let text = status.text(false);
        assert!(text.starts_with("  volumes  z/data on grumpy: NO BACKUP\n"));
        assert!(text.ends_with("NO BACKUP\n           20 of 21 protected\n"));
        assert_eq!(status.text(true).lines().count(), 21);
        status.volumes[20].backups_unknown = true;
        assert!(
            status
                .text(false)
                .contains("z/data on grumpy: no backup on this node\n")
        );
    }
}

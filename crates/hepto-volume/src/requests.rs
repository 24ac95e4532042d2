//! The requests between nodes that get one response. `service/handlers.rs` serves them.

use std::path::PathBuf;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_restic::{Exclusions, Label, Password, Retention};
use hepto_rpc::Request;
use hepto_rpc::access::{self, Rule};
use serde::{Deserialize, Serialize};

use crate::model::{
    Assignment, Epoch, ForkPoint, Report, ReportDelta, Snapshot, Version, VolumeId,
};

/// From a primary to a backup node: renews leases.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RenewRequest(pub Vec<Lease>);

impl Request for RenewRequest {
    const RULE: Rule = access::VOLUME_RENEW;
    /// The leases that were granted.
    type Response = Vec<Lease>;
}

/// From a master: lists a volume's backups.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistoryRequest(pub VolumeId);

impl Request for HistoryRequest {
    const RULE: Rule = access::VOLUME_HISTORY;
    /// All snapshots of the volume on this node, in the order of their arrival.
    type Response = Vec<Snapshot>;
}

/// The backups that `volume erase` selects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Erasure {
    /// Those that arrived before this time.
    Before(Timestamp),
    /// Those with this name.
    Name(String),
}

impl Erasure {
    /// Returns whether it selects a snapshot.
    pub fn matches(&self, snapshot: &Snapshot) -> bool {
        match self {
            Erasure::Before(time) => snapshot.time < *time,
            Erasure::Name(name) => snapshot.has_name(name),
        }
    }

    /// Returns whether a selected snapshot needs another command: it is diverged, or has a name.
    pub fn spares(&self, snapshot: &Snapshot) -> bool {
        snapshot.kind == hepto_restic::SnapshotKind::Diverged
            || (snapshot.name().is_some() && matches!(self, Erasure::Before(_)))
    }
}

/// From a master: deletes backups, and the data and exports that only they use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EraseRequest {
    /// The volume.
    pub volume: VolumeId,
    /// The node does not store it.
    pub password: Password,
    /// The IDs of the snapshots that a person has confirmed.
    pub snapshots: Vec<String>,
    /// Selects the exports, and the damaged snapshots, which no history lists.
    pub erasure: Erasure,
}

impl Request for EraseRequest {
    const RULE: Rule = access::VOLUME_ERASE;
    /// Sent once the data is deleted.
    type Response = hepto_restic::MaintenanceReport;
}

/// A label for a backup node to store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLabel {
    /// The volume.
    pub volume: VolumeId,
    /// The snapshot's id.
    pub snapshot: String,
    /// Its label.
    pub label: Label,
}

/// From a master to the primary: a restore to check while the pods run. The check changes nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreCheck {
    /// The volume.
    pub volume: VolumeId,
    /// The backup node to read from.
    pub from: String,
    /// The snapshot's id.
    pub snapshot: String,
    /// The earlier claim whose repository has it, with its password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<(VolumeId, Password)>,
    /// Restores only this path, relative to the volume's root.
    #[serde(with = "crate::model::any_path")]
    pub path: Option<PathBuf>,
    /// Otherwise only the snapshot and the path are checked, and no directory or disk.
    pub is_in_place: bool,
    /// The restore is confirmed: compare the files and download what differs. Older releases only check again.
    #[serde(default)]
    pub is_prefetch: bool,
}

impl Request for RestoreCheck {
    const RULE: Rule = access::VOLUME_CHECK_RESTORE;
    /// What the restore would do, or why it is refused. A node that cannot check rejects the request.
    type Response = Result<RestorePreview, Diagnostic>;
}

/// What a restore that has passed its check would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePreview {
    /// The data was compared, and already equals the snapshot. Large data is not compared.
    pub is_unchanged: bool,
}

/// Delivers assignments and leases, and requests a report. The default changes nothing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRequest {
    /// The assignments that the node does not have yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deliveries: Vec<Delivery>,
    /// Granted after a linearizable read of the record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Lease>,
    /// The repositories that the node is no longer allowed to keep, as of these assignments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evictions: Vec<(VolumeId, Version)>,
    /// The standby copies to start (true) or to delete. Older nodes would drop a field of the signed assignment.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standby: Vec<(VolumeId, bool)>,
    /// For the repositories that have a lower revision.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retention: Vec<(VolumeId, Retention)>,
    /// For the snapshots that `volume backup` has just taken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<NewLabel>,
    /// For the volumes whose keys the node reports as expired.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_changes: Vec<KeyChange>,
    /// The digest of the report that the master already has.
    pub known: Option<u64>,
    /// The master can apply a delta to that report.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_delta: bool,
    /// The client sets it.
    pub time: Option<MasterTime>,
    /// The master can tell a report whose assignments are not stored. The client sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_unstored: bool,
}

impl Request for SyncRequest {
    const RULE: Rule = access::VOLUME_SYNC;
    /// Sent only after the assignments are stored durably, unless the report says that the disk of
    /// the node's state has failed.
    type Response = SyncResponse;
}

/// The cluster time according to a master.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct MasterTime {
    /// When the request was sent.
    pub wall: Timestamp,
    /// The clocks of most nodes confirm it.
    pub is_agreed: bool,
}

/// A volume's passwords before and after the cluster key was replaced.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyChange {
    /// The volume.
    pub volume: VolumeId,
    /// One for each former cluster key.
    pub former: Vec<Password>,
    /// The current one.
    pub password: Password,
    /// See [`Delivery::recovery_key`].
    pub recovery_key: Option<String>,
}

impl KeyChange {
    /// Returns the age file with the password.
    pub fn sealed_password(&self) -> Option<Vec<u8>> {
        hex::decode(self.recovery_key.as_ref()?).ok()
    }
}

/// An assignment with its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Delivery {
    /// The assignment.
    pub assignment: Assignment,
    /// Only for a node that backs up or restores the volume.
    pub password: Option<Password>,
    /// Only for a backup node: the password as an age file for the assignment's recipient, in hex.
    pub recovery_key: Option<String>,
    /// For a node that has missed a takeover: its backups after this one have diverged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<ForkPoint>,
    /// Only for a node that restores from the repository of an earlier claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_password: Option<Password>,
    /// `None` leaves them as they are. Older nodes would drop a field of the signed assignment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusions: Option<Exclusions>,
    /// Set during an operation. Older releases do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<Rank>,
}

/// What orders an operation's transfers among those of other applications.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank {
    /// Of the application's pods.
    pub priority: i32,
    /// The size of all of the operation's volumes.
    pub bytes: u64,
}

/// An instant on a node's own clock. Others only echo it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Random for each start of the service, because the clock restarts at boot.
    pub session: u64,
    /// `CLOCK_BOOTTIME`.
    pub time: Duration,
}

/// A request for a lease, or its grant. The lease counts from the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The volume.
    pub volume: VolumeId,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// From the primary.
    pub token: Token,
}

/// A node's response to [`SyncRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncResponse {
    /// The time of this response, for a later grant.
    pub token: Token,
    /// By the node's own clock. Older releases do not send it.
    pub time: Option<Timestamp>,
    /// Of the current report.
    pub digest: u64,
    /// `None` if the master already has it, or gets `delta`.
    pub report: Option<Report>,
    /// The changes since [`SyncRequest::known`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delta: Option<ReportDelta>,
}

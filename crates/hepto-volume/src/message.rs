//! The control messages on the volume port. Each request gets one response.

use std::path::PathBuf;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_restic::Password;
use serde::{Deserialize, Serialize};

use crate::model::{Assignment, Epoch, Report, Snapshot, VolumeId};

/// A control request.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// From a master. The response is [`Response::Report`].
    Sync(SyncRequest),
    /// From a primary to a backup node. The response is [`Response::Grants`].
    Renew(Vec<Lease>),
    /// From a master. The response is [`Response::History`].
    History(VolumeId),
    /// From a master to the primary. The response is [`Response::RestoreCheck`], after any number of
    /// keepalive frames, or [`Response::Error`] if the node cannot check.
    CheckRestore(RestoreCheck),
}

/// A restore to check while the pods run. The check changes nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreCheck {
    /// The volume.
    pub volume: VolumeId,
    /// The backup node to read from.
    pub from: String,
    /// The snapshot's id.
    pub snapshot: String,
    /// Restores only this path, relative to the volume's root.
    #[serde(with = "crate::model::any_path")]
    pub path: Option<PathBuf>,
    /// Otherwise only the snapshot and the path are checked, and no directory or disk.
    pub is_in_place: bool,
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
    /// The digest of the report that the master already has.
    pub known: Option<u64>,
    /// The transport sets it.
    pub time: Option<MasterTime>,
}

/// The cluster time according to a master.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct MasterTime {
    /// When the request was sent.
    pub wall: Timestamp,
    /// The clocks of most nodes confirm it.
    pub is_agreed: bool,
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

/// A node's response to [`Request::Sync`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncResponse {
    /// The time of this response, for a later grant.
    pub token: Token,
    /// By the node's own clock. Older releases do not send it.
    pub time: Option<Timestamp>,
    /// Of the current report.
    pub digest: u64,
    /// `None` if the master already has it.
    pub report: Option<Report>,
}

/// A control response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// Sent only after the assignments are stored durably.
    Report(SyncResponse),
    /// The leases that were granted.
    Grants(Vec<Lease>),
    /// All snapshots of the volume on this node, in the order of their arrival.
    History(Vec<Snapshot>),
    /// What the restore would do, or why it is refused.
    RestoreCheck(Result<RestorePreview, Diagnostic>),
    /// The request was denied or has failed, for this reason.
    Error(String),
}

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nothing listens on the port, as on a node of an older release.
    #[error("it refuses connections to the volume port")]
    Refused,
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

/// Sends control requests to nodes, including this one. Tests replace the network.
pub trait Transport {
    /// Sends one request. It must time out by itself, and be cancel-safe.
    fn call(
        &self,
        node: &str,
        request: &Request,
    ) -> impl Future<Output = Result<Response, CallError>>;
}

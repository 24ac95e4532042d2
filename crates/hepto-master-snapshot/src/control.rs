//! The control request that creates a snapshot.

use std::time::Duration;

use hepto_control::{Client, Request};
use serde::{Deserialize, Serialize};

use crate::status::MasterSnapshot;

/// A request to a running master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotRequest {
    /// Creates a snapshot.
    Snapshot,
}

/// The response to a [`SnapshotRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotResponse {
    /// The file is on disk.
    Snapshot(MasterSnapshot),
}

impl Request for SnapshotRequest {
    type Response = SnapshotResponse;
}

/// Requests a snapshot and waits for it.
///
/// # Errors
/// If the node refuses, disconnects or does not respond within `timeout`.
pub fn request_snapshot(mut client: Client, timeout: Duration) -> anyhow::Result<MasterSnapshot> {
    let SnapshotResponse::Snapshot(snapshot) =
        client.request_with_timeout(SnapshotRequest::Snapshot, timeout)?;
    Ok(snapshot)
}

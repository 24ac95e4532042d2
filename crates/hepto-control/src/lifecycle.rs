//! The control requests that stop or restart a node or its k3s.

use serde::{Deserialize, Serialize};

use crate::protocol::Request;

/// A request to the supervisor itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LifecycleRequest {
    /// Stops the node. The connection stays open until the process exits.
    Stop,
    /// Stops k3s and its pods until `Resume`. The mesh keeps running.
    Pause,
    /// Starts k3s again after `Pause`.
    Resume,
    /// Restarts k3s with a cluster reset from this master's data.
    Recover,
    /// Executes the installed binary. The connection stays open until it takes over.
    Reload,
}

/// The response to a [`LifecycleRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LifecycleResponse {
    /// k3s and its pods have stopped.
    Paused,
    /// k3s starts as soon as possible.
    Resumed,
    /// The cluster reset has started.
    #[serde(rename = "recovers")]
    Recovering,
}

impl Request for LifecycleRequest {
    type Response = LifecycleResponse;
}

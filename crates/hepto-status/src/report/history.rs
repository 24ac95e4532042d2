//! The node's state over the last 24 hours.

use std::time::Duration;

use hepto_base::Seconds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The resolution of the history.
pub const QUARTER: Duration = Duration::from_mins(15);
/// Quarter hours in a day.
pub const QUARTERS: usize = 96;

/// A period of the last 24 hours in which the node was in one state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpanStatus {
    /// The state. If a quarter hour had several, the worst counts.
    pub state: SpanState,
    /// Duration in seconds.
    pub for_s: Seconds,
}

/// The state of a node, in order of increasing severity.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum SpanState {
    /// Not running, or still starting.
    Off,
    /// Running everything that it is configured to run.
    #[serde(rename = "well")]
    Healthy,
    /// Paused by its owner.
    Paused,
    /// k3s was not ready.
    NotReady,
    /// The uplink was down, or none of the known nodes was reachable.
    #[serde(rename = "cut-off")]
    Disconnected,
}

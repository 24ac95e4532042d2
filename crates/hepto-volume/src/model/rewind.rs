//! A rewind: an operation has replaced some of an application's data by that of a backup.

use hepto_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use super::volume::TaskId;

/// A rewind that the application has yet to be notified of. It may outlive its operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    /// What the pods compare with the last ID that they have handled.
    pub id: TaskId,
    /// False if no running pod can reach the restored data.
    pub restarts_readers: bool,
    /// Why the ID cannot be published, if a pod reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Diagnostic>,
}

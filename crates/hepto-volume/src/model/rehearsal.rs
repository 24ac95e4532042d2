//! The annotations that mark a rehearsal's copy, and store its result.

use hepto_base::{Seconds, Timestamp};
use hepto_kube::field::REHEARSAL_OF;
use hepto_kube::storage::Annotations;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// On the original's Namespace: a [`LastRehearsal`] as JSON.
pub const LAST_REHEARSAL: &str = "hepto-node/last-rehearsal";
const MAX_NAMESPACE_BYTES: usize = 63;

/// The result of an application's last rehearsal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRehearsal {
    /// When it ended, in cluster time.
    pub time: Timestamp,
    /// The node that ran the copy.
    pub node: String,
    /// The pods became Ready, and the site had the expected text, if any.
    pub passed: bool,
    /// It ran with `--expect`.
    pub checked: bool,
    /// From the start of the restore until the pods were Ready, or until either failed.
    pub seconds: Seconds,
}

impl LastRehearsal {
    /// Reads a Namespace's annotations. Returns `None` if the result is missing or malformed.
    pub fn parse(annotations: &Annotations) -> Option<LastRehearsal> {
        let result: LastRehearsal = serde_json::from_str(annotations.get(LAST_REHEARSAL)?).ok()?;
        (!result.node.contains(char::is_control)).then_some(result)
    }
}

/// Returns the namespace of an application's copy. It is fixed, so there is at most one copy.
pub fn copy_name(application: &str) -> String {
    let name = format!("rehearsal-{application}");
    if name.len() <= MAX_NAMESPACE_BYTES {
        return name;
    }
    format!("{name:.54}-{:.8}", hex::encode(Sha256::digest(application)))
}

/// Returns whether a namespace is a copy. Copies get deleted, so an annotation is not sufficient.
pub fn is_copy(namespace: &str, annotations: &Annotations) -> bool {
    let original = annotations.get(REHEARSAL_OF);
    original.is_some_and(|original| copy_name(original) == namespace)
}

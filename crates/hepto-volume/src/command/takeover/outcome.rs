//! What a takeover reports at its end: what it has recovered, and what is lost.

use std::path::Path;

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use super::{is_recent_orphan, was_on};
use crate::core::placement::World;
use crate::core::replicas::may_fail_over;
use crate::model::{Lifecycle, Record};

/// The result for an application that needs no further action.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The time of the backup that it has started from, if known.
    pub data_time: Option<Timestamp>,
    /// Why it has not recovered.
    pub error: Option<Diagnostic>,
}

/// `has_started` is whether this run started an operation on the record. Otherwise, the error of an
/// earlier run counts as long as pods or objects are missing.
pub fn outcome(world: World, master: &str, record: &Record, has_started: bool) -> Outcome {
    let entries = record.volumes.values();
    let mut own = entries.filter(|entry| was_on(world, master, &entry.assignment));
    let times = own
        .clone()
        .filter_map(|entry| match entry.assignment.lifecycle {
            Lifecycle::Orphaned if has_started => {
                Some(world.peers.newest(entry.assignment.id())?.data_time())
            }
            _ => Some(entry.fork?.1),
        });
    let data_time = times.min().map(|time| {
        let failover = record.last_failover.as_ref();
        failover.map_or(time, |failover| failover.data_time.min(time))
    });
    if data_time.is_none() && !own.any(|entry| is_recent_orphan(world, entry)) {
        return Outcome::default();
    }
    let last_error = record.finished.last().and_then(|last| last.error.clone());
    let error = last_error.filter(|error| {
        has_started || record.unready.is_some() || error.code() == Code::E_OBJECTS_FAILED
    });
    Outcome { data_time, error }
}

/// A claim that has neither its directory nor a backup on a reachable node.
#[derive(Debug, PartialEq, Eq)]
pub struct LostClaim {
    /// Its namespace.
    pub application: String,
    /// `W-VOLUME-LOST`.
    pub diagnostic: Diagnostic,
    /// Whether it fails the takeover. Otherwise it is a warning.
    pub is_failure: bool,
}

/// Returns the lost claims of the master. With `is_rebuild`, a claim that needs a backup is a
/// failure, also on a deleted Node. `exists` checks a directory on the master.
pub fn lost_claims(
    world: World,
    master: &str,
    is_rebuild: bool,
    exists: &dyn Fn(&Path) -> bool,
) -> Vec<LostClaim> {
    let nodes = &world.view.cluster.nodes;
    let names = nodes.keys().map(String::as_str);
    let unreachable: Vec<_> = names.filter(|name| world.peers.is_failing(name)).collect();
    let mut claims = Vec::new();
    for (id, found) in &world.view.found {
        let needs_backup = found.policy.interval.is_some() && may_fail_over(world, *id);
        let is_failure = is_rebuild && needs_backup;
        let is_lost = match found.node.as_deref() {
            Some(node) if node == master => !exists(&found.volume.path),
            Some(node) => is_failure && !nodes.contains_key(node),
            None => false,
        };
        if let Some(claim) = found.volume.claim()
            && is_lost
            && world.peers.newest(*id).is_none()
        {
            let namespace = found.volume.application();
            let diagnostic = if needs_backup && !unreachable.is_empty() {
                let nodes = unreachable.join(", ");
                diagnostic!(W_VOLUME_LOST::unreachable, namespace, claim, nodes)
            } else {
                diagnostic!(W_VOLUME_LOST::no_backup, namespace, claim)
            };
            claims.push(LostClaim {
                application: namespace,
                diagnostic,
                is_failure,
            });
        }
    }
    claims
}

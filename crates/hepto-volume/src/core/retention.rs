//! An application's retention: which setting counts, which nodes lack it, and when a deleted claim expires.
//!
//! It is in the record, which no delegate can write and no restore of objects changes, and in every
//! repository. A record that has lost it, through a takeover or an older master, adopts it from there.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::peers::Peers;
use super::placement::World;
use crate::keys::Keys;
use crate::model::{Assignment, Lifecycle, Record, Retention, VolumeId};

/// Returns the newest authentic setting in the record and the reports.
pub fn newest(peers: &Peers, keys: &Keys, application: &str, record: &Record) -> Retention {
    let repositories = record.volumes.keys().flat_map(|id| peers.repositories(*id));
    let newer = repositories
        .filter_map(|(_, repository)| repository.retention.as_ref())
        .filter(|reported| reported.revision > record.retention.revision)
        .filter(|reported| keys.verify_retention(application, reported));
    let newest = newer
        .max_by_key(|reported| reported.revision)
        .unwrap_or(&record.retention);
    let mut former = keys.for_reading().skip(1);
    if newest.covers(&record.retention)
        || !former.any(|old| old.verify_retention(application, newest))
    {
        return newest.clone();
    }
    // A stolen master may have shortened it on one node. That must not spread.
    let mut kept = record.retention.clone();
    kept.revision = newest.revision.saturating_add(1);
    keys.sign_retention(application, &mut kept);
    kept
}

/// Returns what to send to a node whose repositories have an older setting.
pub fn deliveries(peers: &Peers, record: &Record, node: &str) -> Vec<(VolumeId, Retention)> {
    let outdated = record.volumes.keys().filter(|id| {
        applied(peers, node, **id).is_some_and(|old| old.revision < record.retention.revision)
    });
    outdated.map(|id| (*id, record.retention.clone())).collect()
}

fn applied<'a>(peers: &'a Peers, node: &str, volume: VolumeId) -> Option<&'a Retention> {
    peers
        .volume(node, volume)?
        .facts
        .repository
        .as_ref()?
        .retention
        .as_ref()
}

/// Whether a backup node applies the record's retention. Sort order: best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// All of its repositories have it.
    Applied,
    /// It has not reported a repository that it should have.
    Unknown,
    /// A repository has another one.
    Pending,
    /// Its release always applies the default.
    Unsupported,
}

impl NodeState {
    /// Explains any state but [`NodeState::Applied`].
    pub fn problem(self, application: &str, node: &str) -> Option<Diagnostic> {
        match self {
            NodeState::Applied => None,
            NodeState::Unsupported => {
                Some(diagnostic!(W_VOLUME_RETENTION::old_node, application, node))
            }
            NodeState::Unknown | NodeState::Pending => Some(diagnostic!(
                W_VOLUME_RETENTION::unconfirmed,
                application,
                node
            )),
        }
    }
}

/// Returns the state of each backup node, and of the former ones that report a repository.
pub fn node_states(world: World, record: &Record) -> BTreeMap<String, NodeState> {
    let World { view, peers, .. } = world;
    let wanted = &record.retention;
    let mut states = BTreeMap::new();
    for assignment in record.assignments().filter(|volume| !volume.is_purged()) {
        let holders = peers.repositories(assignment.id()).map(|(node, _)| node);
        let nodes = holders.chain(assignment.backup_nodes.iter().map(String::as_str));
        for node in nodes.filter(|node| !view.cluster.removed.contains(*node)) {
            let state = match applied(peers, node, assignment.id()) {
                Some(own) if own.days == wanted.days && own.months == wanted.months => {
                    NodeState::Applied
                }
                Some(_) => NodeState::Pending,
                None if peers.precedes_retention(node) => NodeState::Unsupported,
                None => NodeState::Unknown,
            };
            let worst = states.entry(node.to_owned()).or_insert(state);
            *worst = state.max(*worst);
        }
    }
    states
}

/// Returns the problems for `status`, which reports an offline node or a missing disk already.
pub(crate) fn problems(world: World, application: &str, record: &Record) -> Vec<Diagnostic> {
    let mut states = node_states(world, record);
    states.retain(|_, state| match state {
        NodeState::Unsupported => !Retention::default().covers(&record.retention),
        state => *state == NodeState::Pending,
    });
    states
        .iter()
        .filter_map(|(node, state)| state.problem(application, node))
        .collect()
}

/// Returns when the history of a deleted claim expires. Diverged data and named backups prevent that.
pub fn expiry(world: World, assignment: &Assignment) -> Option<Timestamp> {
    let record = world.view.records.get(&assignment.volume.application());
    reported_expiry(
        world.peers,
        assignment,
        record.map(|record| &record.retention),
    )
}

/// Like [`expiry`], on a node that may have no record. The longest known retention counts.
pub(crate) fn reported_expiry(
    peers: &Peers,
    assignment: &Assignment,
    recorded: Option<&Retention>,
) -> Option<Timestamp> {
    let Lifecycle::Deleted(time) = assignment.lifecycle else {
        return None;
    };
    let repositories = || {
        peers
            .repositories(assignment.id())
            .map(|(_, repository)| repository)
    };
    if !assignment.diverged.is_empty() || repositories().any(|own| own.has_named_backup()) {
        return None;
    }
    let reported = repositories().filter_map(|repository| repository.retention.as_ref());
    let longest = reported.chain(recorded).map(Retention::period).max();
    let period = longest.unwrap_or_else(|| Retention::default().period());
    Some(time + period)
}

/// Undoes the expiry of a claim by a master that knew neither its retention nor its named backups.
/// The backup nodes have kept those, but no command would find them.
pub(crate) fn undo_early_expiry(world: World, assignment: &mut Assignment) {
    if assignment.lifecycle != Lifecycle::Expired {
        return;
    }
    let kept = world
        .peers
        .repositories(assignment.id())
        .filter(|(_, repository)| {
            let is_set = repository
                .retention
                .as_ref()
                .is_some_and(|own| !own.is_unset());
            repository.has_named_backup() || (is_set && !repository.is_expired(world.now.wall))
        });
    let snapshots = kept.flat_map(|(_, repository)| &repository.newest);
    if let Some(time) = snapshots.map(|snapshot| snapshot.time).max() {
        assignment.lifecycle = Lifecycle::Deleted(time);
    }
}

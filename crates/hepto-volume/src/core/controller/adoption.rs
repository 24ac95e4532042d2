//! Brings a record up to date with the nodes, after the datastore was restored from a snapshot.
//!
//! If the record is only a stale copy from the cache, its compare-and-swap fails.

use std::collections::BTreeSet;

use hepto_diagnostic::diagnostic;

use super::context::Context;
use crate::core::peers::Peers;
use crate::core::retention;
use crate::keys::Keys;
use crate::model::{Assignment, Entry, Lifecycle, LocalState, Phase, VolumeId};

/// Returns whether a node's assignment is from another history, which the record must replace.
fn must_override(own: &Assignment, reported: &Assignment) -> bool {
    let ours = own.version;
    let theirs = reported.version;
    let is_other_directory = ours.generation > theirs.generation
        || (ours.generation == theirs.generation && own.origin != reported.origin);
    ours.is_concurrent_with(theirs) || (is_other_directory && ours.epoch <= theirs.epoch)
}

/// Returns whether a stolen master has failed a volume over although its primary still runs it. To
/// that master, a node with new keys is offline.
fn is_stolen_failover(own: &Assignment, reported: &Assignment, peers: &Peers, keys: &Keys) -> bool {
    reported.version > own.version
        && !reported.version.is_same_phase(own.version)
        && keys.has_former_signature(reported)
        && peers.volume(&own.primary, own.id()).is_some_and(|primary| {
            matches!(primary.state, LocalState::Open | LocalState::Fenced)
                && own.version.phase == Phase::Active
                && primary.assignment.version.is_same_phase(own.version)
        })
}

/// Returns the volumes whose assignments are now those of a node.
pub fn run(context: &mut Context, keys: &Keys) -> BTreeSet<VolumeId> {
    let view = context.world.view;
    let mut adopted = BTreeSet::new();
    for report in context.world.peers.volumes_in(context.application) {
        let reported = &report.assignment;
        let id = report.assignment.id();
        if let Some(Entry {
            assignment: own, ..
        }) = context.record.volumes.get_mut(&id)
            && (must_override(own, reported)
                || is_stolen_failover(own, reported, context.world.peers, keys))
            && keys.verify(reported)
        {
            // A new epoch would reopen a closed directory.
            if own.version.phase != Phase::Stopped {
                if own.version.is_concurrent_with(reported.version)
                    || own.version.generation < reported.version.generation
                {
                    own.version.raise_rank();
                }
                // A node never lowers its epoch.
                own.version.epoch = own.version.epoch.max(reported.version.epoch) + 1;
                own.is_lease_confirmed = false;
                adopted.remove(&id);
            }
            continue;
        }
        let is_news = match context
            .record
            .volumes
            .get(&id)
            .map(|entry| &entry.assignment)
        {
            Some(own) => reported.version >= own.version && reported.signature != own.signature,
            None => !reported.is_purged() && (report.holds_data || view.exists(id)),
        };
        if !is_news || !keys.verify(reported) {
            continue;
        }
        let entry = context.record.volumes.entry(id).or_insert_with(|| {
            let manifest = view.found.get(&id).and_then(|found| found.manifest.clone());
            Entry::new(reported.clone(), manifest)
        });
        let own = &mut entry.assignment;
        if reported.version == own.version && reported.signature != own.signature {
            // Two histories have used the same version. The record's wins, with a new revision.
            own.signature.clear();
            adopted.remove(&id);
            continue;
        }
        let is_new = !context.old.volumes.contains_key(&id);
        if own.version.lineage() != reported.version.lineage() {
            entry.fork = None;
        }
        *own = reported.clone();
        adopted.insert(id);
        if is_new && own.lifecycle == Lifecycle::Bound && !view.exists(id) {
            own.lifecycle = Lifecycle::Orphaned;
            entry.orphaned_at = Some(context.world.now.wall);
            adopted.remove(&id);
        }
        let note = format!("adopted epoch {} on {}", own.version.epoch, own.primary);
        context.publish(id, false, "VolumeAdopted", &note);
        let operation = context.record.operation.as_ref();
        if operation.is_some_and(|operation| operation.volumes.contains(&id)) {
            context.finish(Some(diagnostic!(E_VOLUME_FAILED::outdated)));
        }
    }
    for (id, Entry { assignment, .. }) in &mut context.record.volumes {
        if keys.has_former_signature(assignment) {
            // Until its owner trusts this master, the primary may hold a lease from the stolen one.
            assignment.is_lease_confirmed = false;
            assignment.signature.clear();
            adopted.remove(id);
        }
    }
    context.record.retention = retention::newest(
        context.world.peers,
        keys,
        context.application,
        &context.record,
    );
    adopted
}

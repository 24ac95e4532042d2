//! Which applications have their objects exported, where to, and what is missing.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::placement::World;
use crate::model::{Assignment, Lifecycle, VolumeId};

/// For each backup node, the volumes whose repositories hold the exports.
pub type Holders = BTreeMap<String, BTreeSet<VolumeId>>;

/// Returns the volumes with which the objects are kept. Kubernetes' own namespaces have none: their
/// objects belong to the master snapshot.
fn volumes<'a>(world: World<'a>, application: &str) -> Vec<&'a Assignment> {
    if application.starts_with("kube-") {
        return Vec::new();
    }
    let record = world.view.records.get(application);
    let mut all: Vec<_> = record
        .into_iter()
        .flat_map(|record| record.assignments())
        .collect();
    all.retain(|volume| {
        volume.lifecycle == Lifecycle::Bound
            && volume.interval.is_some()
            && volume.volume.claim().is_some()
    });
    all
}

/// Releases without exports do not report their time either.
fn is_old(world: World, node: &str) -> bool {
    world.peers.is_reachable(node) && world.peers.0[node].time.is_none()
}

/// Returns a master that knows only format 1 of the record, and exports nothing.
pub fn old_master(world: World<'_>) -> Option<&String> {
    let masters = world
        .view
        .cluster
        .nodes
        .iter()
        .filter(|(_, node)| node.is_master);
    masters
        .map(|(name, _)| name)
        .find(|name| is_old(world, name))
}

/// Returns the reachable nodes that have a repository of these volumes, and can keep exports.
pub fn holders(world: World, volumes: &BTreeSet<VolumeId>) -> Holders {
    let mut holders = Holders::new();
    for (node, report) in volumes.iter().flat_map(|id| world.peers.holders(*id)) {
        if report.facts.repository.is_some()
            && world.peers.is_reachable(node)
            && !is_old(world, node)
        {
            holders
                .entry(node.into())
                .or_default()
                .insert(report.assignment.id());
        }
    }
    holders
}

/// Returns where a new export goes.
pub fn destinations(world: World, application: &str) -> Holders {
    let mut destinations = Holders::new();
    for volume in volumes(world, application) {
        for (node, ids) in holders(world, &[volume.id()].into()) {
            if volume.is_backup_node(&node) {
                destinations.entry(node).or_default().extend(ids);
            }
        }
    }
    destinations
}

/// Returns why the application's objects are not on all of its backup nodes.
pub fn problems(world: World, application: &str) -> Vec<Diagnostic> {
    let volumes = volumes(world, application);
    let nodes: BTreeSet<_> = volumes
        .iter()
        .flat_map(|volume| &volume.backup_nodes)
        .collect();
    if nodes.is_empty() {
        return Vec::new();
    }
    let old = nodes.into_iter().filter(|node| is_old(world, node));
    let old = old.map(|node| diagnostic!(W_OBJECTS_MISSING::old_node, application, node));
    let master =
        old_master(world).map(|node| diagnostic!(W_OBJECTS_MISSING::old_master, application, node));
    let failure = world.view.records[application]
        .export_error
        .iter()
        .map(|error| {
            let cause = error.message();
            let fix = error.fix_or_default();
            diagnostic!(W_OBJECTS_MISSING::failing, application, cause, fix).with_cause(error)
        });
    failure.chain(old).chain(master).collect()
}

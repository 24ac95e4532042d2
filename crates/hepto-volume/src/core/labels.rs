//! The labels of requested backups, and their names.
//!
//! The leader sends them to the backup nodes before the operation ends. Until then, those prune nothing.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::peers::Peers;
use super::placement::World;
use crate::model::{Label, OperationKind, Record};
use crate::requests::NewLabel;

/// For each application. Every name is in the backup nodes' reports.
const MAX_NAMES: usize = 32;

/// Returns the labels of a running `volume backup` that the backup nodes have yet to confirm.
pub fn pending<'a>(peers: &'a Peers, record: &Record) -> Vec<(&'a str, NewLabel)> {
    let operation = match &record.operation {
        Some(operation) if matches!(operation.kind, OperationKind::Backup { .. }) => operation,
        _ => return Vec::new(),
    };
    let mut pending = Vec::new();
    for assignment in record.assignments() {
        let volume = assignment.id();
        let report = peers.confirmed(&assignment.primary, assignment);
        let task = assignment
            .backup
            .as_ref()
            .and_then(|task| report?.task(task.id));
        for (node, repository) in peers.repositories(volume) {
            if let Some(snapshot) = task.and_then(|task| task.snapshots.get(node))
                && operation.volumes.contains(&volume)
                && repository.retention.is_some()
                && !repository.labels.contains_key(snapshot)
            {
                let snapshot = snapshot.clone();
                let label = Label {
                    operation: operation.id.0,
                    name: operation.backup_name.clone(),
                };
                pending.push((
                    node,
                    NewLabel {
                        volume,
                        snapshot,
                        label,
                    },
                ));
            }
        }
    }
    pending
}

/// Returns the names of an application's backups, each with the nodes that have reported it.
pub fn names(world: World, application: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut names = BTreeMap::<_, BTreeSet<_>>::new();
    let record = world.view.records.get(application).into_iter();
    for assignment in record
        .flat_map(Record::assignments)
        .filter(|volume| !volume.is_purged())
    {
        for (node, repository) in world.peers.repositories(assignment.id()) {
            for name in repository.names() {
                names
                    .entry(name.to_owned())
                    .or_default()
                    .insert(node.to_owned());
            }
        }
    }
    names
}

/// Checks that a new backup can have this name, on at least one backup node of each volume.
pub fn check_name(world: World, application: &str, name: &str) -> Result<(), Diagnostic> {
    let World { view, peers, .. } = world;
    let names = names(world, application);
    if names.contains_key(name) {
        return Err(diagnostic!(E_BACKUP_NAME::duplicate, application, name));
    }
    if names.len() >= MAX_NAMES {
        return Err(diagnostic!(
            E_BACKUP_NAME::too_many,
            application,
            count = names.len()
        ));
    }
    for (node, object) in &view.cluster.nodes {
        if object.is_master && peers.precedes_retention(node) {
            return Err(diagnostic!(E_BACKUP_NAME::old_node, node));
        }
    }
    for assignment in view
        .records
        .get(application)
        .into_iter()
        .flat_map(Record::assignments)
    {
        let nodes = &assignment.backup_nodes;
        if let Some(node) = nodes.first()
            && assignment.is_backed_up_from(&assignment.primary)
            && nodes.iter().all(|node| peers.precedes_retention(node))
        {
            return Err(diagnostic!(E_BACKUP_NAME::old_node, node));
        }
    }
    Ok(())
}

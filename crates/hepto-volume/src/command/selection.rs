//! Resolves the name in a command to its volumes.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Command;
use super::submission::check_idle;
use crate::core::checks::Group;
use crate::core::placement::World;
use crate::core::replicas;
use crate::core::view::View;
use crate::model::{Assignment, Lifecycle, VolumeId};

/// An id may be abbreviated to this many digits.
const MIN_ID_DIGITS: usize = 8;

/// Returns a volume's assignment, or `None` if the volume exists but has none. An existing claim
/// takes precedence over a deleted one of the same name.
pub fn find_volume<'a>(view: &'a View, name: &str) -> Result<Option<&'a Assignment>, Diagnostic> {
    let is_named = |assignment: &&Assignment| {
        let has_id = name.len() >= MIN_ID_DIGITS && assignment.id().to_string().starts_with(name);
        !assignment.is_purged() && (has_id || assignment.volume.name() == name)
    };
    let recency = |assignment: &&Assignment| match assignment.lifecycle {
        Lifecycle::Bound => Timestamp::MAX,
        Lifecycle::Deleted(time) => time,
        _ => Timestamp::EPOCH,
    };
    match view.assignments().filter(is_named).max_by_key(recency) {
        Some(assignment) => Ok(Some(assignment)),
        None if view.found.values().any(|found| found.volume.name() == name) => Ok(None),
        None => Err(diagnostic!(E_VOLUME_UNKNOWN::volume, name)),
    }
}

/// Returns the application that a namespace or a volume names.
pub fn find_application(view: &View, name: &str) -> Result<String, Diagnostic> {
    let mut found = view.found.values().map(|found| &found.volume);
    if view.records.contains_key(name) || found.clone().any(|volume| volume.application() == name) {
        return Ok(name.into());
    }
    match find_volume(view, name) {
        Ok(Some(assignment)) => Ok(assignment.volume.application()),
        Ok(None) => Ok(found
            .find(|volume| volume.name() == name)
            .map(|volume| volume.application())
            .unwrap_or_default()),
        Err(error) if name.contains('/') => Err(error),
        Err(_) => Err(diagnostic!(E_VOLUME_UNKNOWN::namespace, name)),
    }
}

/// Returns the volumes that the command affects.
pub fn select<'a>(world: World<'a>, command: &Command) -> Result<Vec<&'a Assignment>, Diagnostic> {
    let view = world.view;
    let name = command.subject();
    let application = find_application(view, name)?;
    let unassigned = || diagnostic!(E_VOLUME_REFUSED::no_backup_node, volume = name);
    let record = view.records.get(&application).ok_or_else(unassigned)?;
    check_idle(record, &application)?;
    let is_included = |assignment: &&Assignment| {
        assignment.lifecycle == Lifecycle::Bound && assignment.interval.is_some()
    };
    let included = record.assignments().filter(is_included);
    let on = |node: &str| -> Vec<_> {
        included
            .clone()
            .filter(|assignment| assignment.primary == node)
            .collect()
    };
    let whole: Option<Vec<_>> = match command {
        Command::Restore { points, .. }
        | Command::Undelete { points, .. }
        | Command::Copy { points, .. } => {
            let entries = points.keys().filter_map(|id| record.volumes.get(id));
            Some(entries.map(|entry| &entry.assignment).collect())
        }
        Command::Backup { .. } if name == application => Some(included.clone().collect()),
        _ => None,
    };
    if let Some(mut volumes) = whole {
        volumes.sort_by_key(|assignment| (&assignment.primary, assignment.volume.name()));
        return Some(volumes)
            .filter(|all| !all.is_empty())
            .ok_or_else(unassigned);
    }
    let is_single = matches!(command, Command::Discard { .. });
    // A failover takes the replicas only if it is about nothing else.
    let together = |node: &str, named: Option<VolumeId>| {
        let mut volumes = on(node);
        let may_fail_over = |id| replicas::may_fail_over(world, id);
        if matches!(command, Command::Failover { .. }) {
            let wanted = named.map_or(
                volumes.iter().any(|volume| may_fail_over(volume.id())),
                may_fail_over,
            );
            volumes.retain(|volume| may_fail_over(volume.id()) == wanted);
        }
        volumes
    };
    if is_single || name != application {
        let assignment = find_volume(view, name)?.ok_or_else(unassigned)?;
        return match assignment.lifecycle {
            Lifecycle::Bound if !is_single && !is_included(&assignment) => Err(unassigned()),
            Lifecycle::Bound if !is_single => {
                Ok(together(&assignment.primary, Some(assignment.id())))
            }
            _ => Ok(vec![assignment]),
        };
    }
    let all: BTreeSet<&str> = included
        .clone()
        .map(|assignment| assignment.primary.as_str())
        .collect();
    let is_meant = |node: &&str| match command {
        Command::Move { to, .. } => node != to,
        _ => {
            let volumes = &on(node);
            !Group { world, volumes }.is_primary_healthy()
        }
    };
    let mut meant: Vec<&str> = all.iter().copied().filter(is_meant).collect();
    // The replicas of a database that is lost as a whole follow its primary instance.
    let needs_backup = |node: &&str| {
        on(node)
            .iter()
            .any(|assignment| replicas::may_fail_over(world, assignment.id()))
    };
    if matches!(command, Command::Failover { .. }) && meant.iter().any(needs_backup) {
        meant.retain(needs_backup);
    }
    match (&meant[..], &all.into_iter().collect::<Vec<_>>()[..]) {
        (_, []) => Err(unassigned()),
        ([node], _) | (_, [node]) => Ok(together(node, None)),
        (_, all) => {
            let nodes = all.join(", ");
            Err(diagnostic!(E_VOLUME_REFUSED::ambiguous, application, nodes))
        }
    }
}

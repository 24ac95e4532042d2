//! Keeps this node's repositories in line with its assignments, and reports their contents.
//!
//! The store may be on a slow disk, so it is never accessed while the state is locked.

use hepto_backup::{CatalogEntry, StoreError, VolumeMetadata};
use hepto_base::Timestamp;
use hepto_diagnostic::diagnostic;

use super::shared::{Shared, lock};
use super::state::Subject;
use crate::clock::correct_catalog;
use crate::core::node::Job;
use crate::identity::create_private_directory;
use crate::model::{Assignment, Destination, Repository, Snapshot, SnapshotKind, Source, VolumeId};
use crate::system::now;

/// The number of regular snapshots in a report.
const NEWEST: usize = 4;

/// Finds the repositories, also those on a disk from another machine, and brings them up to date.
pub fn scan(shared: &Shared) {
    let (settings, store) = (&shared.settings, shared.settings.store.open());
    let directory = &settings.store.directory;
    // A directory elsewhere is never created, because its disk may be unmounted.
    if settings.store.offered > 0 && directory.parent() == Some(&settings.node_directory) {
        // A failure shows when the first repository is created.
        let _ = create_private_directory(directory);
    }
    let names = store.volumes();
    for name in names.iter().flatten() {
        let stored = store.info(name).ok().map(|info| info.metadata.extra);
        let assignment = stored.and_then(|it| serde_json::from_value::<Assignment>(it).ok());
        if let Some(assignment) = assignment.filter(|it| it.id().to_string() == *name) {
            shared.state().node.recover(assignment);
        }
    }
    let problem = names
        .err()
        .map(|error| diagnostic!(W_BACKUP_STORE::directory, path = directory.display(), error));
    shared.update(|state| state.set_problem(Subject::Store, problem));
    let volumes: Vec<_> = shared
        .state()
        .node
        .assignments()
        .map(Assignment::id)
        .collect();
    for volume in volumes {
        // It is reported as a problem.
        let _ = reconcile(shared, volume);
    }
}

/// Creates or updates a volume's repository, if this node has one or should have one.
pub fn reconcile(shared: &Shared, volume: VolumeId) -> Result<(), String> {
    let writing = lock(&shared.metadata);
    let state = shared.state();
    let Some(assignment) = state.node.assignment(volume).cloned() else {
        return Ok(());
    };
    let recovery_key = state.node.recovery_key(volume);
    // A write that overlaps the deletion would leave a directory that is no repository, and that
    // prevents the creation of a new one.
    let deletion = Job::DeleteRepository(volume);
    let is_obsolete = state.node.jobs(now()).contains(&deletion);
    drop(state);
    let (store, id) = (shared.settings.store.open(), volume.to_string());
    let is_assigned = assignment.is_backup_node(&shared.settings.name) && !assignment.is_purged();
    let mut result = Ok(());
    if is_assigned || (!is_obsolete && shared.settings.store.directory.join(&id).exists()) {
        let created = store.create(&id, &metadata(&assignment), recovery_key.as_deref());
        // The epoch is recorded even if the metadata could not be.
        result = created.and(store.fence(&id, assignment.version.epoch).map(drop));
    }
    if let Some(task) = &assignment.restore
        && task.from == shared.settings.name
        && task.destination != Destination::Staging
        && let Ok(snapshot) = task.snapshot.parse()
        && let Err(error) = store.pin(&id, snapshot)
    {
        tracing::info!(%error, "cannot pin the snapshot of a restore");
    }
    drop(writing);
    let name = assignment.volume.name();
    let problem = |error: &StoreError| diagnostic!(W_BACKUP_STORE::update, volume = name, error);
    let problem = result.as_ref().err().map(problem);
    shared.update(|state| {
        state.set_problem(Subject::Repository(volume), problem);
        state.facts(volume).is_full |= matches!(result, Err(StoreError::Full(_)));
        if !is_assigned {
            state.set_problem(Subject::Space(volume), None);
            state.set_problem(Subject::Maintenance(volume), None);
        }
    });
    refresh(shared, volume);
    result.map_err(|error| error.to_string())
}

fn metadata(assignment: &Assignment) -> VolumeMetadata {
    let (size, storage_class) = match &assignment.volume.source {
        Source::Claim {
            capacity, class, ..
        } => (parse_quantity(capacity).unwrap_or(0), class.clone()),
        Source::Directory { .. } => (0, String::new()),
    };
    VolumeMetadata {
        name: assignment.volume.name(),
        size,
        storage_class,
        extra: serde_json::to_value(assignment).unwrap_or_default(),
        ..VolumeMetadata::default()
    }
}

/// Converts a Kubernetes quantity, such as `10Gi`, to bytes.
fn parse_quantity(text: &str) -> Option<u64> {
    if let Ok(bytes) = text.parse::<f64>() {
        return Some(bytes as u64);
    }
    let (text, base) = text
        .strip_suffix('i')
        .map_or((text, 1000.0), |it| (it, 1024.0));
    let (number, prefix) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let exponent = "KMGTPE"
        .find(&prefix.to_uppercase())
        .filter(|_| prefix != "m")?;
    Some((number.parse::<f64>().ok()? * f64::powi(base, exponent as i32 + 1)) as u64)
}

/// Updates the facts about a repository and about the store's space.
pub fn refresh(shared: &Shared, volume: VolumeId) {
    // Otherwise an older listing could replace a newer one.
    let _reading = lock(&shared.metadata);
    let (store, id) = (shared.settings.store.open(), volume.to_string());
    let contents = store
        .info(&id)
        .and_then(|info| Ok((info, correct_catalog(store.catalog(&id)?))));
    let used = store.usage().map(|usage| usage.used);
    let (mut repository, mut damage) = (None, None);
    if let Ok((info, catalog)) = contents {
        let of_kind = |kind| {
            let entries = catalog.iter().rev().map(|it| (it.damaged, snapshot(it)));
            entries.filter(move |(_, snapshot)| snapshot.kind == kind)
        };
        let good = of_kind(SnapshotKind::Regular).filter(|(is_damaged, _)| !is_damaged);
        repository = Some(Repository {
            size: info.used,
            newest: good.map(|(_, it)| it).take(NEWEST).collect(),
            diverged: of_kind(SnapshotKind::Diverged).map(|(_, it)| it).collect(),
        });
        let count = catalog.iter().filter(|entry| entry.damaged).count();
        let volume = info.metadata.name;
        damage = match (count, info.health.damaged_files) {
            (0, 0) => None,
            // A scrub cannot determine which snapshots use a damaged file.
            (0, _) => Some(diagnostic!(W_BACKUP_DAMAGED, volume, count = "≥ 1")),
            _ => Some(diagnostic!(W_BACKUP_DAMAGED, volume, count)),
        };
    }
    shared.update(|state| {
        state.node.facts.used = used.unwrap_or(state.node.facts.used);
        state.facts(volume).repository = repository;
        state.set_problem(Subject::Damage(volume), damage);
    });
}

/// Returns the snapshots that can be restored.
pub fn history(shared: &Shared, volume: VolumeId) -> Result<Vec<Snapshot>, String> {
    match shared.settings.store.open().catalog(&volume.to_string()) {
        Ok(catalog) => Ok(correct_catalog(catalog)
            .iter()
            .filter(|it| !it.damaged)
            .map(snapshot)
            .collect()),
        Err(StoreError::UnknownVolume(_)) => Ok(Vec::new()),
        Err(error) => Err(error.to_string()),
    }
}

/// Converts a catalog entry.
pub fn snapshot(entry: &CatalogEntry) -> Snapshot {
    Snapshot {
        id: entry.snapshot.to_hex().to_string(),
        capture: entry.capture_id.clone(),
        time: Timestamp(entry.time),
        epoch: entry.epoch,
        primary: entry.primary.clone(),
        kind: entry.kind,
        is_consistent: entry.consistent,
        size: entry.size,
        data_size: entry.data_size,
        files: entry.files,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_converted_to_bytes() {
        let parsed = ["10Gi", "1.5M", "2k", "1e3", "500m", "", "é"].map(parse_quantity);
        let valid = [10 << 30, 1_500_000, 2000, 1000].map(Some);
        assert_eq!((&parsed[..4], &parsed[4..]), (&valid[..], &[None; 3][..]));
    }
}

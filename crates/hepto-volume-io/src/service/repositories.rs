//! Keeps this node's repositories in line with its assignments, and reports their contents.
//!
//! The store may be on a slow disk, so it is never accessed while the state is locked.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{CatalogEntry, Retention, StoreError, StoreUsage};
use hepto_volume::clock::correct_catalog;
use hepto_volume::core::node::Job;
use hepto_volume::model::{
    Assignment, Destination, Repository, Snapshot, SnapshotKind, VolumeId, growth,
};
use hepto_volume::repository::metadata;
use hepto_volume::system::now;

use super::backup_disk::{BackupDisk, Identity, Unavailable};
use super::error::{Error, Result};
use super::shared::Shared;
use super::state::{State, Subject};

/// The number of regular snapshots in a report.
const NEWEST: usize = 4;
/// For how long the loss of a history is reported.
const LOSS_REPORT_PERIOD: Duration = Duration::from_hours(24);

/// Fails unless the backup disk is mounted and accepts writes. `probe` also writes to it, which
/// detects an unplugged disk whose files are still cached.
pub fn require_writable(shared: &Shared, probe: bool) -> Result<()> {
    check_disk(shared, &lock(&shared.metadata), probe)
        .map_err(|error| Error::BackupDisk(error.diagnostic))
}

/// Fails unless the backup disk is mounted.
pub fn require_readable(shared: &Shared) -> Result<()> {
    check_readable(shared, &lock(&shared.metadata))
}

fn check_readable(shared: &Shared, metadata: &MutexGuard<()>) -> Result<()> {
    match check_disk(shared, metadata, false) {
        Err(error) if !error.is_readable => Err(Error::BackupDisk(error.diagnostic)),
        _ => Ok(()),
    }
}

/// Checks the backup disk, and publishes any change.
fn check_disk(shared: &Shared, _metadata: &MutexGuard<()>, probe: bool) -> Result<(), Unavailable> {
    let settings = &shared.settings;
    let state = shared.state();
    let assignments = state.node.assignments();
    let assigned = assignments.filter(|assignment| is_assigned(shared, assignment));
    let assigned: Vec<_> = assigned.map(Assignment::id).collect();
    let previous = state.disk.clone();
    drop(state);
    let disk = BackupDisk(settings);
    let identity = disk.identify(&assigned);
    let is_replacement = identity == Ok(Identity::Replacement);
    let probe = probe || is_replacement || previous != Some(Ok(()));
    let result = identity.and_then(|_| disk.check_writable(probe));
    if is_replacement || previous.as_ref() != Some(&result) {
        shared.update(|state| {
            if is_replacement {
                state.histories.clear();
                state.is_unsaved = true;
            }
            state.set_disk(result.clone());
        });
    }
    result
}

fn is_assigned(shared: &Shared, assignment: &Assignment) -> bool {
    assignment.is_backup_node(&shared.settings.name) && !assignment.is_purged()
}

/// Returns the volumes of all assignments.
pub fn known_volumes(shared: &Shared) -> Vec<VolumeId> {
    shared
        .state()
        .node
        .assignments()
        .map(Assignment::id)
        .collect()
}

/// Finds the repositories, also those on a disk from another machine, and brings them up to date.
pub fn scan(shared: &Shared) {
    let settings = &shared.settings;
    let store = shared.settings.store.open();
    let directory = &settings.store.directory;
    let is_readable = require_readable(shared).is_ok();
    shared.state().is_scan_due = false;
    let names = if is_readable {
        store.volumes()
    } else {
        Ok(Vec::new())
    };
    for name in names.iter().flatten() {
        let stored = store.info(name).ok().map(|info| info.metadata.extra);
        let assignment = stored.and_then(|json| serde_json::from_value::<Assignment>(json).ok());
        if let Some(assignment) = assignment.filter(|found| found.id().to_string() == *name) {
            shared.state().node.recover(assignment);
        }
    }
    let problem = names
        .err()
        .map(|error| diagnostic!(W_BACKUP_STORE::directory, path = directory.display(), error));
    shared.update(|state| state.set_problem(Subject::Store, problem));
    reconcile_all(shared, &known_volumes(shared));
}

/// Like [`reconcile`], without the inspection. Errors are reported as problems.
pub fn reconcile_all(shared: &Shared, volumes: &[VolumeId]) {
    for volume in volumes {
        let _ = write_assignment(shared, *volume);
    }
    refresh_all(shared, volumes);
}

/// Creates or updates a volume's repository, if this node has one or should have one, and inspects it.
pub fn reconcile(shared: &Shared, volume: VolumeId) -> Result<()> {
    let result = write_assignment(shared, volume);
    inspect(shared, &[volume]);
    result
}

/// The caller publishes the result, with a refresh.
fn write_assignment(shared: &Shared, volume: VolumeId) -> Result<()> {
    let writing = lock(&shared.metadata);
    check_disk(shared, &writing, false).map_err(|error| Error::BackupDisk(error.diagnostic))?;
    let state = shared.state();
    let Some(assignment) = state.node.assignment(volume).cloned() else {
        return Ok(());
    };
    let recovery_key = state.node.recovery_key(volume);
    // A write that overlaps the deletion would leave a directory that is no repository, and that
    // prevents the creation of a new one.
    let deletion = Job::DeleteRepository(volume);
    let is_assigned = is_assigned(shared, &assignment);
    let is_obsolete = !is_assigned && state.node.jobs(now()).contains(&deletion);
    drop(state);
    let store = shared.settings.store.open();
    let id = volume.to_string();
    let mut result = Ok(());
    if is_assigned || (!is_obsolete && shared.settings.store.directory.join(&id).exists()) {
        let created = store.create(&id, &metadata(&assignment), recovery_key.as_deref());
        // The epoch is recorded even if the metadata could not be.
        result = created.and(store.fence(&id, assignment.version.epoch).map(drop));
        result = result.and_then(|()| mark_diverged(shared, volume));
    }
    if let Some(task) = &assignment.restore
        && task.from == *shared.settings.name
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
    let mut state = shared.state();
    state.set_problem(Subject::Repository(volume), problem);
    if !is_assigned {
        state.set_problem(Subject::Space(volume), None);
        state.set_problem(Subject::Maintenance(volume), None);
        state.deferred_maintenance.remove(&volume);
    }
    let has_rejected_upload = state.problems.contains_key(&Subject::Space(volume));
    state.facts(volume).is_full = has_rejected_upload || matches!(result, Err(StoreError::Full(_)));
    Ok(result?)
}

/// Repeats a failed [`reconcile`]. The next backup does too, but may be hours away.
pub fn retry_failed_update(shared: &Shared, volume: VolumeId) {
    let subject = Subject::Repository(volume);
    let has_failed = shared.state().problems.contains_key(&subject);
    if has_failed {
        reconcile_all(shared, &[volume]);
    }
}

/// Takes the backups that a takeover has left out from the regular history.
fn mark_diverged(shared: &Shared, volume: VolumeId) -> Result<(), StoreError> {
    let store = shared.settings.store.open();
    let id = volume.to_string();
    let mut entries = correct_catalog(store.catalog(&id).unwrap_or_default());
    entries.retain(|entry| shared.state().node.is_abandoned(volume, &snapshot(entry)));
    if entries.is_empty() {
        return Ok(());
    }
    // It is no loss if no regular backup remains.
    shared.state().histories.remove(&volume);
    store.mark_diverged(
        &id,
        &entries
            .iter()
            .map(|entry| entry.snapshot)
            .collect::<Vec<_>>(),
    )
}

/// Like [`refresh`], but first checks whether the repositories have lost files.
pub fn inspect(shared: &Shared, volumes: &[VolumeId]) {
    let store = shared.settings.store.open();
    for volume in volumes {
        if require_writable(shared, false).is_ok()
            && let Err(error) = store.detect_lost_files(&volume.to_string())
        {
            tracing::debug!(%volume, %error, "cannot count the files of a repository");
        }
    }
    refresh_all(shared, volumes);
}

/// Updates the facts about a repository and about the store's space.
pub fn refresh(shared: &Shared, volume: VolumeId) {
    refresh_all(shared, &[volume]);
}

/// Measuring the store and applying the state visit every volume, so a batch does both once.
fn refresh_all(shared: &Shared, volumes: &[VolumeId]) {
    if volumes.is_empty() {
        return;
    }
    // Otherwise an older listing could replace a newer one.
    let reading = lock(&shared.metadata);
    if check_readable(shared, &reading).is_ok() {
        let contents: Vec<_> = volumes
            .iter()
            .map(|volume| read_contents(shared, *volume))
            .collect();
        let usage = shared.settings.store.open().usage();
        // A disk that was unmounted meanwhile looks empty.
        if check_readable(shared, &reading).is_ok() {
            return shared.update(|state| {
                for (volume, contents) in volumes.iter().zip(contents) {
                    record_contents(shared, state, *volume, contents);
                }
                if let Ok(usage) = usage {
                    record_usage(state, usage);
                }
            });
        }
    }
    shared.update(|state| {
        for volume in volumes {
            state.facts(*volume).is_store_unavailable = shared.settings.store.offered > 0;
        }
    });
}

fn record_usage(state: &mut State, usage: StoreUsage) {
    // Masters stop polling a node without repositories, and would keep an outdated limit.
    let is_limited_by_disk = usage.used > 0 && usage.used + usage.free < usage.offered;
    state.node.facts.used = usage.used;
    state.node.facts.backup_available = is_limited_by_disk.then_some(usage.free);
}

fn record_contents(
    shared: &Shared,
    state: &mut State,
    volume: VolumeId,
    contents: Result<Contents, StoreError>,
) {
    let assignment = state.node.assignment(volume);
    let is_assigned = assignment.is_some_and(|assignment| is_assigned(shared, assignment));
    let name = assignment.map(|assignment| assignment.volume.name());
    let contents = contents.unwrap_or_else(|error| {
        let path = shared.settings.store.directory.join(volume.to_string());
        let volume = name.unwrap_or_default();
        let path = path.display();
        Contents {
            is_damaged: true,
            problem: Some(diagnostic!(W_BACKUP_UNUSABLE, volume, path, error)),
            ..Contents::default()
        }
    });
    if !is_assigned {
        state.is_unsaved |= state.histories.remove(&volume).is_some();
    } else if contents.problem.is_none() {
        let repository = contents.repository.as_ref();
        track_history(
            state,
            volume,
            repository.is_some_and(|found| !found.newest.is_empty()),
        );
    }
    let lost_at = state
        .histories
        .get(&volume)
        .and_then(|history| history.lost_at);
    let is_writable = state.disk == Some(Ok(()));
    let facts = state.facts(volume);
    facts.repository = contents.repository;
    facts.is_damaged = contents.is_damaged;
    facts.is_store_unavailable = !is_writable;
    facts.has_lost_history =
        lost_at.is_some_and(|time| time.abs_diff(now().wall) < LOSS_REPORT_PERIOD);
    state.set_problem(Subject::Damage(volume), contents.problem);
}

/// Records when a repository that had backups no longer has any. Retention never causes that.
fn track_history(state: &mut State, volume: VolumeId, has_backups: bool) {
    let history = state.histories.entry(volume).or_default();
    if history.has_backups != has_backups {
        history.has_backups = has_backups;
        history.lost_at = (!has_backups).then(|| now().wall).or(history.lost_at);
        state.is_unsaved = true;
    }
}

/// What the store has of one volume.
#[derive(Default)]
struct Contents {
    repository: Option<Repository>,
    /// The newest snapshot may be incomplete.
    is_damaged: bool,
    problem: Option<Diagnostic>,
}

fn read_contents(shared: &Shared, volume: VolumeId) -> Result<Contents, StoreError> {
    let store = shared.settings.store.open();
    let id = volume.to_string();
    let info = match store.info(&id) {
        Err(StoreError::UnknownVolume(_))
            if !shared.settings.store.directory.join(&id).exists() =>
        {
            return Ok(Contents::default());
        }
        info => info?,
    };
    store.check_keys(&id)?;
    let catalog = correct_catalog(store.catalog(&id)?);
    let of_kind = |kind| catalog.iter().rev().filter(move |entry| entry.kind == kind);
    let good = of_kind(SnapshotKind::Regular).filter(|entry| !entry.damaged);
    let count = catalog.iter().filter(|entry| entry.damaged).count();
    let is_suspect = info.health.suspect || info.health.damaged_files > 0;
    let volume = info.metadata.name;
    let problem = match count {
        // Only maintenance can determine which snapshots use a damaged file.
        0 => is_suspect.then(|| diagnostic!(W_BACKUP_DAMAGED, volume, count = "≥ 1")),
        _ => Some(diagnostic!(W_BACKUP_DAMAGED, volume, count)),
    };
    // Unreadable labels must neither hide the backups nor let them expire. Maintenance reports the error.
    let (mut stored_labels, retention) = match store.labels(&id) {
        Ok(labels) => (labels, store.retention(&id)?),
        Err(_) => (Default::default(), Retention::longest()),
    };
    let mut labels = BTreeMap::new();
    for entry in catalog.iter().rev() {
        if let Some(label) = stored_labels.remove(&entry.snapshot)
            && (label.name.is_some() || labels.is_empty())
        {
            labels.insert(entry.snapshot.to_hex().to_string(), label);
        }
    }
    let newest = of_kind(SnapshotKind::Regular).next();
    Ok(Contents {
        repository: Some(Repository {
            size: info.used,
            retention: Some(retention),
            labels,
            oldest: good
                .clone()
                .next_back()
                .map(|entry| snapshot(entry).data_time()),
            has_safety_backup: of_kind(SnapshotKind::Safety).next().is_some(),
            daily_growth: growth::over_days(good.clone().map(snapshot)),
            newest: good.map(snapshot).take(NEWEST).collect(),
            diverged: of_kind(SnapshotKind::Diverged).map(snapshot).collect(),
        }),
        is_damaged: is_suspect || newest.is_some_and(|entry| entry.damaged),
        problem,
    })
}

/// Returns the snapshots that can be restored.
pub fn history(shared: &Shared, volume: VolumeId) -> Result<Vec<Snapshot>> {
    let store = shared.settings.store.open();
    let id = volume.to_string();
    match require_readable(shared) {
        Err(_) if shared.settings.store.offered == 0 => return Ok(Vec::new()),
        result => result?,
    }
    match store.check_keys(&id).and_then(|()| store.catalog(&id)) {
        Ok(catalog) => {
            let mut intact = correct_catalog(catalog);
            intact.retain(|entry| !entry.damaged);
            with_labels(shared, volume, &intact)
                .or_else(|_| Ok(intact.iter().map(snapshot).collect()))
        }
        Err(StoreError::UnknownVolume(_)) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Converts catalog entries, and adds their labels.
pub fn with_labels(
    shared: &Shared,
    volume: VolumeId,
    entries: &[CatalogEntry],
) -> Result<Vec<Snapshot>> {
    let mut labels = shared.settings.store.open().labels(&volume.to_string())?;
    let convert = |entry: &CatalogEntry| Snapshot {
        label: labels.remove(&entry.snapshot),
        ..snapshot(entry)
    };
    Ok(entries.iter().map(convert).collect())
}

/// Converts a catalog entry.
pub fn snapshot(entry: &CatalogEntry) -> Snapshot {
    Snapshot {
        id: entry.snapshot.to_hex().to_string(),
        capture: entry.capture_id.clone(),
        time: entry.time,
        captured: Some(entry.captured),
        epoch: entry.epoch,
        primary: entry.primary.clone(),
        kind: entry.kind,
        is_consistent: entry.consistent,
        size: entry.size,
        data_size: entry.data_size,
        files: entry.files,
        excluded: entry.excluded.clone(),
        label: None,
    }
}

#[cfg(test)]
mod tests {
    use hepto_restic::Store;
    use hepto_restic::VolumeMetadata;
    use hepto_volume::model::fixtures;
    use hepto_volume::model::{Lifecycle, Source};

    use super::*;

    #[test]
    fn deleted_claim_gives_up_the_room_for_its_capacity() {
        const OFFER: u64 = 64 << 20;
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(directory.path(), OFFER).with_reserve(0);
        let mut other = Assignment::new(fixtures::claim("other"), "ceres");
        if let Source::Claim { capacity, .. } = &mut other.volume.source {
            *capacity = "1Gi".into();
        }
        store
            .create("own", &VolumeMetadata::default(), None)
            .unwrap();
        let mut available = |lifecycle| {
            other.lifecycle = lifecycle;
            store.create("other", &metadata(&other), None).unwrap();
            store.available("own").unwrap()
        };
        assert!(available(Lifecycle::Bound) < OFFER / 2);
        assert!(available(Lifecycle::Deleted(hepto_base::Timestamp(1))) > OFFER * 3 / 4);
        assert!(available(Lifecycle::Orphaned) < OFFER / 2);
    }
}

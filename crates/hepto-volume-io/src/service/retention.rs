//! Carries out what the masters decide about a history: its retention, its labels and its erasure.

use hepto_restic::{Id, MaintenanceReport};
use hepto_rpc::Call;
use hepto_volume::clock::correct_catalog;
use hepto_volume::model::VolumeId;
use hepto_volume::requests::{EraseRequest, Erasure, SyncRequest};

use super::error::{Error, Result};
use super::repository_permit::Permit;
use super::shared::Shared;
use super::{exports, repositories};
use crate::worker::store::Operation;

/// Stores retentions and labels. The report shows what has failed, and the master sends that again.
pub fn apply(shared: &Shared, request: &SyncRequest) {
    let store = shared.settings.store.open();
    for (volume, retention) in &request.retention {
        update(
            shared,
            *volume,
            |id| Ok(store.set_retention(id, retention)?),
        );
    }
    for new in &request.labels {
        update(shared, new.volume, |id| {
            Ok(store.add_label(id, &parse_id(&new.snapshot)?, &new.label)?)
        });
    }
}

fn update(shared: &Shared, volume: VolumeId, write: impl FnOnce(&str) -> Result<()>) {
    let result =
        repositories::require_writable(shared, false).and_then(|()| write(&volume.to_string()));
    if let Err(error) = result {
        tracing::info!(%volume, %error, "cannot store the retention or a label in a repository");
    }
    repositories::refresh(shared, volume);
}

fn parse_id(snapshot: &str) -> Result<Id> {
    snapshot.parse().map_err(|_| Error::InvalidSnapshotId)
}

/// Erases backups. It continues if the master disconnects.
pub fn erase(shared: &Shared, call: &mut Call, request: EraseRequest) -> Result<MaintenanceReport> {
    let volume = request.volume;
    let store = shared.settings.store.open();
    let id = volume.to_string();
    let mut keep_alive = || drop(call.connection.keep_alive());
    repositories::require_writable(shared, true)?;
    let permit = Permit::exclusive(shared, volume, &call.cancel, &mut keep_alive)?;

    let catalog = correct_catalog(store.catalog(&id)?);
    let mut snapshots = Vec::new();
    // Until an intact backup follows, a damaged one has the newest copy of its other files.
    let last_intact = catalog.iter().rposition(|entry| !entry.damaged);
    for (position, snapshot) in repositories::with_labels(shared, volume, &catalog)?
        .iter()
        .enumerate()
    {
        let is_unlisted = catalog[position].damaged && Some(position) < last_intact;
        let is_selected = request.snapshots.contains(&snapshot.id)
            || (is_unlisted && request.erasure.matches(snapshot));
        if is_selected && !request.erasure.spares(snapshot) {
            snapshots.push(catalog[position].snapshot);
        }
    }
    let operation = Operation::Erase(volume, request.password, snapshots);
    let result = permit
        .verify::<MaintenanceReport>(operation, &mut keep_alive)
        .and_then(|report| {
            match &request.erasure {
                Erasure::Before(time) => exports::prune(shared, volume, Some(*time))?,
                Erasure::Name(name) => {
                    store.remove_name(&id, name)?;
                    exports::prune(shared, volume, None)?;
                }
            }
            tracing::info!(%volume, erasure = ?request.erasure, ?report, "erased backups");
            Ok(report)
        });
    repositories::refresh(shared, volume);
    result
}

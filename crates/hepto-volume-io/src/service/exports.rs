//! Keeps the exports of an application's objects in the repositories of its volumes.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_base::sync::lock;
use hepto_restic::{CatalogEntry, Store};
use hepto_rpc::{Call, Reason, Rejection};
use hepto_volume::clock::correct_catalog;
use hepto_volume::model::{ExportId, VolumeId};
use hepto_volume_objects::file::verify_checksum;
use hepto_volume_objects::remote::{
    ExportList, ListExports, ReadExport, StoreExport, receive_file,
};

use super::error::Result;
use super::repositories;
use super::shared::Shared;

/// A backup that is still being uploaded may belong to one of the newest exports.
const KEPT_NEWEST: usize = 16;

fn ids(store: &Store, volume: &str) -> Result<BTreeSet<ExportId>> {
    let names = store.exports(volume)?;
    Ok(names
        .iter()
        .filter_map(|name| ExportId::parse(name))
        .collect())
}

fn intact_file(store: &Store, volume: &VolumeId, id: ExportId) -> Option<Vec<u8>> {
    let file = store.read_export(&volume.to_string(), &id.to_string());
    file.ok()?.filter(|file| verify_checksum(file).is_some())
}

/// Takes the times of capture and of arrival of each backup. A capture precedes its own arrival and
/// follows the previous one; otherwise the primary's clock was wrong, and the arrival stands in.
fn capture_times(backups: impl Iterator<Item = (Timestamp, Timestamp)>) -> Vec<Timestamp> {
    let times = backups.scan(Timestamp::EPOCH, |previous, (captured, arrived)| {
        let is_credible = (std::mem::replace(previous, arrived)..=arrived).contains(&captured);
        Some(if is_credible { captured } else { arrived })
    });
    times.collect()
}

fn backups(store: &Store, volume: &str) -> Result<(Vec<CatalogEntry>, Vec<Timestamp>)> {
    let catalog = correct_catalog(store.catalog(volume)?);
    let times = capture_times(catalog.iter().map(|entry| (entry.captured, entry.time)));
    Ok((catalog, times))
}

/// Of the exports that were replaced before `cutoff`, only those of the `backups` are kept.
fn retained(
    all: &BTreeSet<ExportId>,
    backups: &[Timestamp],
    cutoff: Timestamp,
) -> BTreeSet<ExportId> {
    let used = backups.iter().filter_map(|time| ExportId::at(all, *time));
    let oldest = ExportId::at(all, cutoff);
    let newest = all.iter().rev().take(KEPT_NEWEST).copied();
    used.chain(newest.filter(|id| Some(*id) >= oldest))
        .collect()
}

fn retained_in(store: &Store, volume: &str, cutoff: Timestamp) -> Result<BTreeSet<ExportId>> {
    let (catalog, mut times) = backups(store, volume)?;
    // A time of capture can become credible when the previous backup expires.
    let captures = catalog.iter().map(|entry| entry.captured);
    times.extend(captures.filter(|time| *time >= cutoff));
    Ok(retained(&ids(store, volume)?, &times, cutoff))
}

/// Deletes the exports of deleted backups. `cutoff` is the time before which a person has erased them.
pub fn prune(shared: &Shared, volume: VolumeId, cutoff: Option<Timestamp>) -> Result<()> {
    let store = shared.settings.store.open();
    let name = volume.to_string();
    let _writing = lock(&shared.metadata);
    let kept = retained_in(&store, &name, cutoff.unwrap_or(Timestamp::EPOCH))?;
    let keep = |file: &str| ExportId::parse(file).is_some_and(|id| kept.contains(&id));
    Ok(store.retain_exports(&name, &keep)?)
}

pub fn list(shared: &Shared, request: &ListExports) -> Result<ExportList> {
    repositories::require_readable(shared)?;
    let store = shared.settings.store.open();
    let mut list = ExportList::default();
    for volume in request.volumes.iter().map(VolumeId::to_string) {
        list.exports.extend(ids(&store, &volume)?);
        if let Some(snapshot) = &request.snapshot {
            let (catalog, times) = backups(&store, &volume)?;
            let index = catalog
                .iter()
                .position(|entry| entry.snapshot.to_hex().as_str() == snapshot);
            list.captured = list.captured.or(index.map(|index| times[index]));
        }
    }
    let mut volumes = request.volumes.iter();
    let newest = list.exports.last().copied();
    list.complete =
        newest.filter(|id| volumes.all(|volume| intact_file(&store, volume, *id).is_some()));
    Ok(list)
}

pub fn read(
    shared: &Shared,
    call: &mut Call,
    ReadExport(id, volumes): ReadExport,
) -> Result<(), hepto_rpc::Error> {
    let store = shared.settings.store.open();
    let file = volumes
        .iter()
        .find_map(|volume| intact_file(&store, volume, id));
    let file = file.ok_or_else(|| Reason::Failed.with("the file is damaged or missing"))?;
    call.connection.respond::<ReadExport>(&())?;
    call.connection.send_data(file.len() as u64, &file[..])
}

pub fn store(
    shared: &Shared,
    call: &mut Call,
    StoreExport(id, volumes): StoreExport,
) -> Result<(), hepto_rpc::Error> {
    repositories::require_writable(shared, false).map_err(Rejection::from)?;
    call.connection.respond::<StoreExport>(&())?;
    let file = receive_file(&mut call.connection)?;
    verify_checksum(&file).ok_or_else(|| Reason::Invalid.with("the file is incomplete"))?;
    for volume in volumes {
        write(shared, volume, id, &file).map_err(Rejection::from)?;
        call.connection.keep_alive()?;
    }
    call.connection.send(&())
}

fn write(shared: &Shared, volume: VolumeId, id: ExportId, file: &[u8]) -> Result<()> {
    let store = shared.settings.store.open();
    let name = volume.to_string();
    let _writing = lock(&shared.metadata);
    if intact_file(&store, &volume, id).is_none() {
        let kept = retained_in(&store, &name, Timestamp::EPOCH)?;
        let keep =
            |file: &str| ExportId::parse(file).is_some_and(|old| old != id && kept.contains(&old));
        store.write_export(&name, &id.to_string(), file, &keep)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_last_as_long_as_their_backups() {
        let all = (1..=100).map(|number| ExportId {
            since: Timestamp(10 * number),
            digest: 0,
        });
        // The first backup precedes every export, and the last is from the second of a change.
        let kept = retained(
            &all.clone().collect(),
            &[5, 255, 500].map(Timestamp),
            Timestamp::EPOCH,
        );
        let kept: Vec<_> = kept.iter().map(|id| id.since.0).collect();
        assert_eq!(kept[..4], [10, 250, 490, 850]);
        assert_eq!(kept.len(), 3 + KEPT_NEWEST);

        // After an erasure: that of a named backup, and those that have been current since.
        let kept = retained(&all.collect(), &[Timestamp(255)], Timestamp(995));
        assert!(kept.iter().map(|id| id.since.0).eq([250, 990, 1000]));
    }

    #[test]
    fn slow_upload_keeps_its_time_of_capture_and_a_wrong_clock_does_not() {
        let captured = [100, 5, 9999].map(Timestamp);
        let arrived = [700, 1000, 2000].map(Timestamp);
        let times = capture_times(captured.into_iter().zip(arrived));
        assert_eq!(times, [100, 1000, 2000].map(Timestamp));
    }
}

//! Metrics of volumes and their backups.

use std::collections::BTreeMap;

use super::{Metric, Sample, from_count, gauge, gauge_by};
use crate::report::{Status, VolumeStatus};

/// Bounds the number of per-volume series.
const MAX_VOLUMES: usize = 1024;
const LABELS: &[&str] = &["volume"];

pub(super) fn collect(status: &Status) -> Vec<Metric> {
    let status = status.volumes.as_ref();
    let store = status.and_then(|status| status.store.as_ref());
    // Keyed by name, because a duplicate series would make Prometheus reject the scrape.
    let mut volumes: BTreeMap<&str, &VolumeStatus> = BTreeMap::new();
    for volume in status
        .iter()
        .flat_map(|status| status.by_urgency())
        .take(MAX_VOLUMES)
    {
        volumes.entry(&volume.name).or_insert(volume);
    }
    let samples = |value: &dyn Fn(&VolumeStatus) -> Option<u64>| -> Vec<Sample> {
        let sample =
            |volume: &&VolumeStatus| Some((vec![volume.name.clone()], from_count(value(volume)?)));
        volumes.values().filter_map(sample).collect()
    };
    let backed_up = |value: fn(&VolumeStatus) -> Option<u64>| {
        samples(&|volume| {
            if volume.needs_backups() {
                value(volume)
            } else {
                None
            }
        })
    };
    vec![
        gauge_by(
            "hepto_volume_last_backup_age_seconds",
            LABELS,
            "Age of the volume's newest good backup; absent if it has none.",
            backed_up(|volume| Some(volume.last_backup_age_s?.0)),
        ),
        gauge_by(
            "hepto_volume_backups",
            LABELS,
            "Number of backup nodes, other than the primary, known to have a backup of the volume; \
                 absent if it is excluded from backups.",
            backed_up(|volume| {
                let current = volume.remote_copies().count() as u64;
                Some(current.max(volume.has_remote_backup().into()))
            }),
        ),
        gauge_by(
            "hepto_volume_backup_interval_seconds",
            LABELS,
            "Interval between the volume's backups.",
            backed_up(|volume| Some(volume.interval_s?.0)),
        ),
        gauge_by(
            "hepto_volume_size_bytes",
            LABELS,
            "Size of the volume at its last backup.",
            backed_up(|volume| volume.size),
        ),
        gauge_by(
            "hepto_volume_diverged_copies",
            LABELS,
            "Number of diverged copies that former primaries left after a failover.",
            samples(&|volume| Some(volume.diverged.len() as u64)),
        ),
        gauge(
            "hepto_backup_space_offered_bytes",
            "Disk space that this node offers for backups of volumes.",
            store.map(|store| from_count(store.offered)),
        ),
        gauge(
            "hepto_backup_space_used_bytes",
            "Disk space used by the backups of volumes on this node.",
            store.map(|store| from_count(store.used)),
        ),
    ]
}

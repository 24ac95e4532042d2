//! Estimates when an application runs on its target, alone and behind others.

use std::cmp::Reverse;
use std::time::Duration;

use crate::core::checks::{Group, Points};
use crate::core::node::MAX_URGENT_TRANSFERS;

/// The steps of an operation besides the restore, and the start of the pods.
const STARTUP_TIME: Duration = Duration::from_secs(30);
/// How long each volume, with its worker and its pod, delays the next application on its target.
const QUEUE_TIME_PER_VOLUME: Duration = Duration::from_secs(1);
/// With [`STARTUP_TIME`], a little slower than the failover in docs/development/benchmarks/cluster.md.
const RESTORED_BYTES_PER_SECOND: u64 = 50_000_000;
const RESTORED_FILES_PER_SECOND: u64 = 2_000;
/// In a copy that the target already has.
const INSPECTED_FILES_PER_SECOND: u64 = 20_000;
/// An uplink of 20 Mbit/s.
const DOWNLOADED_BYTES_PER_SECOND: u64 = 2_500_000;

/// The work of bringing some volumes to a node.
pub struct Transfer {
    target: String,
    source: String,
    volumes: u32,
    /// On the target's disk.
    restore: Duration,
    /// On the source's uplink.
    download: Duration,
}

impl Transfer {
    pub fn new(Group { world, volumes }: Group, points: &Points, node: &str) -> Transfer {
        let mut source = node;
        let mut restore_s = 0;
        let mut download_s = 0;
        for volume in volumes {
            let Some(&(holder, snapshot)) = points.get(&volume.id()) else {
                continue;
            };
            if world.peers.has_standby(node, volume) {
                restore_s += snapshot.files / INSPECTED_FILES_PER_SECOND;
                continue;
            }
            source = holder;
            let size = snapshot.data_bytes();
            // A node starts from its own backup or its former directory, and downloads the rest.
            let report = world.peers.volume(node, volume.id());
            let has_directory = report.is_some_and(|report| !report.diverged.is_empty());
            let local = if has_directory || world.view.is_same_home(node, source) {
                size
            } else {
                let own = report.and_then(|report| report.newest().first());
                own.map_or(0, |own| own.data_bytes().min(size))
            };
            restore_s +=
                local / RESTORED_BYTES_PER_SECOND + snapshot.files / RESTORED_FILES_PER_SECOND;
            download_s += (size - local) / DOWNLOADED_BYTES_PER_SECOND;
        }
        Transfer {
            target: node.into(),
            source: source.into(),
            volumes: volumes.len() as u32,
            restore: Duration::from_secs(restore_s),
            download: Duration::from_secs(download_s),
        }
    }

    /// Returns the time until the pods run, if the transfers `ahead` and `behind` start with it.
    pub fn estimate(&self, ahead: &[&Transfer], behind: &[&Transfer]) -> Duration {
        let neighbours = ahead.iter().filter(|other| other.target == self.target);
        let volumes: u32 = neighbours.map(|other| other.volumes).sum();
        let restore = self.shared(ahead, behind, |other| {
            (other.target == self.target).then_some(other.restore)
        });
        let download = self.shared(ahead, behind, |other| {
            let competes = other.source == self.source && !self.download.is_zero();
            competes.then_some(other.download)
        });
        (STARTUP_TIME + QUEUE_TIME_PER_VOLUME * volumes)
            .saturating_add(restore)
            .saturating_add(download)
    }

    /// Returns the time on a disk or an uplink. `work` returns what a transfer needs of it.
    fn shared(
        &self,
        ahead: &[&Transfer],
        behind: &[&Transfer],
        work: impl Fn(&Transfer) -> Option<Duration>,
    ) -> Duration {
        let own = work(self).unwrap_or_default();
        let mut earlier: Vec<_> = ahead.iter().filter_map(|&other| work(other)).collect();
        earlier.sort_by_key(|time| Reverse(*time));
        // A few longer ones run beside it and take equal shares. It waits for the rest.
        let longer = earlier
            .partition_point(|time| *time > own)
            .min(MAX_URGENT_TRANSFERS - 1);
        let (running, finished) = earlier.split_at(longer);
        let later = behind.iter().filter_map(|&other| work(other));
        let beside = running
            .iter()
            .copied()
            .chain(later)
            .take(MAX_URGENT_TRANSFERS - 1);
        let delays = beside
            .map(|time| time.min(own))
            .chain(finished.iter().copied());
        delays.fold(own, Duration::saturating_add)
    }
}

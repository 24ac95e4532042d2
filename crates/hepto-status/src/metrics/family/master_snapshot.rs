//! Metrics of the master's snapshots.

use super::{Metric, from_count, from_seconds, gauge};
use crate::report::{Role, Status};

pub(super) fn collect(status: &Status) -> Vec<Metric> {
    let snapshot = status.master_snapshot.as_ref();
    // Agents only store the master's snapshots. They neither create nor send any.
    let master = if status.role == Role::Master {
        snapshot
    } else {
        None
    };
    let latest = master.filter(|snapshot| snapshot.last.is_some());
    vec![
        gauge(
            "hepto_snapshot_age_seconds",
            "Age of the latest snapshot on this node's disk.",
            snapshot
                .and_then(|snapshot| snapshot.age_s)
                .map(from_seconds),
        ),
        gauge(
            "hepto_snapshot_interval_seconds",
            "On the master: the interval between snapshots; absent if they are only made on \
                 demand.",
            master
                .and_then(|snapshot| snapshot.every_s)
                .map(from_seconds),
        ),
        gauge(
            "hepto_snapshot_kept",
            "Number of snapshots on this node's disk.",
            snapshot.map(|snapshot| snapshot.kept as f64),
        ),
        gauge(
            "hepto_snapshot_kept_bytes",
            "Disk space used by the snapshots on this node.",
            snapshot.map(|snapshot| from_count(snapshot.bytes)),
        ),
        gauge(
            "hepto_snapshot_copies",
            "On the master: number of agents that store the latest snapshot; absent before \
                 the first.",
            latest.map(|snapshot| snapshot.on.len() as f64),
        ),
        gauge(
            "hepto_snapshot_copies_wanted",
            "On the master: number of agents that should store the latest snapshot.",
            master.map(|snapshot| snapshot.wanted as f64),
        ),
    ]
}

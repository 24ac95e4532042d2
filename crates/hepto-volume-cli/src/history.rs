//! A volume's snapshots: their table, and the choice of one to restore.

use std::time::Duration;

use hepto_base::{Timestamp, table};
use hepto_status::format::{bytes, duration, rfc3339};
use hepto_volume::clock;
use hepto_volume::history::{Alternatives, Point, Selection, Selector};
use hepto_volume::model::{Snapshot, SnapshotKind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::time::When;

/// The length of a snapshot ID in tables, as in restic.
const SHORT_ID_LEN: usize = 8;

/// One snapshot on one backup node: an entry of `volume history --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct HistoryEntry {
    /// The restic snapshot ID.
    pub snapshot: String,
    /// The backup node that stores it.
    pub node: String,
    /// The time of arrival in RFC 3339 format, corrected if the backup node's clock was wrong.
    pub time: String,
    /// Why it was created.
    #[schemars(with = "SnapshotKindSchema")]
    pub kind: SnapshotKind,
    /// Whether it was neither scheduled nor requested, so that a restore skips it by default.
    // Always printed, but optional in the schema, because earlier releases lack it.
    #[schemars(skip_serializing_if = "std::ops::Not::not")]
    pub triggered: bool,
    /// Whether `volume backup` has taken it.
    #[schemars(skip_serializing_if = "std::ops::Not::not")]
    pub requested: bool,
    /// The name from `volume backup --name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether it is crash-consistent; `false` if it was copied while pods were writing.
    pub consistent: bool,
    /// The node that created it.
    pub primary: String,
    /// The volume's epoch at that time.
    pub epoch: u64,
    /// The size of its files in bytes.
    pub size: u64,
    /// The number of files.
    pub files: u64,
    /// The ID of its volume, if that claim was deleted and another one has had the name since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_claim: Option<String>,
}

/// Why a snapshot was created.
#[derive(JsonSchema)]
#[schemars(rename = "SnapshotKind", rename_all = "lowercase")]
#[allow(dead_code, reason = "it only describes the JSON of `SnapshotKind`")]
enum SnapshotKindSchema {
    /// A scheduled, requested or triggered backup.
    Regular,
    /// The state just before a restore in place.
    Safety,
    /// The data of a former primary after a failover.
    Diverged,
}

impl HistoryEntry {
    /// Converts a snapshot that `node` stores.
    pub fn new(node: String, snapshot: Snapshot) -> HistoryEntry {
        HistoryEntry {
            triggered: snapshot.is_triggered(),
            requested: snapshot.is_requested(),
            name: snapshot.name().map(str::to_owned),
            snapshot: snapshot.id,
            node,
            time: rfc3339(snapshot.time),
            kind: snapshot.kind,
            consistent: snapshot.is_consistent,
            primary: snapshot.primary,
            epoch: snapshot.epoch,
            size: snapshot.size,
            files: snapshot.files,
            earlier_claim: None,
        }
    }

    /// The ID as tables show it.
    pub fn short_id(&self) -> &str {
        self.snapshot.get(..SHORT_ID_LEN).unwrap_or(&self.snapshot)
    }

    /// The kind, and notes if it is named, requested, triggered, not crash-consistent, or of an earlier claim.
    pub fn kind_text(&self) -> String {
        let kind = self.kind.name();
        let note = if self.consistent { "" } else { ", live copy" };
        let cause = match &self.name {
            Some(name) => &format!(", named {}", name.escape_debug()),
            None if self.requested => ", requested",
            None if self.triggered => ", triggered",
            None => "",
        };
        let claim = self.earlier_claim.as_ref();
        let claim = claim.map(|id| format!(", earlier claim {id:.SHORT_ID_LEN$}"));
        format!("{kind}{cause}{note}{}", claim.unwrap_or_default())
    }
}

/// Formats the entries as a table.
pub fn text(entries: &[HistoryEntry]) -> String {
    let row = |entry: &HistoryEntry| {
        [
            entry.short_id().to_owned(),
            entry.time.clone(),
            entry.node.clone(),
            entry.primary.clone(),
            bytes(entry.size),
            entry.files.to_string(),
            entry.kind_text(),
        ]
    };
    let headers = [
        "BACKUP",
        "TIME",
        "STORED ON",
        "PRIMARY",
        "SIZE",
        "FILES",
        "KIND",
    ];
    table(&headers, entries.iter().map(row))
}

/// Converts `--at` and `--snapshot`. Query the nodes first, so that the cluster time is known.
pub fn selector(at: Option<&When>, snapshot: Option<&str>) -> Selector {
    let now = clock::now();
    match (snapshot, at.map(|at| at.resolve(now))) {
        (Some(id), _) => Selector::Id(id.to_owned()),
        (None, Some(time)) if time <= now => Selector::At(time),
        (None, Some(time)) => {
            eprintln!(
                "warning: --at {} is in the future, so it has no effect. It is now {}; \
                 times are in UTC unless they end with an offset such as +01:00",
                rfc3339(time),
                rfc3339(now)
            );
            Selector::Newest
        }
        (None, None) => Selector::Newest,
    }
}

/// Describes the selected backups and their neighbours, without a final newline.
pub fn describe(selection: &Selection) -> String {
    describe_at(selection, clock::now())
}

fn describe_at(selection: &Selection, now: Timestamp) -> String {
    let mut lines = Vec::new();
    for (point, alternatives) in selection.points.iter().zip(&selection.alternatives) {
        let volume = &alternatives.volume;
        match point {
            Some(point) => lines.extend(describe_volume(point, alternatives, now)),
            None => lines.push(format!(
                "{volume} has no backup from that time, and is left as it is."
            )),
        }
    }
    let mut snapshots: Vec<_> = selection
        .points
        .iter()
        .flatten()
        .map(|point| &point.1)
        .collect();
    snapshots.sort_by_key(|snapshot| snapshot.time);
    if let [oldest, .., newest] = snapshots[..] {
        lines.push(
            if snapshots
                .iter()
                .all(|other| other.capture == oldest.capture)
            {
                "These backups are from one instant.".to_owned()
            } else {
                let difference = newest.time.duration_since(oldest.time);
                let difference = duration(difference.max(Duration::from_secs(1)));
                format!(
                    "These backups are not from one instant: they differ in age by {difference}."
                )
            },
        );
    }
    lines.join("\n")
}

fn describe_volume(point: &Point, alternatives: &Alternatives, now: Timestamp) -> Vec<String> {
    let summary = |(node, snapshot): &Point| {
        let entry = HistoryEntry::new(node.clone(), snapshot.clone());
        let id = entry.short_id();
        let kind = entry.kind_text();
        let age = duration(now.duration_since(snapshot.time));
        format!("{id} of {} ({age} ago; {kind}) on {node}", entry.time)
    };
    let neighbour = |point: Option<&Point>| point.map_or_else(|| "none".to_owned(), summary);
    let mut lines = vec![
        format!("{}: backup {}", alternatives.volume, summary(point)),
        format!("  older: {}", neighbour(alternatives.older.as_ref())),
        format!("  newer: {}", neighbour(alternatives.newer.as_ref())),
    ];
    if point.1.data_time() < point.1.time {
        let time = rfc3339(point.1.data_time());
        lines.insert(
            1,
            format!("  captured at {time}; later writes are not in it"),
        );
    }
    if let Some(newest) = alternatives.skipped.first() {
        let count = alternatives.skipped.len();
        lines.push(format!(
            "  skipped: {count} that a restore or another change triggered; --snapshot selects one"
        ));
        if alternatives.newer.as_ref() != Some(newest) {
            lines.push(format!("  newest skipped: {}", summary(newest)));
        }
    }
    if let Some(before) = &alternatives.before_restore {
        lines.push(format!(
            "  before the previous restore: {}",
            summary(before)
        ));
    }
    if alternatives.may_be_triggered {
        let warning = "  warning: an older release made or stored this backup, so an earlier restore \
                       may have triggered it. Check its time; --snapshot selects another.";
        lines.push(warning.to_owned());
    }
    if point.1.files == 0 {
        lines.push("  This backup is EMPTY: the volume had no files at that time.".to_owned());
    }
    if !point.1.is_consistent {
        lines.push(
            "  This is a live copy: pods were writing, so a database in it may be unusable."
                .to_owned(),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Vec<HistoryEntry> {
        let entry = |(id, time, kind): (&str, u64, SnapshotKind)| HistoryEntry {
            snapshot: id.repeat(32),
            node: "happy".into(),
            time: rfc3339(Timestamp(time)),
            kind,
            triggered: false,
            requested: false,
            name: None,
            consistent: time != 1000,
            primary: "sleepy".into(),
            epoch: 1,
            size: 3 << 20,
            files: 12,
            earlier_claim: (time < 2000).then(|| "e5".repeat(16)),
        };
        let all = [
            ("d1", 4000, SnapshotKind::Diverged),
            ("a2", 3000, SnapshotKind::Regular),
            ("5a", 2000, SnapshotKind::Safety),
            ("a1", 1000, SnapshotKind::Regular),
        ];
        all.map(entry).into()
    }

    #[test]
    fn table_shows_kind_and_consistency() {
        insta::assert_snapshot!(text(&entries()));
    }

    #[test]
    fn description_has_neighbours_skipped_backups_and_differences() {
        let point = |(capture, time): (&str, u64)| {
            let snapshot = Snapshot {
                id: capture[..2].repeat(32),
                capture: capture.into(),
                time: Timestamp(time),
                captured: None,
                epoch: 1,
                primary: "sleepy".into(),
                kind: SnapshotKind::Regular,
                is_consistent: capture != "b1",
                size: 0,
                data_size: (capture != "b1").then_some(0),
                files: 1,
                excluded: Vec::new(),
                label: None,
            };
            ("happy".to_owned(), snapshot)
        };
        let data = [
            ("a4triggered", 1200),
            ("a3triggered", 960),
            ("a2", 900),
            ("a1", 0),
        ];
        let volumes = [
            ("blog/data".into(), data.map(point).into()),
            ("blog/db".into(), vec![point(("b1", 600))]),
            ("blog/new".into(), Vec::new()),
        ];
        let selection = hepto_volume::history::select(&volumes, &Selector::Newest).unwrap();
        insta::assert_snapshot!(describe_at(&selection, Timestamp(1500)));
    }

    #[test]
    fn future_time_does_not_select_a_triggered_backup() {
        let select = |text: &str| selector(Some(&text.parse().unwrap()), None);
        assert_eq!(select("2999-01-01"), Selector::Newest);
        assert_eq!(select("1970-01-02"), Selector::At(Timestamp(86_400)));
    }
}

//! Orders the snapshots of several backup nodes, and selects those that a restore uses.
//!
//! Backup nodes do not always share a capture, so "one backup" is a capture on each of them, at
//! nearly the same time. It has all volumes of a namespace that are on one primary, except those
//! whose large first backup is still being uploaded.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{MAX_CLOCK_LEAD, ordered_times};

use crate::model::{Snapshot, SnapshotKind};

/// Captures on different nodes count as one backup if they are at most this far apart.
const SAME_BACKUP_WINDOW: Duration = Duration::from_secs(60);
/// The same for the safety backups of one restore, and the diverged ones of one failover.
const SAME_OPERATION_WINDOW: Duration = Duration::from_hours(1);

/// A backup node, and a snapshot on it.
pub type Point = (String, Snapshot);

/// Which backup a person has specified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// The newest one that was scheduled or requested.
    Newest,
    /// The newest regular one from this time or earlier.
    At(Timestamp),
    /// The one with this name, or with a snapshot whose ID starts with this.
    Id(String),
    /// The last regular one of a claim that was deleted, and perhaps recreated.
    BeforeDeletion,
}

/// The result of [`select`]. Both lists are in the order of the volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// `None` for a volume that has no snapshot from that time. At least one is `Some`.
    pub points: Vec<Option<Point>>,
    /// What else could have been meant.
    pub alternatives: Vec<Alternatives>,
}

/// The regular backups around the selected snapshot of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alternatives {
    /// The volume's name.
    pub volume: String,
    /// The previous backup.
    pub older: Option<Point>,
    /// The next backup.
    pub newer: Option<Point>,
    /// The triggered backups that [`Selector::Newest`] has skipped, newest first.
    pub skipped: Vec<Point>,
    /// If the selected backup is the first after a restore: the last one before that restore.
    pub before_restore: Option<Point>,
    /// [`Selector::Newest`] has selected a backup that may be from a release which marks none.
    pub may_be_triggered: bool,
}

/// Merges the nodes' snapshots, each list in order of arrival, into one list, newest first.
pub fn merge(mut per_node: Vec<(String, Vec<Snapshot>)>, now: Timestamp) -> Vec<Point> {
    let lists = per_node
        .iter_mut()
        .map(|(_, list)| list.iter_mut().collect());
    correct_times(lists.collect(), now);
    let mut points = Vec::new();
    for (node, list) in per_node {
        points.extend(
            list.into_iter()
                .rev()
                .map(|snapshot| (node.clone(), snapshot)),
        );
    }
    let keys: Vec<_> = points
        .iter()
        .map(|(_, snapshot)| snapshot.age_key())
        .collect();
    // The sort is stable, so the order of arrival decides within a second.
    points.sort_by_cached_key(|(_, snapshot)| {
        let (mut epoch, time) = snapshot.age_key();
        if snapshot.kind == SnapshotKind::Diverged {
            // It arrives in a later epoch than its own.
            let earlier = keys.iter().filter(|key| key.1 <= time);
            epoch = earlier.map(|key| key.0).fold(epoch, u64::max);
        }
        Reverse((epoch, time))
    });
    points
}

/// Corrects the times that a backup node could not, or does not because its release is older. Each
/// list is one node's snapshots of the volume in order of arrival.
pub(crate) fn correct_times(mut lists: Vec<Vec<&mut Snapshot>>, now: Timestamp) {
    for list in &mut lists {
        let readings: Vec<_> = list.iter().map(|snapshot| [snapshot.time; 2]).collect();
        for (snapshot, time) in list.iter_mut().zip(ordered_times(&readings, now)) {
            snapshot.time = time;
        }
    }
    // If every node is in the future, it is `now` that is wrong.
    let is_future = |snapshot: &Snapshot| snapshot.time.duration_since(now) > MAX_CLOCK_LEAD;
    let credible = lists
        .iter()
        .filter(|list| list.last().is_some_and(|newest| !is_future(newest)));
    let Some(oldest) = credible.map(|list| list[0].time).min() else {
        return;
    };
    // A snapshot of unknown age must not win against one that is known to be recent.
    for list in lists {
        let mut previous = oldest - Duration::from_secs(1);
        for snapshot in list {
            if is_future(snapshot) {
                snapshot.time = previous;
            }
            previous = snapshot.time;
        }
    }
}

/// Selects a snapshot of each volume, from one capture for each primary if there is one. `volumes`
/// has their names, and their histories from [`merge`].
///
/// # Errors
/// `E-VOLUME-NO-SNAPSHOT` if no snapshot of any volume matches, or an ID is ambiguous.
pub fn select(
    volumes: &[(String, Vec<Point>)],
    selector: &Selector,
) -> Result<Selection, Diagnostic> {
    let histories: Vec<&[Point]> = volumes.iter().map(|(_, history)| &history[..]).collect();
    // The fixes name a command that takes one volume.
    let volume = volumes.first().map_or("", |(name, _)| name);
    let points = match selector {
        Selector::Newest => newest(&histories),
        Selector::At(time) => newest_captures(&histories, |snapshot| snapshot.time <= *time),
        Selector::BeforeDeletion => newest_captures(&histories, |_| true),
        Selector::Id(id) => match find_name(volume, &histories, id)? {
            Some(points) => points,
            None => around(&histories, find_id(volume, &histories, id)?),
        },
    };
    if points.iter().all(Option::is_none) {
        return Err(match (selector, oldest(&histories)) {
            (Selector::At(time), Some((_, oldest))) => {
                let time = rfc3339(*time);
                let oldest = rfc3339(oldest.time);
                diagnostic!(E_VOLUME_NO_SNAPSHOT::too_early, volume, time, oldest)
            }
            _ => diagnostic!(E_VOLUME_NO_SNAPSHOT::none, volume),
        });
    }
    let alternatives = volumes
        .iter()
        .zip(&points)
        .map(|((name, history), point)| Alternatives {
            volume: name.clone(),
            ..point
                .map(|point| alternatives(history, point, selector))
                .unwrap_or_default()
        });
    Ok(Selection {
        alternatives: alternatives.collect(),
        points: points.into_iter().map(Option::<&Point>::cloned).collect(),
    })
}

/// Formats a time for a message.
pub fn rfc3339(time: Timestamp) -> String {
    // Formatting fails after the year 9999.
    let since_epoch = Duration::from_secs(time.0.min(253_402_300_799));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since_epoch).to_string()
}

fn regular(history: &[Point]) -> impl DoubleEndedIterator<Item = &Point> + Clone {
    history
        .iter()
        .filter(|(_, snapshot)| snapshot.kind == SnapshotKind::Regular)
}

fn oldest<'a>(histories: &[&'a [Point]]) -> Option<&'a Point> {
    let each = histories
        .iter()
        .filter_map(|history| regular(history).next_back());
    each.min_by_key(|(_, snapshot)| snapshot.time)
}

fn distance(first: &Snapshot, second: &Snapshot) -> Duration {
    first.time.abs_diff(second.time)
}

/// Returns the snapshot in `history` that was captured together with `other`.
fn same_capture<'a>(history: &'a [Point], (node, other): &Point) -> Option<&'a Point> {
    history
        .iter()
        .find(|point| point.0 == *node && point.1.capture == other.capture)
}

/// Selects only snapshots of this name, from one capture for each primary if there is one.
/// Returns `None` if no snapshot has it.
fn find_name<'a>(
    volume: &str,
    histories: &[&'a [Point]],
    name: &str,
) -> Result<Option<Vec<Option<&'a Point>>>, Diagnostic> {
    let all = histories.iter().copied().flatten();
    let mut named: Vec<&Point> = all
        .filter(|(_, snapshot)| snapshot.has_name(name))
        .collect();
    let Some((_, first)) = named.first() else {
        return Ok(None);
    };
    if named.iter().any(|(_, other)| other.label != first.label) {
        return Err(diagnostic!(E_BACKUP_NAME::ambiguous, volume, name));
    }
    named.sort_by_cached_key(|point| {
        let volumes = histories
            .iter()
            .filter_map(|history| same_capture(history, point));
        Reverse((volumes.count(), point.1.is_consistent))
    });
    let select =
        |&history: &&'a [Point]| named.iter().find_map(|point| same_capture(history, point));
    Ok(Some(histories.iter().map(select).collect()))
}

fn find_id<'a>(volume: &str, histories: &[&'a [Point]], id: &str) -> Result<&'a Point, Diagnostic> {
    let prefix = id.trim().to_lowercase();
    let all = histories.iter().copied().flatten();
    // An empty ID is an unset variable in a script.
    let mut matching =
        all.filter(|(_, snapshot)| !prefix.is_empty() && snapshot.id.starts_with(&prefix));
    let Some(first) = matching.next() else {
        return Err(diagnostic!(E_VOLUME_NO_SNAPSHOT::unknown, volume, id));
    };
    if matching.any(|(_, other)| other.id != first.1.id) {
        return Err(diagnostic!(E_VOLUME_NO_SNAPSHOT::ambiguous, volume, id));
    }
    Ok(first)
}

/// Of a volume with only triggered backups, the first counts: every restore adds a newer one.
fn newest<'a>(histories: &[&'a [Point]]) -> Vec<Option<&'a Point>> {
    let points = newest_captures(histories, |snapshot| !snapshot.is_triggered());
    let Some(time) = points
        .iter()
        .flatten()
        .map(|(_, snapshot)| snapshot.time)
        .max()
    else {
        return oldest(histories).map_or(points, |first| around(histories, first));
    };
    let or_first = |(point, history): (Option<&'a Point>, &&'a [Point])| {
        point.or(oldest(&[history]).filter(|(_, first)| first.time < time))
    };
    points.into_iter().zip(histories).map(or_first).collect()
}

/// Selects for each primary the newest eligible capture that has all its volumes. Volumes that have
/// none in common get their own newest.
fn newest_captures<'a>(
    histories: &[&'a [Point]],
    is_eligible: impl Fn(&Snapshot) -> bool,
) -> Vec<Option<&'a Point>> {
    let eligible = |history: &'a [Point]| regular(history).filter(|point| is_eligible(&point.1));
    let select = |&history: &&'a [Point]| {
        let own = eligible(history).next()?;
        let mut group = histories.to_vec();
        group.retain(|other| {
            eligible(other)
                .next()
                .is_some_and(|point| point.1.primary == own.1.primary)
        });
        let common = eligible(group[0]).find(|point| {
            group
                .iter()
                .all(|other| same_capture(other, point).is_some())
        });
        common.map_or(Some(own), |point| same_capture(history, point))
    };
    histories.iter().map(select).collect()
}

/// Selects the capture of `anchor`, and for the other volumes those of the same request, or else the closest.
fn around<'a>(histories: &[&'a [Point]], anchor: &'a Point) -> Vec<Option<&'a Point>> {
    let mut selected = vec![anchor];
    let select = |&history: &&'a [Point]| {
        let shared = selected
            .iter()
            .find_map(|point| same_capture(history, point));
        let requested = history
            .iter()
            .find(|(_, other)| other.is_requested() && other.label == anchor.1.label);
        let point = shared.or(requested).or_else(|| closest(history, &anchor.1));
        selected.extend(point);
        point
    };
    histories.iter().map(select).collect()
}

/// Returns what corresponds to `anchor` for a volume that is not in its capture.
fn closest<'a>(history: &'a [Point], anchor: &Snapshot) -> Option<&'a Point> {
    let existed = history
        .iter()
        .any(|(_, snapshot)| snapshot.time < anchor.time);
    let candidates = history.iter().filter(|(_, snapshot)| {
        let distance = distance(snapshot, anchor);
        let is_elsewhere = snapshot.primary != anchor.primary;
        snapshot.kind == anchor.kind
            && match anchor.kind {
                SnapshotKind::Regular if snapshot.time < anchor.time => true,
                SnapshotKind::Regular => {
                    (anchor.is_triggered() || !snapshot.is_triggered())
                        && (existed || (is_elsewhere && distance <= SAME_BACKUP_WINDOW))
                }
                // On the same primary, it belongs to another restore.
                SnapshotKind::Safety => is_elsewhere && distance <= SAME_OPERATION_WINDOW,
                // A former primary uploads its volumes one by one.
                SnapshotKind::Diverged => !is_elsewhere && distance <= SAME_OPERATION_WINDOW,
            }
    });
    candidates.min_by_key(|(_, snapshot)| (distance(snapshot, anchor), snapshot.time))
}

fn alternatives(history: &[Point], selected: &Point, selector: &Selector) -> Alternatives {
    // Each backup counts once, on the selected node if that has it.
    let is_distinct = |(node, snapshot): &&Point| {
        !regular(history).any(|(other_node, other)| {
            (other_node != &selected.0, other_node) < (node != &selected.0, node)
                && (other.epoch, other.is_triggered()) == (snapshot.epoch, snapshot.is_triggered())
                && distance(other, snapshot) <= SAME_BACKUP_WINDOW
        })
    };
    let mut sides = history.splitn(2, |point| point == selected);
    let newer = sides.next().unwrap_or_default();
    let older = sides.next().unwrap_or_default();
    let newer = regular(newer).filter(is_distinct);
    let mut alternatives = Alternatives {
        older: regular(older).find(is_distinct).cloned(),
        newer: newer.clone().next_back().cloned(),
        ..Alternatives::default()
    };
    if *selector == Selector::Newest {
        // The mark and this field were introduced together.
        alternatives.may_be_triggered = selected.1.data_size.is_none();
        alternatives.skipped = newer
            .filter(|point| point.1.is_triggered())
            .cloned()
            .collect();
        let previous = regular(older)
            .filter(is_distinct)
            .find(|point| !point.1.is_triggered());
        let mut between = older.iter().take_while(|point| Some(*point) != previous);
        if between.any(|(_, snapshot)| snapshot.kind == SnapshotKind::Safety) {
            alternatives.before_restore = previous.cloned();
        }
    }
    alternatives
}

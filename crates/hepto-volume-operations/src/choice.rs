//! Decides whether it is clear which backup a person means. If not, the error lists the candidates,
//! each with its command. No I/O.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_volume::history::{Point, Selector, rfc3339};
use hepto_volume::model::{Snapshot, SnapshotKind};

use crate::claim_history::History;
use crate::command_line::CommandLine;

/// A requested backup is recent for this long before the selected one.
const RECENT_PERIOD: Duration = Duration::from_hours(14 * 24);
const MAX_REQUESTED: usize = 4;
const MAX_MATCHES: usize = 16;

/// The backup that a restore is about to use.
pub struct Choice<'a> {
    /// The volumes to restore.
    pub histories: &'a [&'a History],
    /// Their selected snapshots. Empty if nothing matches.
    pub points: &'a [Option<Point>],
    /// What the person has specified.
    pub selector: &'a Selector,
    /// For the commands of the candidates.
    pub command: &'a CommandLine,
    /// The namespace has claims that have lost nothing, which its name would restore too.
    pub has_intact_claims: bool,
}

impl Choice<'_> {
    /// Fails if another backup is as likely to be meant.
    pub fn check(&self) -> Result<(), Diagnostic> {
        self.check_prefix()?;
        self.check_deleted_claims()?;
        self.check_deletion_times()?;
        for (index, history) in self.histories.iter().enumerate() {
            let point = self.points.get(index).and_then(Option::as_ref);
            let selected = point.map(|(_, snapshot)| snapshot);
            self.check_recreated(history, selected)?;
            if let Some(selected) = selected {
                self.check_empty(history, selected)?;
            }
        }
        Ok(())
    }

    /// Returns a warning if the default passes over a recent backup that a person has requested.
    ///
    /// # Errors
    /// Instead of that warning for a rollback, which is what such a backup is taken for.
    pub fn check_requested(&self, is_rollback: bool) -> Result<Option<String>, Diagnostic> {
        let pairs = self.histories.iter().zip(self.points);
        let selected: Vec<_> = pairs
            .filter_map(|(history, point)| Some((*history, &point.as_ref()?.1)))
            .collect();
        let (Selector::Newest, Some((first, newest))) = (self.selector, selected.first()) else {
            return Ok(None);
        };
        let mut requested = Vec::new();
        for (history, selected) in &selected {
            let passed = passed_over(history, selected).into_iter();
            requested.extend(passed.map(|snapshot| (&history.name, snapshot)));
        }
        requested.sort_by_key(|(_, snapshot)| (snapshot.name().is_none(), Reverse(snapshot.time)));
        let mut seen = BTreeSet::new();
        requested.retain(|(_, snapshot)| {
            seen.insert(snapshot.label.as_ref().map(|label| label.operation))
        });
        let mut candidates = String::new();
        for (volume, snapshot) in requested.iter().take(MAX_REQUESTED) {
            candidates +=
                &self
                    .command
                    .candidate(snapshot.name().unwrap_or("requested"), volume, snapshot);
        }
        // A later request usually supersedes those without a name.
        let is_superseded = selected.iter().all(|(_, snapshot)| snapshot.is_requested())
            && requested
                .iter()
                .all(|(_, snapshot)| snapshot.name().is_none());
        if candidates.is_empty() || (is_superseded && !is_rollback) {
            return Ok(None);
        }
        if is_rollback && !is_superseded {
            candidates += &self.command.candidate("newest", &first.name, newest);
            return Err(diagnostic!(E_VOLUME_AMBIGUOUS::requested, candidates));
        }
        Ok(Some(format!(
            "The newest backup is used, NOT one that was requested earlier with `volume backup`. To use that instead:{candidates}"
        )))
    }

    /// Returns a warning if a claim comes back empty because it was emptied before its deletion, as by
    /// the hook of a chart.
    pub(crate) fn emptied_claims(&self) -> Option<String> {
        let mut candidates = String::new();
        for (history, point) in self.histories.iter().zip(self.points) {
            if matches!(self.selector, Selector::Newest | Selector::BeforeDeletion)
                && history.present.is_none()
                && point
                    .as_ref()
                    .is_some_and(|(_, snapshot)| snapshot.files == 0)
            {
                candidates += &deleted_claims(history, self.command);
            }
        }
        (!candidates.is_empty()).then(|| format!("A claim comes back EMPTY, as it was before its deletion. For its last data:{candidates}"))
    }

    fn check_prefix(&self) -> Result<(), Diagnostic> {
        let (Selector::Id(id), []) = (self.selector, self.points) else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        let mut candidates = String::new();
        for history in self.histories {
            for (_, snapshot) in &history.snapshots {
                if snapshot.matches(id) && seen.len() < MAX_MATCHES && seen.insert(&snapshot.id) {
                    candidates +=
                        &self
                            .command
                            .candidate(snapshot.kind.name(), &history.name, snapshot);
                }
            }
        }
        if seen.len() < 2 {
            return Ok(());
        }
        let volume = &self.histories[0].name;
        let mut snapshots = self.histories.iter().flat_map(|history| &history.snapshots);
        let error = if snapshots.any(|(_, snapshot)| snapshot.name() == Some(id.as_str())) {
            diagnostic!(E_BACKUP_NAME::ambiguous, volume, name = id)
        } else {
            diagnostic!(E_VOLUME_NO_SNAPSHOT::ambiguous, volume, id)
        };
        Err(error.with_fix(text!(volume_candidates, candidates)))
    }

    /// Neither size nor age tells a trial from the real data, or that from a fresh installation.
    fn check_deleted_claims(&self) -> Result<(), Diagnostic> {
        let is_unclear = |history: &History| {
            let reads_deleted = match self.selector {
                Selector::BeforeDeletion => true,
                Selector::Newest => history.present.is_none() || history.has_predecessor(),
                Selector::At(_) | Selector::Id(_) => false,
            };
            reads_deleted && history.last_backups.len() > 1
        };
        let Some(history) = self.histories.iter().find(|history| is_unclear(history)) else {
            return Ok(());
        };
        let mut candidates = if self.has_intact_claims {
            deleted_claims(history, &self.command.for_volume())
        } else {
            deleted_claims(history, self.command)
        };
        if history.present.is_some()
            && *self.selector == Selector::Newest
            && let Some(newest) = history.newest(self.selector)
        {
            candidates += &self
                .command
                .candidate("present claim", &history.name, &newest);
        }
        Err(diagnostic!(
            E_VOLUME_AMBIGUOUS::several_claims,
            volume = history.name,
            candidates
        ))
    }

    /// A claim that was started afresh on purpose must not be replaced because of a later accident,
    /// nor pull the other claims back to its own deletion.
    fn check_deletion_times(&self) -> Result<(), Diagnostic> {
        let last_backups = self.histories.iter().filter_map(|history| {
            Some((history.last_backups.first()?.as_ref()?.time, &history.name))
        });
        let (Selector::BeforeDeletion, Some((time, second))) = (self.selector, last_backups.max())
        else {
            return Ok(());
        };
        let was_in_use = |history: &History| {
            history.name != *second
                && history.snapshots.iter().any(|(_, snapshot)| {
                    Some(history.volume_of(snapshot)) == history.present
                        && snapshot.time <= time
                        && snapshot.files > 0
                        && !snapshot.is_triggered()
                })
        };
        let Some(first) = self.histories.iter().find(|history| was_in_use(history)) else {
            return Ok(());
        };
        let command = self.command.for_volume();
        let candidates: String = self
            .histories
            .iter()
            .map(|history| deleted_claims(history, &command))
            .collect();
        Err(diagnostic!(
            E_VOLUME_AMBIGUOUS::separate_deletions,
            first = first.name,
            second,
            candidates
        ))
    }

    fn check_recreated(
        &self,
        history: &History,
        selected: Option<&Snapshot>,
    ) -> Result<(), Diagnostic> {
        let Some(predecessor) = &history.predecessor else {
            return Ok(());
        };
        let id = predecessor.assignment.id();
        let mut snapshots = history.snapshots.iter().map(|(_, snapshot)| snapshot);
        let last = snapshots.find(|snapshot| history.volume_of(snapshot) == id);
        let is_doubtful = match self.selector {
            Selector::Newest => true,
            Selector::At(_) => selected.zip(last).is_some_and(|(snapshot, last)| {
                let is_fresh = snapshot.size == 0 || history.earlier_claim(snapshot).is_some();
                is_fresh && history.volume_of(snapshot) != id && snapshot.time >= last.time
            }),
            Selector::Id(_) | Selector::BeforeDeletion => false,
        };
        if !is_doubtful {
            return Ok(());
        }
        let volume = &history.name;
        let mut candidates = selected
            .map(|snapshot| self.command.candidate("later claim", volume, snapshot))
            .unwrap_or_default();
        if history.last_backups.len() > 1 {
            candidates += &deleted_claims(history, &self.command.for_volume());
            return Err(diagnostic!(
                E_VOLUME_AMBIGUOUS::several_claims,
                volume,
                candidates
            ));
        }
        let time = last.map_or("an unreachable node".into(), |last| rfc3339(last.time));
        let command = self
            .command
            .for_volume()
            .format(volume, " --before-deletion");
        Err(diagnostic!(
            E_VOLUME_AMBIGUOUS::recreated,
            volume,
            time,
            command,
            candidates
        ))
    }

    fn check_empty(&self, history: &History, selected: &Snapshot) -> Result<(), Diagnostic> {
        if selected.size > 0 || *self.selector != Selector::Newest {
            return Ok(());
        }
        let snapshots = history.snapshots.iter().map(|(_, snapshot)| snapshot);
        let newer = snapshots
            .take_while(|snapshot| snapshot.id != selected.id)
            .find(|snapshot| snapshot.size > 0);
        let has_unsaved_data = history
            .latest
            .as_ref()
            .is_some_and(|entry| entry.has_unsaved_data);
        if newer.is_none() && !has_unsaved_data {
            return Ok(());
        }
        let volume = &history.name;
        let mut candidates = newer
            .map(|snapshot| self.command.candidate("newest with data", volume, snapshot))
            .unwrap_or_default();
        candidates += &self.command.candidate("empty", volume, selected);
        Err(diagnostic!(E_VOLUME_AMBIGUOUS::empty, volume, candidates))
    }
}

/// Returns the recent requested backups other than the selected one.
fn passed_over(history: &History, selected: &Snapshot) -> Vec<Snapshot> {
    let (_, points) = history.candidates(&Selector::Newest);
    let mut snapshots: Vec<_> = points.into_iter().map(|(_, snapshot)| snapshot).collect();
    snapshots.retain(|snapshot| {
        snapshot.kind == SnapshotKind::Regular
            && snapshot.is_requested()
            && snapshot.label != selected.label
            && snapshot.capture != selected.capture
            && selected.time.duration_since(snapshot.time) <= RECENT_PERIOD
    });
    snapshots
}

/// Lists the deleted claims of one name, newest first.
fn deleted_claims(history: &History, command: &CommandLine) -> String {
    let mut lines = String::new();
    for last in &history.last_backups {
        lines += &match last {
            Some(snapshot) => {
                let title = format!(
                    "deleted claim {:.8}",
                    history.volume_of(snapshot).to_string()
                );
                command.candidate(&title, &history.name, snapshot)
            }
            None => "\n  a deleted claim whose backup nodes do not respond".to_owned(),
        };
    }
    lines
}

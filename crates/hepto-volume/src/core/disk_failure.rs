//! The messages about a failed or unmounted disk, and about a missing directory. `status` and the
//! commands that are refused give the same advice.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use super::peers::Peers;
use crate::model::{Assignment, DiskFailure, Report, Volume};

/// Returns one problem for each unusable disk of a node. An unmounted disk without volumes
/// concerns only its owner, who has another warning.
pub fn problems(node: &str, report: &Report) -> Vec<Diagnostic> {
    let failures = &report.disk_failures;
    let all = failures.main.iter().chain(&failures.bulk);
    all.filter(|failure| failure.error.is_some() || !affected(node, report, failure).is_empty())
        .map(|failure| describe(node, report, failure))
        .collect()
}

fn affected<'a>(node: &str, report: &'a Report, failure: &DiskFailure) -> Vec<&'a Assignment> {
    let assignments = report.volumes.values().map(|volume| &volume.assignment);
    assignments
        .filter(|assignment| assignment.is_backed_up_from(node))
        .filter(|assignment| report.disk_failures.of(&assignment.volume) == Some(failure))
        .collect()
}

fn describe(node: &str, report: &Report, failure: &DiskFailure) -> Diagnostic {
    let mut applications = BTreeSet::new();
    let mut commands = BTreeSet::new();
    for assignment in affected(node, report, failure) {
        let application = assignment.volume.application();
        if assignment.backup_nodes.iter().any(|other| other != node) {
            commands.insert(format!("`hepto-node volume failover {application}`"));
        }
        applications.insert(application);
    }
    let applications = applications.into_iter().collect::<Vec<_>>().join(", ");
    let commands = if commands.len() > 1 {
        format!("`hepto-node volume failover --all-from {node}`")
    } else {
        commands.pop_first().unwrap_or_default()
    };
    let impact = if applications.is_empty() {
        Text::verbatim("")
    } else {
        text!(volume_disk_impact, applications)
    };
    let recovery = if failure.holds_only_datastore {
        text!(volume_disk_takeover)
    } else if commands.is_empty() {
        Text::verbatim("")
    } else if failure.error.is_some() {
        text!(volume_disk_failover, commands)
    } else {
        text!(volume_disk_lost, commands)
    };
    let disk = hepto_base::plain_text(&failure.disk);
    match failure.error.as_deref().map(hepto_base::plain_text) {
        Some(error) if failure.is_image => {
            diagnostic!(
                E_VOLUME_DISK::image,
                disk,
                node,
                applications,
                error,
                impact,
                recovery
            )
        }
        Some(error) => diagnostic!(
            E_VOLUME_DISK::failed,
            disk,
            node,
            applications,
            error,
            impact,
            recovery
        ),
        None => diagnostic!(
            E_VOLUME_DISK::unmounted,
            disk,
            node,
            applications,
            impact,
            recovery
        ),
    }
}

impl Peers {
    /// Fails if the node's disk for this volume is unusable.
    pub fn check_disk(&self, node: &str, volume: &Volume) -> Result<(), Diagnostic> {
        match self
            .current_report(node)
            .zip(self.disk_failure(node, volume))
        {
            Some((report, failure)) => Err(describe(node, report, failure)),
            None => Ok(()),
        }
    }

    /// Fails if the node counts as unreachable because of its disk.
    pub fn check_state_disk(&self, node: &str) -> Result<(), Diagnostic> {
        if let Some(report) = self.unstored(node)
            && let Some(failure) = &report.disk_failures.main
        {
            return Err(describe(node, report, failure));
        }
        Ok(())
    }

    /// Returns the warning for a directory that its primary does not find on a working disk.
    pub fn missing_directory(&self, assignment: &Assignment) -> Diagnostic {
        let volume = assignment.volume.name();
        let node = &assignment.primary;
        let report = self.volume(node, assignment.id());
        if let Some(path) = report.and_then(|report| report.facts.lost_record.as_deref()) {
            let path = hepto_base::plain_text(path);
            diagnostic!(W_VOLUME_MISSING::record, volume, node, path)
        } else if assignment.volume.claim().is_some() {
            diagnostic!(W_VOLUME_MISSING::claim, volume, node)
        } else {
            diagnostic!(W_VOLUME_MISSING::directory, volume, node)
        }
    }

    /// Returns the error of an operation that needs a missing directory.
    pub fn missing_directory_error(&self, assignment: &Assignment) -> Diagnostic {
        let node = &assignment.primary;
        if let Err(error) = self.check_disk(node, &assignment.volume) {
            return error;
        }
        let fix = self.missing_directory(assignment).fix_text().cloned();
        diagnostic!(
            E_VOLUME_REFUSED::missing,
            volume = assignment.volume.name(),
            node
        )
        .with_fix(fix)
    }
}

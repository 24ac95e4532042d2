//! Computes the status from the records and the reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Role, diagnostic};

use super::backup::Backup;
use super::{OperationStatus, Protection, Status, VolumeStatus, sizes};
use crate::core::controller::check_record_size;
use crate::core::peers::{Peer, Peers};
use crate::core::placement::World;
use crate::core::view::{View, is_rehearsal};
use crate::core::{disk_failure, exclusions, generations, recovery, retention};
use crate::history::rfc3339;
use crate::model::{Assignment, Lifecycle, LocalState, Now, Phase, Report, last_pull};

/// Limits the length of a message.
const MAX_NAMES: usize = 5;
/// How long a failover is reported.
const FAILOVER_REPORT_PERIOD: Duration = Duration::from_hours(24);

/// Returns the status of the whole cluster.
pub fn cluster(view: &View, peers: &Peers, now: Now) -> Status {
    let mut summary = Summary::new(peers, now.wall);
    let assignments = view
        .assignments()
        .map(|assignment| (assignment.id(), assignment));
    let assignments: BTreeMap<_, _> = assignments.collect();
    for assignment in assignments.values() {
        summary.add(assignment, is_repointed(view, assignment), true);
        let mut nodes = assignment.backup_nodes.iter();
        if nodes.all(|node| view.is_same_home(node, &assignment.primary)) {
            summary.mark_as_in_one_home(assignment);
        }
    }
    let mut old_nodes = BTreeSet::new();
    let mut problems = Vec::new();
    for (id, found) in &view.found {
        problems.extend(found.policy.problems.iter().cloned());
        let Some(node) = &found.node else {
            continue;
        };
        let is_old = peers.0.get(node).is_some_and(|peer| peer.is_refusing);
        if is_old && found.policy.interval.is_some() {
            old_nodes.insert(node);
        }
        if !assignments.contains_key(id) {
            let mut assignment = Assignment::new(found.volume.clone(), node);
            assignment.version.epoch = 0;
            assignment.interval = found.policy.interval;
            // Where space is offered, the cause is the node, or the assignment is imminent.
            summary.add(&assignment, false, !view.is_in_use());
        }
    }
    problems.extend(
        old_nodes
            .iter()
            .map(|node| diagnostic!(W_VOLUME_OLD_NODE, node)),
    );
    let world = World { view, peers, now };
    problems.extend(
        view.assignments()
            .filter_map(|volume| world.standby_problem(volume)),
    );
    problems.extend(
        view.assignments()
            .flat_map(|volume| world.remaining_copies(volume)),
    );
    problems.extend(sizes::problems(world));
    let unreadable = view.unreadable.iter();
    problems.extend(unreadable.map(|application| diagnostic!(W_VOLUME_RECORD, application)));
    for application in view.allowed.keys() {
        problems.extend(world.restriction_problems(application));
        let is_explained =
            |name: &str| view.is_in_use() && name.split('/').next() == Some(application);
        summary.unplaced.retain(|name| !is_explained(name));
    }
    let mut status = summary.finish();
    for volume in &mut status.volumes {
        volume.expires = assignments
            .get(&volume.id)
            .and_then(|own| retention::expiry(world, own));
    }
    status.uncovered = uncovered_claims(view);
    if !status.uncovered.is_empty() {
        let volumes = abbreviate(status.uncovered.clone());
        let problem = diagnostic!(W_VOLUME_UNCOVERED, volumes);
        problems.push(problem.with_subjects(Role::Claim, &status.uncovered));
    }
    for (application, record) in &view.records {
        problems.extend(record.problems(application));
        problems.extend(
            record
                .volumes
                .keys()
                .filter_map(|id| view.member(*id)?.stale_promotion()),
        );
        problems.extend(check_record_size(record, application).err());
        if let Some(last) = &record.last_failover
            && last.time.abs_diff(now.wall) < FAILOVER_REPORT_PERIOD
        {
            let from = &last.from;
            let to = &last.to;
            let time = rfc3339(last.data_time);
            let parts = recovery::parts(world, application).into_iter().flatten();
            let moved = parts.filter(|volume| volume.primary == *to);
            problems.push(match exclusions::describe(world, moved) {
                _ if from == to => {
                    diagnostic!(W_VOLUME_FAILED_OVER::same_node, application, to, time)
                }
                Some(paths) => diagnostic!(
                    W_VOLUME_FAILED_OVER::excluded_paths,
                    application,
                    from,
                    to,
                    time,
                    paths
                ),
                None => diagnostic!(W_VOLUME_FAILED_OVER::whole, application, from, to, time),
            });
        }
        let predecessors = generations::predecessors(world, application);
        problems.extend(
            predecessors
                .into_iter()
                .map(|old| generations::problem(world, old)),
        );
        problems.extend(retention::problems(world, application, record));
        let Some(current) = &record.operation else {
            continue;
        };
        let operation = current.kind.name();
        if !current.waiting_for.is_empty() {
            let nodes = current
                .waiting_for
                .iter()
                .cloned()
                .collect::<Vec<_>>()
                .join(", ");
            problems.push(diagnostic!(W_VOLUME_STUCK, operation, application, nodes));
        }
        status.operations.push(OperationStatus {
            application: application.clone(),
            kind: operation.into(),
            step: current.describe().into(),
        });
    }
    if let Some((time, max_age)) = view
        .cluster
        .namespaces
        .get(last_pull::NAMESPACE)
        .and_then(last_pull::parse)
    {
        // A time in the future must not suppress the warning.
        let age = time.abs_diff(now.wall);
        if age > max_age {
            problems.push(diagnostic!(W_PULL_LATE, age));
        }
        status.last_pull = Some(time);
    }
    status.problems.extend(problems);
    status
}

/// An operation replaces PersistentVolumes, so they say nothing until it ends.
fn has_operation(view: &View, application: &str) -> bool {
    let record = view.records.get(application);
    record.is_some_and(|record| record.operation.is_some())
}

/// Returns whether the claim uses another directory than the one that is backed up.
fn is_repointed(view: &View, assignment: &Assignment) -> bool {
    let id = assignment.id();
    let found = view.found.get(&assignment.id());
    let is_elsewhere = match found {
        Some(found) if found.volume.path != assignment.volume.path => return true,
        Some(found) => found
            .node
            .as_ref()
            .is_some_and(|node| *node != assignment.primary),
        None => view.exists(id),
    };
    is_elsewhere && !has_operation(view, &assignment.volume.application())
}

fn uncovered_claims(view: &View) -> Vec<String> {
    let uncovered = view.claims.iter().filter(|(id, claim)| {
        let is_assigned = || view.assignments().any(|assignment| assignment.id() == **id);
        let is_covered = view
            .found
            .get(id)
            .is_some_and(|found| found.node.is_some() || is_assigned());
        claim.volume_name.is_some()
            && !is_covered
            && !is_rehearsal(&view.cluster, claim)
            && !view.is_excluded(**id)
            && !has_operation(view, &claim.namespace)
    });
    let names = uncovered.map(|(_, claim)| format!("{}/{}", claim.namespace, claim.name));
    names.collect::<BTreeSet<_>>().into_iter().collect()
}

pub(super) fn abbreviate(mut names: Vec<String>) -> String {
    names.sort();
    if names.len() > MAX_NAMES {
        names.splice(MAX_NAMES.., ["…".to_owned()]);
    }
    names.join(", ")
}

/// Returns the status of the volumes in which `node` has a role, from its own report. It lists the
/// backups that the node has sent or received, and the problems of the data that it owns.
pub fn local(node: &str, report: &Report, now: Timestamp) -> Status {
    let peer = Peer {
        report: Some(report.clone()),
        ..Peer::default()
    };
    let peers = Peers([(node.to_owned(), peer)].into());
    let mut summary = Summary::new(&peers, now);
    summary.only_reporter = Some(node);
    for volume in report.volumes.values() {
        let mut assignment = volume.assignment.clone();
        let is_primary = assignment.primary == node;
        if !is_primary {
            assignment.backup_nodes.retain(|other| other == node);
        }
        let unplaced = summary.unplaced.len();
        if is_primary || volume.holds_data || !assignment.backup_nodes.is_empty() {
            summary.add(
                &assignment,
                false,
                is_primary || !volume.diverged.is_empty(),
            );
        }
        let assigned = &volume.assignment;
        if !assigned.backup_nodes.is_empty() && !assigned.has_only_local_backups() {
            // It has backup nodes, even if this node does not list them.
            summary.unplaced.truncate(unplaced);
        }
    }
    summary.finish()
}

struct Summary<'a> {
    peers: &'a Peers,
    now: Timestamp,
    status: Status,
    /// The volumes without a backup node other than their primary.
    unplaced: Vec<String>,
    /// Set if `peers` has only this node's report.
    only_reporter: Option<&'a str>,
}

impl<'a> Summary<'a> {
    fn new(peers: &'a Peers, now: Timestamp) -> Summary<'a> {
        Summary {
            peers,
            now,
            status: Status::default(),
            unplaced: Vec::new(),
            only_reporter: None,
        }
    }

    fn add(&mut self, assignment: &Assignment, is_repointed: bool, lists_problems: bool) {
        if assignment.is_purged() {
            return;
        }
        let peers = self.peers;
        self.status
            .problems
            .extend(exclusions::problems(peers, assignment));
        let id = assignment.id();
        let on_nodes = assignment.backup_nodes.iter().map(|node| Backup {
            peers,
            assignment,
            node,
            is_repointed,
        });
        let on_nodes: Vec<_> = on_nodes.collect();
        let backups: Vec<_> = on_nodes.iter().map(Backup::status).collect();
        let current = backups.iter().filter_map(|backup| backup.newest.as_ref());
        let all = current.chain(peers.newest(id));
        // The last to arrive may be an earlier capture, on a slow node.
        let newest = all
            .max_by_key(|snapshot| (snapshot.epoch, snapshot.data_time(), snapshot.time))
            .cloned();
        let is_remote = |node: &str| node != assignment.primary;
        // A former backup node counts too.
        let has_remote_copy = backups
            .iter()
            .any(|backup| is_remote(&backup.node) && backup.newest.is_some())
            || peers
                .holders(id)
                .any(|(node, report)| is_remote(node) && !report.newest().is_empty());
        let is_complete = !backups.is_empty()
            && !assignment.has_only_local_backups()
            && !peers.is_missing(assignment)
            && !self.is_stopped_by_disk(assignment)
            && assignment
                .backup_nodes
                .iter()
                .all(|node| peers.unstored(node).is_none())
            && on_nodes
                .iter()
                .all(|backup| backup.problem(self.now).is_none());
        // An empty backup does not protect the data that has arrived since.
        let has_backup = newest
            .as_ref()
            .is_some_and(|newest| newest.size > 0 || !peers.has_unsaved_data(assignment));
        let protection = match assignment.lifecycle {
            Lifecycle::Bound if assignment.interval.is_none() => Protection::Excluded,
            Lifecycle::Bound if !has_backup => Protection::Unprotected,
            Lifecycle::Bound if is_complete => Protection::Protected,
            Lifecycle::Bound => Protection::Degraded,
            _ => Protection::Deleted,
        };
        let status = VolumeStatus {
            name: assignment.volume.name(),
            application: assignment.volume.application(),
            id: assignment.id(),
            primary: assignment.primary.clone(),
            epoch: assignment.version.epoch,
            size: newest.as_ref().map(|snapshot| snapshot.size),
            protection,
            interval: assignment.interval,
            failover_delay: assignment.failover_delay,
            are_backups_unknown: protection == Protection::Unprotected
                && self.only_reporter.is_some_and(is_remote),
            is_only_on_primary: newest.is_some() && !has_remote_copy,
            newest,
            backups,
            diverged: assignment
                .diverged
                .iter()
                .map(|branch| branch.node.clone())
                .collect(),
            expires: retention::reported_expiry(peers, assignment, None),
        };
        if lists_problems {
            self.add_problems(assignment, &status, &on_nodes);
        }
        for (node, _) in peers
            .holders(id)
            .filter(|(_, report)| report.facts.has_lost_history)
        {
            let problem = diagnostic!(W_BACKUP_LOST, volume = status.name, node);
            self.status.problems.push(problem);
        }
        self.status.volumes.push(status);
    }

    /// Corrects the volume that was added last. Only a master knows the homes of its backup nodes.
    fn mark_as_in_one_home(&mut self, assignment: &Assignment) {
        if let Some(status) = self.status.volumes.last_mut()
            && status.id == assignment.id()
            && status.protection == Protection::Protected
        {
            status.protection = Protection::Degraded;
            self.unplaced.push(status.name.clone());
        }
    }

    /// Returns whether the primary has a volume of the same application on an unusable disk.
    fn is_stopped_by_disk(&self, assignment: &Assignment) -> bool {
        let Some(report) = self.peers.current_report(&assignment.primary) else {
            return false;
        };
        let mut others = report.volumes.values().map(|volume| &volume.assignment);
        others.any(|other| {
            report.disk_failures.of(&other.volume).is_some()
                && (other.is_backed_up_from(&assignment.primary) || other.id() == assignment.id())
                && other.volume.application() == assignment.volume.application()
        })
    }

    fn add_problems(&mut self, assignment: &Assignment, status: &VolumeStatus, backups: &[Backup]) {
        let volume = &status.name;
        let primary = &status.primary;
        let id = status.id;
        // A new claim may have taken the name of a deleted one.
        let selector = &match assignment.lifecycle {
            Lifecycle::Bound => volume.clone(),
            _ => id.to_string(),
        };
        let diverged = status.diverged.iter();
        let diverged = diverged.map(|node| diagnostic!(W_VOLUME_DIVERGED, volume, node, selector));
        let mut problems: Vec<_> = diverged.collect();
        // A disk's own problem explains the rest.
        if assignment.lifecycle == Lifecycle::Bound && self.is_stopped_by_disk(assignment) {
            return self.status.problems.extend(problems);
        }
        let peers = self.peers;
        let backups = backups
            .iter()
            .filter(|backup| peers.unstored(backup.node).is_none());
        let report = self.peers.volume(primary, id);
        let report =
            report.filter(|report| report.assignment.version.is_same_phase(assignment.version));
        let is_running =
            assignment.lifecycle == Lifecycle::Bound && assignment.version.phase == Phase::Active;
        if is_running && let Some(report) = report {
            match report.state {
                LocalState::Missing => {
                    problems.push(peers.missing_directory(assignment));
                }
                // A host directory whose disk has not been mounted since it was included.
                LocalState::Changing
                    if assignment.volume.claim().is_none() && report.failure.is_some() =>
                {
                    problems.push(peers.missing_directory(assignment));
                }
                LocalState::Fenced => {
                    problems.push(diagnostic!(W_VOLUME_FENCED, volume, node = primary));
                }
                _ => {}
            }
        }
        let needs_backups = matches!(
            status.protection,
            Protection::Unprotected | Protection::Degraded
        );
        if needs_backups && assignment.has_only_local_backups() {
            self.unplaced.push(volume.clone());
        }
        match status.protection {
            Protection::Deleted if assignment.lifecycle == Lifecycle::Orphaned => {
                problems.push(match assignment.volume.claim() {
                    Some(_) => diagnostic!(W_VOLUME_ORPHANED, volume, id),
                    None => diagnostic!(W_VOLUME_ORPHANED_DIRECTORY, volume),
                });
            }
            Protection::Protected | Protection::Excluded | Protection::Deleted => {}
            _ if status.backups.is_empty() => self.unplaced.push(volume.clone()),
            Protection::Unprotected => {
                if !status.are_backups_unknown {
                    problems.push(diagnostic!(W_VOLUME_NO_BACKUP, volume, node = primary));
                }
                problems.extend(backups.filter_map(Backup::store_problem));
            }
            Protection::Degraded => {
                problems.extend(backups.filter_map(|backup| backup.problem(self.now)));
            }
        }
        self.status.problems.extend(problems);
    }

    fn finish(mut self) -> Status {
        let order = |status: &VolumeStatus| {
            (
                status.name.clone(),
                status.protection == Protection::Deleted,
            )
        };
        self.status.volumes.sort_by_key(order);
        for node in self.peers.0.keys() {
            if let Some(report) = self.peers.current_report(node) {
                self.status
                    .problems
                    .splice(..0, disk_failure::problems(node, report));
            }
        }
        if !self.unplaced.is_empty() {
            let volumes = abbreviate(self.unplaced.clone());
            let problem = diagnostic!(W_VOLUME_NO_SPACE, volumes);
            let problem = problem.with_subjects(Role::Claim, &self.unplaced);
            self.status.problems.push(problem);
        }
        self.status
    }
}

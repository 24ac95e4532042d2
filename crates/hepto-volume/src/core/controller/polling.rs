//! When a master polls each node, and what it sends. Polling costs the nodes' idle traffic, so it
//! is frequent only during an operation or shortly after a change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_restic::Exclusions;

use super::Controller;
use crate::core::placement::World;
use crate::core::replicas::Member;
use crate::core::view::View;
use crate::core::{labels, retention};
use crate::model::image::Images;
use crate::model::{Assignment, KeyState, LocalState, Now, Phase, Standby, Version, VolumeId};
use crate::requests::{Delivery, KeyChange, Lease, Rank, SyncRequest, SyncResponse};

const DELIVERY_INTERVAL: Duration = Duration::from_millis(100);
const OPERATION_INTERVAL: Duration = Duration::from_millis(500);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FENCED_INTERVAL: Duration = Duration::from_secs(5);
/// While a replica catches up, the loss of an instance must be noticed before a promotion.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(10);
/// For a node that has a role and does not respond.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(300);

/// The state of the polling of one node.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// A request was sent at this time, and has not completed.
    in_flight: Option<Duration>,
    completed_at: Option<Duration>,
    /// What concerns the node, and when it last changed.
    inputs: Inputs,
    images: Vec<Images>,
    changed_at: Duration,
    /// The leases that were last granted count from this time or later.
    granted_from: Option<Duration>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Inputs {
    is_ready: bool,
    offer: u64,
    versions: Vec<Version>,
    volumes: usize,
}

/// A request to send.
pub struct Poll {
    /// The request, without the grants.
    pub request: SyncRequest,
    /// By application. See [`Poll::into_request`].
    pub grants: BTreeMap<String, Vec<Lease>>,
}

impl Poll {
    /// Adds the grants of the applications whose records are still those in the poll's `view`.
    /// `versions` must come from a linearizable read that started after the poll was created.
    pub fn into_request(mut self, view: &View, versions: &BTreeMap<String, String>) -> SyncRequest {
        for (application, grants) in self.grants {
            if let Some(version) = versions.get(&application)
                && view.version(&application) == Some(version.as_str())
            {
                self.request.grants.extend(grants);
            }
        }
        self.request
    }
}

/// Returns what the node must leave out of its backups, if it is the primary and that is known.
fn exclusions<'a>(view: &'a View, node: &str, assignment: &Assignment) -> Option<&'a Exclusions> {
    let found = view.found.get(&assignment.id())?;
    (assignment.primary == node).then_some(&found.policy.exclusions)
}

impl Controller {
    /// Returns the requests that are due, and the time at which the next one is. Report the result
    /// of each to [`Controller::polled`].
    pub fn polls(&mut self, view: &View, now: Now) -> (Vec<(String, Poll)>, Option<Duration>) {
        let mut polls = Vec::new();
        let mut next = None;
        for node in view.nodes() {
            match self.due_time(view, node, now) {
                Some(due) if due <= now.boot => {
                    self.schedules.entry(node.into()).or_default().in_flight = Some(now.boot);
                    let mut poll = self.poll(view, node, now);
                    self.limit_grants(view, node, &mut poll, now);
                    polls.push((node.to_owned(), poll));
                }
                due => next = next.into_iter().chain(due).min(),
            }
        }
        (polls, next)
    }

    /// Records the result of a request.
    pub fn polled(&mut self, node: &str, result: Result<SyncResponse, hepto_rpc::Error>, now: Now) {
        let schedule = self.schedules.entry(node.into()).or_default();
        if let Some(sent) = schedule.in_flight.take() {
            schedule.completed_at = Some(now.boot);
            self.peers.update(node, sent, result);
            self.peers.correct_times(now.wall);
        }
    }

    /// Returns the assignments that name the node, or of which it still has data.
    fn concerns<'a>(&self, view: &'a View, node: &str) -> Vec<&'a Assignment> {
        let report = self.peers.unstored(node).or(self.peers.report(node));
        let is_concerned = |assignment: &&Assignment| match report
            .and_then(|report| report.volumes.get(&assignment.id()))
        {
            Some(report) if report.holds_data || assignment.is_purged() => true,
            _ => !assignment.is_purged() && assignment.participants().any(|other| other == node),
        };
        view.assignments().filter(is_concerned).collect()
    }

    fn due_time(&mut self, view: &View, node: &str, now: Now) -> Option<Duration> {
        let concerns = self.concerns(view, node);
        let object = view.cluster.nodes.get(node);
        let found = view.found.values();
        let ids: BTreeSet<_> = concerns.iter().map(|assignment| assignment.id()).collect();
        let images = view
            .records
            .values()
            .filter(|record| record.volumes.keys().any(|id| ids.contains(id)))
            .map(|record| &record.images)
            .filter(|images| !images.is_empty());
        let inputs = Inputs {
            is_ready: view.is_ready(node),
            offer: object.map_or(0, |object| object.offer.space),
            versions: concerns
                .iter()
                .map(|assignment| assignment.version)
                .collect(),
            volumes: found
                .filter(|found| found.node.as_deref() == Some(node))
                .count(),
        };
        // Placement skips a node whose last poll has failed, so a Ready one must be retried.
        let is_needed = inputs.volumes > 0 || inputs.is_ready;
        let schedule = self.schedules.entry(node.into()).or_default();
        if schedule.inputs != inputs {
            schedule.inputs = inputs;
            schedule.changed_at = now.boot;
        }
        if !images.clone().eq(&schedule.images) {
            schedule.images = images.cloned().collect();
            schedule.changed_at = now.boot;
        }
        let changed_at = schedule.changed_at;
        let completed_at = schedule.completed_at;
        if schedule.in_flight.is_some() {
            return None;
        }
        let Some(last) = completed_at else {
            return Some(now.boot);
        };
        // Poll often after a change or a first failure, and back off from there.
        let peer = self.peers.0.get(node)?;
        let since = changed_at.max(peer.failing_since.unwrap_or_default());
        let backoff = (last.saturating_sub(since) / 3).max(MIN_INTERVAL);
        let report = self.peers.current_report(node);
        let has_failed_disk = report.is_some_and(|report| !report.disk_failures.is_empty());
        let limit = match (concerns.is_empty(), peer.failing_since) {
            _ if has_failed_disk => Some(MAX_RETRY_INTERVAL),
            (false, Some(_)) if !peer.is_refusing => Some(MAX_RETRY_INTERVAL),
            (true, None) if last > changed_at => None,
            (true, Some(_)) if peer.report.is_some() && !is_needed => None,
            _ => Some(MAX_INTERVAL),
        };
        let intervals = concerns
            .iter()
            .filter_map(|assignment| self.interval_for(view, node, assignment, now));
        let intervals = intervals.chain(limit.map(|limit| backoff.min(limit)));
        // Placement needs the usage of every node that could become a target.
        let may_be_target = view.is_ready(node) && !view.records.is_empty();
        let intervals = intervals.chain(may_be_target.then_some(MAX_INTERVAL));
        let interval = intervals.chain(self.operation_interval(view, node)).min()?;
        Some(last + interval)
    }

    fn operation_interval(&self, view: &View, node: &str) -> Option<Duration> {
        let is_involved = view.records.values().any(|record| {
            record.operation.as_ref().is_some_and(|operation| {
                let all = record.assignments();
                let own = all.filter(|assignment| operation.volumes.contains(&assignment.id()));
                let nodes = own.flat_map(|assignment| assignment.participants());
                nodes
                    .chain(operation.kind.nodes())
                    .any(|other| other == node)
            })
        });
        let is_urgent = view.cluster.is_leader && !self.peers.is_failing(node);
        is_involved.then_some(OPERATION_INTERVAL * if is_urgent { 1 } else { 4 })
    }

    fn interval_for(
        &self,
        view: &View,
        node: &str,
        assignment: &Assignment,
        now: Now,
    ) -> Option<Duration> {
        let peers = &self.peers;
        let change = World { view, peers, now }.standby_change(node, assignment);
        let is_behind = change.is_some()
            || self.is_behind(view, node, assignment)
            || self.key_change(view, node, assignment).is_some();
        if view.cluster.is_leader && peers.is_reachable(node) && is_behind {
            return Some(DELIVERY_INTERVAL);
        }
        // Keep the reported age of a backup well below the age at which it counts as late.
        let regular = assignment
            .interval
            .map(|interval| (interval / 3).max(MIN_INTERVAL));
        let is_watched = assignment.primary == node || peers.is_failing(&assignment.primary);
        let lease = if view.cluster.is_leader && is_watched {
            assignment.lease()
        } else {
            None
        };
        let report = peers.volume(node, assignment.id());
        let is_fenced = report.is_some_and(|report| report.state == LocalState::Fenced);
        let fenced = (is_fenced && lease.is_some()).then_some(FENCED_INTERVAL);
        let is_catching_up = view.cluster.is_leader
            && assignment.primary == node
            && view
                .member(assignment.id())
                .is_some_and(Member::is_any_catching_up);
        let catch_up = is_catching_up.then_some(CATCH_UP_INTERVAL);
        // A grant counts from the previous response, so two intervals must fit into half a lease.
        [regular, lease.map(|lease| lease / 5), fenced, catch_up]
            .into_iter()
            .flatten()
            .min()
    }

    fn uses_password(&self, node: &str, assignment: &Assignment) -> bool {
        let standby = self.peers.standby(node, assignment);
        assignment.primary == node
            || standby.is_some_and(|state| *state != Standby::Off)
            || assignment.restore_on(node).is_some()
    }

    /// A former backup node has a repository too, so any node that could be one gets the passwords.
    fn key_change(&self, view: &View, node: &str, assignment: &Assignment) -> Option<KeyChange> {
        if self.peers.volume(node, assignment.id())?.facts.keys != Some(KeyState::Expired) {
            return None;
        }
        let is_participant = assignment.participants().any(|name| name == node);
        if !is_participant && !view.allows_backups(&assignment.volume.application(), node) {
            return None;
        }
        self.keys
            .key_change(assignment.id(), self.recipient.as_deref())
    }

    fn is_behind(&self, view: &View, node: &str, assignment: &Assignment) -> bool {
        let Some(report) = self.peers.volume(node, assignment.id()) else {
            return true;
        };
        let needs_password = report.needs_password && self.uses_password(node, assignment);
        let needs_exclusions = !self.peers.precedes_format_4(node)
            && exclusions(view, node, assignment)
                .is_some_and(|wanted| *wanted != report.exclusions);
        let is_confirmed = report.assignment.signature == assignment.signature;
        (is_confirmed && (needs_password || needs_exclusions))
            || assignment.version.supersedes(report.assignment.version)
    }

    fn poll(&self, view: &View, node: &str, now: Now) -> Poll {
        let peer = self.peers.0.get(node);
        let mut poll = Poll {
            request: SyncRequest {
                known: peer.and_then(|peer| peer.digest),
                accepts_delta: peer.is_some_and(|peer| !peer.has_corrected_times),
                ..SyncRequest::default()
            },
            grants: BTreeMap::new(),
        };
        // The node's report comes first, since the record may have to adopt it.
        if !view.cluster.is_leader {
            return poll;
        }
        let Some(token) = peer.and_then(|peer| peer.token) else {
            return poll;
        };
        for record in view.records.values() {
            poll.request
                .retention
                .extend(retention::deliveries(&self.peers, record, node));
            let pending = labels::pending(&self.peers, record).into_iter();
            let own = pending.filter(|(holder, _)| *holder == node);
            poll.request.labels.extend(own.map(|(_, label)| label));
        }
        for assignment in self.concerns(view, node) {
            let volume = assignment.id();
            poll.request
                .key_changes
                .extend(self.key_change(view, node, assignment));
            if self.is_behind(view, node, assignment) {
                poll.request
                    .deliveries
                    .push(self.delivery(view, node, assignment));
            }
            let peers = &self.peers;
            let world = World { view, peers, now };
            if let Some(is_wanted) = world.standby_change(node, assignment) {
                poll.request.standby.push((volume, is_wanted));
            }
            if world.should_evict(node, assignment) {
                poll.request.evictions.push((volume, assignment.version));
            }
            if self.may_grant(node, assignment) {
                let epoch = assignment.version.epoch;
                let grants = poll.grants.entry(assignment.volume.application());
                grants.or_default().push(Lease {
                    volume,
                    epoch,
                    token,
                });
            }
        }
        poll
    }

    fn rank(&self, view: &View, assignment: &Assignment) -> Option<Rank> {
        let record = view.records.get(&assignment.volume.application())?;
        let operation = record.operation.as_ref()?;
        let backups = operation
            .volumes
            .iter()
            .filter_map(|id| self.peers.newest(*id));
        Some(Rank {
            priority: operation.priority.unwrap_or(0),
            bytes: backups.fold(0, |sum: u64, backup| {
                sum.saturating_add(backup.data_bytes())
            }),
        })
    }

    fn delivery(&self, view: &View, node: &str, assignment: &Assignment) -> Delivery {
        let volume = assignment.id();
        let record = view.records.get(&assignment.volume.application());
        let report = self.peers.volume(node, volume);
        // The failover has considered the backups of the nodes that know its restore.
        let restore = report.and_then(|report| Some(report.assignment.restore.as_ref()?.id));
        let fork = if restore == assignment.origin {
            None
        } else {
            record.and_then(|record| record.volumes.get(&volume)?.fork)
        };
        let recovery_key = match &assignment.recipient {
            Some(recipient) if assignment.is_backup_node(node) => {
                self.recovery_key(view, volume, recipient)
            }
            _ => None,
        };
        let uses_password = self.uses_password(node, assignment);
        let source = assignment.restore_on(node).and_then(|task| task.source);
        Delivery {
            rank: self.rank(view, assignment),
            source_password: source.map(|source| self.keys.password(source)),
            exclusions: exclusions(view, node, assignment).cloned(),
            assignment: assignment.clone(),
            fork,
            password: uses_password.then(|| self.keys.password(volume)),
            recovery_key,
        }
    }

    fn recovery_key(&self, view: &View, volume: VolumeId, recipient: &str) -> Option<String> {
        let mut keys = self.recovery_keys.borrow_mut();
        if keys.len() > 2 * view.found.len() {
            keys.retain(|(id, _), _| view.found.contains_key(id));
        }
        keys.entry((volume, recipient.to_owned()))
            .or_insert_with(|| self.keys.recovery_key(volume, recipient))
            .clone()
    }

    /// Drops the grants while all of the node's leases are recent. They cost a linearizable read,
    /// and an operation causes several polls a second.
    fn limit_grants(&mut self, view: &View, node: &str, poll: &mut Poll, now: Now) {
        let peers = &self.peers;
        let schedule = self.schedules.entry(node.into()).or_default();
        let is_recent = |application: &str, grant: &Lease| {
            let assignment = &view
                .records
                .get(application)?
                .volumes
                .get(&grant.volume)?
                .assignment;
            let is_open = peers.confirmed(node, assignment)?.state == LocalState::Open;
            Some(is_open && now.boot < schedule.granted_from? + assignment.lease()? / 10)
        };
        let are_recent = poll.grants.iter().all(|(application, grants)| {
            grants
                .iter()
                .all(|grant| is_recent(application, grant) == Some(true))
        });
        if are_recent {
            poll.grants.clear();
        } else {
            schedule.granted_from = peers.0.get(node).and_then(|peer| peer.last_contact);
        }
    }

    fn may_grant(&self, node: &str, assignment: &Assignment) -> bool {
        let peers = &self.peers;
        let id = assignment.id();
        let version = assignment.version;
        let is_holder = assignment.primary == node && assignment.lease().is_some();
        // The record may be from a snapshot that precedes a failover. Then the primary is fenced,
        // and every backup node has a higher version.
        let is_open = peers
            .volume(node, id)
            .is_some_and(|report| report.state == LocalState::Open);
        let mut backup_nodes = assignment.backup_nodes.iter();
        let is_verified = backup_nodes.any(|node| {
            let report = peers.volume(node, id);
            report.is_some_and(|report| report.assignment.version <= version)
        });
        is_holder && version.phase != Phase::Revoked && (is_open || is_verified)
    }
}

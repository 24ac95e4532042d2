//! Runs the current step of an operation.
//!
//! `transitions.rs` has the order of the steps.

mod abort;
mod attachment;
mod claims;
mod databases;
mod failover;
mod objects;
mod ready;
mod restore;
mod rewind;
mod transfer;

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use super::context::Context;
use super::transitions::Outcome;
use crate::core::checks::{Group, Pods};
use crate::core::images;
use crate::core::peers::Peers;
use crate::core::readiness;
use crate::model::{
    Assignment, Cancel, Lifecycle, LocalState, Operation, OperationKind, Phase, SnapshotKind, Step,
};

/// A step fails if a node that it needs is unreachable for this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long pods and processes may take to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long stopped pods wait for their images, before the kubelet may try a registry.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// One attempt at a step. An `Err` fails the operation.
struct Run<'c, 'a> {
    context: &'c mut Context<'a>,
    operation: &'a Operation,
    group: Group<'c>,
    peers: &'a Peers,
    /// When this controller first saw the step.
    since: Duration,
}

pub fn run<'a>(context: &mut Context<'a>, operation: &'a Operation) {
    let world = context.world;
    let old = context.old;
    let entries = operation.volumes.iter().map(|id| old.volumes.get(id));
    let mut volumes: Vec<&Assignment> = entries.flatten().map(|entry| &entry.assignment).collect();
    volumes.sort_by_key(|assignment| &assignment.primary);
    let is_split = volumes
        .iter()
        .any(|other| other.primary != volumes[0].primary);
    let may_be_split = matches!(
        operation.kind,
        OperationKind::Backup { .. }
            | OperationKind::Restore { .. }
            | OperationKind::RestoreClaims { .. }
    );
    if volumes.is_empty() || (is_split && !may_be_split) {
        return context.finish(Some(diagnostic!(E_VOLUME_FAILED::outdated)));
    }
    let key = (operation.id, operation.step);
    let timer = &mut context.timers.step;
    if timer.take_if(|(current, _)| *current != key).is_some() {
        context.timers.refused = None;
        context.timers.inherited_wait = None;
        context.timers.objects = None;
        context.timers.outdated_pods = None;
        context.timers.readiness = None;
        context.timers.rejection = None;
    }
    let since = timer.get_or_insert((key, world.now.boot)).1;
    context.timers.misplaced = None;
    // A copy may take hours. Replacing a PersistentVolume must not revert an edit made meanwhile,
    // such as a change of its reclaim policy to `Retain`.
    for (id, entry) in &mut context.record.volumes {
        if let Some(found) = world
            .view
            .found
            .get(id)
            .filter(|found| found.node.is_some())
        {
            entry.manifest.clone_from(&found.manifest);
        }
    }
    context.edit_operation(|operation| operation.waiting_for.clear());
    let mut run = Run {
        context,
        operation,
        group: Group {
            world,
            volumes: &volumes,
        },
        peers: world.peers,
        since,
    };
    if let Err(error) = run.step()
        && !run.should_retry(&error)
    {
        run.abort(error);
    }
    run.record_rewind();
    if context.plan.needs_pods {
        context.record.clone_from(old);
    }
}

impl<'c> Run<'c, '_> {
    fn step(&mut self) -> Result<(), Diagnostic> {
        if self.is_cancelled() {
            return Err(diagnostic!(E_VOLUME_CANCELLED));
        }
        if let Some(error) = self.context.timers.rejection.take()
            && !self.is_past_return()
        {
            return Err(match self.operation.step {
                Step::CreateClaim if !self.is_restoring_claims() => {
                    diagnostic!(
                        E_VOLUME_FAILED::claim_rejected,
                        error,
                        name = self.new_volume_name()
                    )
                }
                step => diagnostic!(E_VOLUME_FAILED::rejected, step = step.describe(), error),
            });
        }
        match self.operation.step {
            Step::Start => self.start()?,
            Step::Backup => self.backup()?,
            Step::Prefetch => self.prefetch()?,
            Step::Fence => self.fence()?,
            Step::Detach => self.detach()?,
            Step::StopPods => self.stop_pods()?,
            Step::FinalBackup => self.final_backup()?,
            Step::Restore if self.is_failover() => self.restore_for_failover()?,
            Step::Restore => self.restore()?,
            Step::CreateNamespace => self.create_namespace()?,
            Step::CreateClaim => self.create_claims()?,
            Step::Objects => self.restore_objects()?,
            Step::Install => self.install()?,
            Step::Reopen => self.reopen(),
            Step::Attach if self.operation.waiting_for_pods.is_some() => self.await_pods(),
            Step::Attach if self.awaits_images() && self.elapsed() < IMAGE_TIMEOUT => {}
            Step::Attach => self.attach(),
        }
        Ok(())
    }

    fn start(&mut self) -> Result<(), Diagnostic> {
        let kind = &self.operation.kind;
        let group = self.group;
        if let OperationKind::Discard { branches } = kind {
            self.context.edit_volumes(|assignment| {
                assignment
                    .diverged
                    .retain(|branch| !branches.contains(branch));
                assignment.discarded.extend(branches.iter().cloned());
                let is_unused =
                    assignment.lifecycle != Lifecycle::Bound && assignment.diverged.is_empty();
                if branches.is_empty() && is_unused {
                    assignment.lifecycle = Lifecycle::Discarded;
                }
            });
            self.context.finish(None);
            return Ok(());
        }
        let nodes = group
            .volumes
            .iter()
            .flat_map(|volume| volume.participants());
        let mut nodes = nodes.chain(kind.nodes());
        if !nodes.all(|node| self.peers.is_polled_since(node, self.since)) {
            return Ok(());
        }
        let Some(pods) = self.context.pods_with_scheduler() else {
            return Ok(());
        };
        match kind {
            // The old node still has the data, so it needs no more space.
            OperationKind::Move { to } if self.operation.undo_cause.is_some() => {
                group.check_destination(to, pods, false)?;
            }
            _ => group.check(kind, pods)?,
        }
        self.context.require_current_pods();
        self.record_expected_pods(pods);
        let priority = pods.scheduler.priority(self.context.application);
        self.context
            .edit_operation(|operation| operation.priority = Some(priority));
        // An adopted assignment may still have the tasks of another operation.
        self.context.edit_volumes(|assignment| {
            assignment.backup = None;
            assignment.restore = None;
        });
        match kind {
            OperationKind::Backup { force } => {
                self.context
                    .edit_volumes(|assignment| assignment.may_adopt |= *force);
                self.request_backup(SnapshotKind::Regular, Outcome::Done, |volume| {
                    volume.backup_nodes.clone()
                });
            }
            OperationKind::Move { to } => {
                self.request_backup_near(to, Outcome::Done)?;
            }
            OperationKind::Restore { points, .. } => self.start_restore(points)?,
            OperationKind::RestoreInto { .. } | OperationKind::RestoreClaims { .. } => {
                self.request_named_restore(kind, Outcome::Done)
            }
            OperationKind::Failover { .. } => {
                let revoke =
                    |assignment: &mut Assignment| assignment.version.phase = Phase::Revoked;
                self.context.edit_volumes(revoke);
                self.context.advance(Outcome::Done);
            }
            OperationKind::Replace { .. } => self.replace_instances(&pods.workloads),
            OperationKind::Discard { .. } | OperationKind::Repair => self.context.finish(None),
        }
        Ok(())
    }

    /// Call it just before the pods stop.
    fn record_expected_pods(&mut self, pods: &Pods) {
        let mut expected = if self.is_failover() {
            readiness::ready_before_outage(self.group, &pods.workloads)
        } else {
            readiness::ready_pods(&pods.workloads)
        };
        // A replica that is slow to be copied is no reason to undo the operation.
        for (workload, count) in &mut expected {
            if self.operation.instances.contains_key(workload) {
                *count = 1;
            }
        }
        if self.operation.undo_cause.is_none() {
            self.context
                .edit_operation(|operation| operation.expected = expected);
        }
    }

    fn primaries(&self) -> Vec<&'c str> {
        let operation: &'c Operation = self.operation;
        if let OperationKind::RestoreClaims { nodes, .. } = &operation.kind {
            return nodes
                .values()
                .map(String::as_str)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>();
        }
        self.group.parts().map(|part| part.primary()).collect()
    }

    /// Returns whether to check the preconditions again, because a node is unreachable or not Ready,
    /// or has not been polled by a new leader yet. A short outage must not fail an operation.
    fn should_retry(&mut self, error: &Diagnostic) -> bool {
        let kind = &self.operation.kind;
        let group = self.group;
        let (targets, primaries) = match (kind, self.operation.step) {
            (OperationKind::Move { to }, Step::Start | Step::Prefetch | Step::StopPods) => {
                (vec![to.as_str()], self.primaries())
            }
            (OperationKind::Restore { .. }, Step::Start | Step::Backup | Step::StopPods) => {
                (self.primaries(), self.primaries())
            }
            (
                OperationKind::RestoreInto { .. } | OperationKind::RestoreClaims { .. },
                Step::Start,
            ) => (Vec::new(), Vec::new()),
            // A primary that was seen alive voids a person's confirmation that it is off.
            (
                OperationKind::Failover {
                    to,
                    force,
                    is_automatic: false,
                },
                Step::Start | Step::Fence,
            ) if *force || !group.is_primary_healthy() => {
                (to.as_deref().into_iter().collect::<Vec<_>>(), Vec::new())
            }
            _ => return false,
        };
        let nodes = group.backup_nodes().chain(kind.nodes()).chain(primaries);
        let is_down = |node: &&str| {
            let is_ready = !targets.contains(node) || group.world.view.is_ready(node);
            !is_ready || !self.peers.is_reachable(node)
        };
        let down: Vec<String> = nodes.filter(is_down).map(str::to_owned).collect();
        if error.code() != Code::E_VOLUME_REFUSED || down.is_empty() {
            return false;
        }
        self.context
            .edit_operation(|operation| operation.waiting_for.extend(down));
        let now = group.world.now.boot;
        now < *self.context.timers.refused.get_or_insert(now) + UNREACHABLE_TIMEOUT
    }

    fn awaits_images(&self) -> bool {
        let world = self.group.world;
        let application = self.context.application;
        let mut nodes = self.primaries().into_iter();
        nodes.any(|node| images::is_preparing(world, application, node))
    }

    fn is_failover(&self) -> bool {
        matches!(self.operation.kind, OperationKind::Failover { .. })
    }

    fn is_forced(&self) -> bool {
        self.operation.cancel == Cancel::Forced
    }

    fn elapsed(&self) -> Duration {
        self.group.world.now.boot.saturating_sub(self.since)
    }

    /// Returns whether each volume's primary has stored its assignment, and reports such a state.
    fn are_all(&self, condition: impl Fn(LocalState) -> bool) -> bool {
        self.group.volumes.iter().all(|assignment| {
            let report = self.peers.confirmed(&assignment.primary, assignment);
            report.is_some_and(|report| condition(report.state))
        })
    }

    /// Records that the step needs `node`, if that is unreachable.
    fn note_if_failing(&mut self, node: &str) {
        if self.peers.is_failing(node) {
            let note = |operation: &mut Operation| operation.waiting_for.extend([node.into()]);
            self.context.edit_operation(note);
        }
    }

    /// Waits for a node.
    ///
    /// # Errors
    /// Fails if it stays unreachable.
    fn wait_for(&mut self, node: &str) -> Result<(), Diagnostic> {
        self.note_if_failing(node);
        if self.peers.downtime(node, self.group.world.now.boot) < UNREACHABLE_TIMEOUT {
            return Ok(());
        }
        self.peers.check_state_disk(node)?;
        let step = self.operation.step.describe();
        Err(diagnostic!(E_VOLUME_FAILED::unreachable, node, step))
    }

    /// Waits for a job on a node.
    ///
    /// # Errors
    /// Fails if the node stays unreachable, or the job fails permanently or repeatedly.
    fn wait_for_job(&mut self, node: &str) -> Result<(), Diagnostic> {
        self.wait_for(node)?;
        // The node's backoff makes seven attempts take a minute. A person waits for a backup.
        let is_backup = matches!(self.operation.kind, OperationKind::Backup { .. });
        let max_attempts = if is_backup { 3 } else { 7 };
        for assignment in self.group.volumes {
            // The node runs no job on such a disk.
            let worker = assignment
                .restore
                .as_ref()
                .map_or(&assignment.primary, |task| &task.node);
            if worker == node {
                self.peers.check_disk(node, &assignment.volume)?;
            }
            let report = self.peers.confirmed(node, assignment);
            if let Some((attempts, error)) = report.and_then(|report| report.failure.as_ref())
                && (*attempts >= max_attempts
                    || report.is_some_and(|report| report.is_failure_permanent))
            {
                let step = self.operation.step.describe();
                let error: String = error.chars().take(500).collect();
                return Err(diagnostic!(E_VOLUME_FAILED::job, step, node, error));
            }
        }
        Ok(())
    }

    fn check_stop_timeout(&self, node: &str, user: &str) -> Result<(), Diagnostic> {
        if self.elapsed() < STOP_TIMEOUT {
            return Ok(());
        }
        Err(diagnostic!(
            E_VOLUME_FAILED::not_stopped,
            user,
            node,
            timeout = STOP_TIMEOUT
        ))
    }
}

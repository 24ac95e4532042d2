//! The end of an operation: waits for the pods, and undoes it if they do not become Ready.

use std::time::Duration;

use hepto_diagnostic::diagnostic;
use hepto_kube::storage::{Pod, Readiness};

use super::Run;
use crate::core::followers;
use crate::core::readiness::{Shortfall, shortfalls};
use crate::model::{Cancel, Operation, OperationKind, UnreadyPods};

/// Without a readiness probe, a container is Ready until it crashes.
const MIN_READY_TIME: Duration = Duration::from_secs(3);
/// A pod is unschedulable until its claims are bound again, and an image pull may fail once.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the kubelet's backoff after five crashes, which a slow database may have caused.
const CRASH_TIMEOUT: Duration = Duration::from_secs(180);
/// How often the record gets the time waited so far.
const SAVE_INTERVAL: Duration = Duration::from_secs(15);

impl Run<'_, '_> {
    pub(super) fn start_waiting_for_pods(&mut self) {
        // The pods may need the claims that the parent is about to create.
        let parent_waits = self.operation.parent.is_some() && self.operation.error.is_none();
        if parent_waits || self.operation.awaited_pods().is_empty() {
            return self.context.finish(None);
        }
        self.context.edit_operation(|operation| {
            operation.waiting_for_pods = Some(String::new());
            // That request is fulfilled or too late. Another one ends the wait.
            if operation.cancel == Cancel::Requested {
                operation.cancel = Cancel::No;
            }
        });
    }

    pub(super) fn await_pods(&mut self) {
        let operation = self.operation;
        let world = self.group.world;
        let Some(pods) = self.context.pods() else {
            return;
        };
        let is_timed_out = Some(self.save_wait()) >= self.ready_timeout();
        // A former leader's request may have detached a volume again. A repair follows a timeout.
        let is_detached = !is_timed_out && !self.ensure_attached();
        if is_detached || self.restart_followers(&pods.workloads.pods) {
            return;
        }
        let awaited = operation.awaited_pods();
        let lacking = shortfalls(&awaited, &pods.workloads);
        let readiness = self.overall_readiness(&lacking);
        let timer = &mut self.context.timers.readiness;
        timer.take_if(|(previous, _)| *previous != readiness);
        let unchanged = world.now.boot - timer.get_or_insert((readiness, world.now.boot)).1;
        let Some(cause) = lacking.first().map(Shortfall::describe) else {
            if unchanged >= MIN_READY_TIME {
                self.context.require_current_pods();
                self.context.finish(None);
            }
            return;
        };
        let has_regressed = !shortfalls(&operation.expected, &pods.workloads).is_empty();
        let is_overdue = is_timed_out
            || (readiness == Readiness::Blocked && unchanged >= BLOCKED_TIMEOUT)
            || (readiness == Readiness::Crashing && unchanged >= CRASH_TIMEOUT);
        if is_overdue {
            self.context.require_current_pods();
        }
        let mut primaries = self.primaries().into_iter();
        let interruption = match operation.cancel {
            Cancel::No => primaries.find_map(|node| self.wait_for(node).err()),
            _ => Some(diagnostic!(E_VOLUME_CANCELLED)),
        };
        if operation.cancel == Cancel::Requested
            && let Some(kind @ OperationKind::Move { .. }) = self.inverse(readiness)
        {
            self.undo(kind, cause);
            self.context
                .edit_operation(|operation| operation.error = interruption);
        } else if let Some(error) = interruption {
            self.context
                .edit_operation(|operation| _ = operation.error.get_or_insert(error));
            self.give_up_on_pods(cause);
        } else if !is_overdue {
            self.context
                .edit_operation(|operation| operation.waiting_for_pods = Some(cause));
        } else if has_regressed && let Some(kind) = self.inverse(readiness) {
            self.undo(kind, cause);
        } else {
            let application = self.context.application;
            let error = match &operation.error {
                Some(error) => diagnostic!(
                    E_VOLUME_FAILED::also_not_ready,
                    application,
                    cause,
                    error = error.message()
                ),
                None => diagnostic!(
                    E_VOLUME_FAILED::not_ready,
                    application,
                    cause,
                    nodes = self.primaries().join(", ")
                ),
            };
            self.context
                .edit_operation(|operation| operation.error = Some(error));
            self.give_up_on_pods(cause);
        }
    }

    /// Returns how long all leaders have waited for the pods. A controller starts over whenever it loses
    /// its watches, so its own timer might never expire.
    fn save_wait(&mut self) -> Duration {
        let saved = self.operation.waited_s.unwrap_or_default().duration();
        let waited = *self.context.timers.inherited_wait.get_or_insert(saved) + self.elapsed();
        let interval = SAVE_INTERVAL.as_secs();
        let rounded = Duration::from_secs(waited.as_secs() / interval * interval);
        if rounded > saved {
            self.context
                .edit_operation(|operation| operation.waited_s = Some(rounded.into()));
        }
        waited
    }

    /// Returns `None` if the claims are gone.
    fn ready_timeout(&self) -> Option<Duration> {
        if self.is_restoring_claims() {
            let timeouts = self.group.others().map(|claim| claim.policy.ready_timeout);
            return timeouts.max().or(Some(BLOCKED_TIMEOUT));
        }
        let volumes = self.operation.volumes.iter();
        let policies = volumes.filter_map(|id| self.group.world.view.policy(*id));
        policies.map(|policy| policy.ready_timeout).max()
    }

    /// Returns whether it deletes a pod. They are selected once, since a replacement may not fit
    /// on the volumes' node either.
    fn restart_followers(&mut self, pods: &[Pod]) -> bool {
        // A restore replaces the readers of its rewind ID while no pod with a claim attracts them.
        let has_moved = self.operation.moved_from.is_some();
        let candidates = pods.iter().filter(|pod| has_moved || pod.reads_rewind_id);
        let namespaces = &self.group.world.view.cluster.namespaces;
        let annotations = namespaces.get(self.context.application);
        let setting = annotations.and_then(|annotations| annotations.get("hepto-node/colocate"));
        // A deletion that keeps being rejected must not hold up the operation.
        if setting.is_some_and(|value| value == "false") || self.elapsed() > BLOCKED_TIMEOUT {
            return false;
        }
        let misplaced = followers::misplaced(pods, self.is_failover());
        let selected = &mut self.context.timers.outdated_pods;
        *selected = selected.take().or(misplaced);
        let uids = selected.clone().unwrap_or_default();
        self.delete_pods(candidates.filter(|pod| uids.contains(&pod.uid)), false);
        !self.context.plan.effects.is_empty()
    }

    /// A crash counts only if nothing else is still starting, since it may follow from that. Pods
    /// that the operation has not stopped may be in a long backoff for the same reason.
    fn overall_readiness(&self, lacking: &[Shortfall]) -> Readiness {
        let states = lacking.iter().map(Shortfall::readiness);
        let mut pods = lacking.iter().filter_map(|shortfall| shortfall.pod);
        match (states.clone().min(), states.max()) {
            (None, _) => Readiness::Ready,
            (_, Some(Readiness::Blocked)) if self.awaits_images() => Readiness::Starting,
            (_, Some(Readiness::Blocked)) => Readiness::Blocked,
            (Some(Readiness::Crashing), _) if pods.any(|pod| self.group.is_used_by(pod)) => {
                Readiness::Crashing
            }
            _ => Readiness::Starting,
        }
    }

    /// Returns the operation that brings back the state in which the pods were Ready.
    fn inverse(&self, readiness: Readiness) -> Option<OperationKind> {
        let operation = self.operation;
        let has_safety = operation.safety_points.len() == operation.volumes.len();
        match &operation.kind {
            _ if operation.error.is_some() || operation.undo_cause.is_some() => None,
            OperationKind::Move { .. } => Some(OperationKind::Move {
                to: operation.moved_from.clone()?,
            }),
            // Other data would not help a pod that cannot even be created.
            OperationKind::Restore { path, .. }
                if has_safety && (readiness != Readiness::Blocked || self.reverts_objects()) =>
            {
                OperationKind::restore(operation.safety_points.clone(), path.clone(), false)
            }
            _ => None,
        }
    }

    /// A pod may have written by now, so the inverse runs all its steps, with their backups.
    fn undo(&mut self, kind: OperationKind, cause: String) {
        let Operation {
            id,
            volumes,
            expected,
            instances,
            objects,
            ..
        } = self.operation.clone();
        // If only the target's home offers space, the data has to return through its own store.
        self.context.edit_volumes(|assignment| {
            if assignment.backup_nodes.is_empty() {
                assignment.backup_nodes.push(assignment.primary.clone());
            }
        });
        for volume in &volumes {
            self.context
                .publish(*volume, true, "VolumeOperationUndone", &cause);
        }
        self.context.record.operation = Some(Operation {
            expected,
            instances,
            undo_cause: Some(cause),
            objects: objects.and_then(|objects| objects.inverse()),
            ..Operation::new(id, kind, volumes)
        });
    }

    /// Ends the operation. `status` reports the cause until the pods are Ready.
    pub(super) fn give_up_on_pods(&mut self, cause: String) {
        self.context.record.unready = Some(UnreadyPods {
            operation: self.operation.kind.name().into(),
            expected: self.operation.awaited_pods(),
            cause,
        });
        self.context.finish(None);
    }
}

//! The steps of a restore that bring back the Namespace and the other objects. The volumes that are
//! restored in place stay detached meanwhile.

use std::time::Duration;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::Pod;

use super::Run;
use crate::core::controller::context::ObjectTask;
use crate::core::controller::transitions::Outcome;
use crate::model::{OperationKind, Step};
use crate::object_rules::Rules;

/// A webhook or a backup node may be restarting.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// If a rollback fails, the application starts with objects that do not match its data.
const ROLLBACK_RETRY_TIME: Duration = Duration::from_secs(600);
/// The application's own webhook may have to pull its image first.
const WEBHOOK_RETRY_TIME: Duration = Duration::from_secs(600);

impl Run<'_, '_> {
    fn retry_time(&self, error: &Diagnostic) -> Duration {
        if self.is_rollback() {
            ROLLBACK_RETRY_TIME
        } else if error.code() == Code::E_OBJECTS_WEBHOOK && self.is_restoring_claims() {
            // Not in a restore in place, which keeps the application stopped meanwhile.
            WEBHOOK_RETRY_TIME
        } else {
            RETRY_TIME
        }
    }

    /// Returns whether the driver has completed the step's task. Otherwise it requests that.
    fn await_task(&mut self) -> Result<bool, Diagnostic> {
        match (&self.context.timers.objects, &self.operation.objects) {
            (Some(Ok(())), _) | (_, None) => Ok(true),
            (Some(Err(error)), _) if self.elapsed() > self.retry_time(error) => {
                let snapshot = match &self.operation.kind {
                    OperationKind::Restore { points, .. }
                    | OperationKind::RestoreClaims { points, .. } => points.values().next(),
                    _ => None,
                };
                let snapshot = format!("{:.8}", snapshot.map_or("ID", |point| &point.snapshot));
                let application = self.context.application;
                let error = error.message();
                Err(
                    if self.is_restoring_claims() && self.operation.step == Step::Objects {
                        diagnostic!(E_OBJECTS_FAILED::undeleted, application, error, snapshot)
                    } else {
                        diagnostic!(E_OBJECTS_FAILED::incomplete, application, error, snapshot)
                    },
                )
            }
            (_, Some(restore)) => {
                self.context.plan.objects = Some(ObjectTask {
                    restore: restore.clone(),
                    is_namespace_only: self.operation.step == Step::CreateNamespace,
                });
                Ok(false)
            }
        }
    }

    pub(super) fn create_namespace(&mut self) -> Result<(), Diagnostic> {
        let namespaces = &self.group.world.view.cluster.namespaces;
        let is_visible = namespaces.contains_key(self.context.application);
        if self.await_task()? && (is_visible || self.elapsed() > RETRY_TIME) {
            self.context.advance(Outcome::Done);
        }
        Ok(())
    }

    pub(super) fn restore_objects(&mut self) -> Result<(), Diagnostic> {
        if !self.await_task()? || (self.reverts_objects() && !self.replace_pods()?) {
            return Ok(());
        }
        if self.is_restoring_claims() {
            self.context.advance(Outcome::Done);
            self.start_waiting_for_pods();
        } else {
            self.restart();
        }
        Ok(())
    }

    pub(super) fn reverts_objects(&self) -> bool {
        self.operation
            .objects
            .as_ref()
            .is_some_and(|objects| objects.reverts)
    }

    /// Returns whether the pods that were made from the newer objects are gone. Those without a
    /// claim count too: they would migrate the restored database again.
    fn replace_pods(&mut self) -> Result<bool, Diagnostic> {
        if self.context.timers.outdated_pods.is_none() {
            self.context.require_current_pods();
        }
        let Some(pods) = self.context.pods() else {
            return Ok(false);
        };
        // The revert may have deleted or scaled down a workload whose kind does not show that.
        self.context.edit_operation(|operation| {
            operation
                .expected
                .retain(|workload, _| pods.workloads.desired(workload).is_some())
        });
        let all = pods.workloads.pods.iter();
        let view = self.group.world.view;
        let rules = self
            .operation
            .objects
            .as_ref()
            .map(Rules::of)
            .unwrap_or_default();
        let outdated = self.context.timers.outdated_pods.get_or_insert_with(|| {
            let restarted = all.clone().filter(|pod| rules.restarts(&pod.workload));
            let replaceable = restarted.filter(|pod| pod.kind() != "Pod" || pod.is_terminating);
            replaceable.map(|pod| pod.uid.clone()).collect()
        });
        let remaining: Vec<&Pod> = all.filter(|pod| outdated.contains(&pod.uid)).collect();
        self.delete_pods(remaining.iter().copied(), false);
        // A pod on an offline node stays terminating.
        let mut running = remaining
            .iter()
            .filter_map(|pod| Some((pod, pod.node.as_ref()?)));
        match running.find(|(_, node)| view.is_ready(node)) {
            Some((pod, node)) => self
                .check_stop_timeout(node, &format!("the pod {}", pod.name))
                .map(|()| false),
            None => {
                self.context.require_current_pods();
                Ok(true)
            }
        }
    }
}

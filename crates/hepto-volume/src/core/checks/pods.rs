//! Checks that the pods that an operation stops can start again.

use std::borrow::Cow;
use std::sync::Arc;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Pod, Scheduler, Workloads};

use super::{Group, require};
use crate::core::images;
use crate::core::replicas::Member;

/// What is read from Kubernetes on demand, since watching all pods would cost memory and traffic.
#[derive(Debug, Clone, Default)]
pub struct Pods {
    /// Of the application.
    pub workloads: Workloads,
    /// Empty unless a check has requested it.
    pub scheduler: Scheduler,
}

impl Group<'_> {
    /// Returns whether the pod uses one of the volumes.
    pub fn is_used_by(&self, pod: &Pod) -> bool {
        let mut claims = self
            .volumes
            .iter()
            .filter_map(|assignment| assignment.volume.claim());
        claims.any(|claim| pod.claims.contains(claim))
    }

    /// Returns the pods that use the volumes.
    pub fn users<'p>(&self, pods: &'p Pods) -> Vec<&'p Pod> {
        let all = pods.workloads.pods.iter();
        all.filter(|pod| self.is_used_by(pod)).collect()
    }

    /// Hides from the scheduler the pods of a database's other instances, which a failover deletes.
    pub(crate) fn without_replaced_instances<'p>(&self, pods: &'p Pods) -> Cow<'p, Pods> {
        let restored = self
            .members()
            .filter(|member| member.check_failover(self.world).is_ok());
        let siblings = restored.flat_map(Member::siblings);
        let mut remaining = Cow::Borrowed(pods);
        for sibling in siblings.filter(|sibling| sibling.claim.has_operator) {
            let all = pods.workloads.pods.iter();
            for user in all.filter(|pod| pod.claims.contains(&sibling.claim.name)) {
                let scheduled = Arc::make_mut(&mut remaining.to_mut().scheduler.pods);
                scheduled.retain(|pod| pod.metadata.uid.as_ref() != Some(&user.uid));
            }
        }
        remaining
    }

    /// Checks that the pods that run on the primary now can start there again.
    pub(super) fn check_restart(&self, pods: &Pods) -> Result<(), Diagnostic> {
        let node = self.primary();
        let mut users = self.users(pods);
        users.retain(|pod| pod.node.is_some() && !pod.is_terminating);
        let is_ready = users.is_empty() || self.world.view.is_ready(node);
        require(is_ready, || diagnostic!(E_VOLUME_REFUSED::not_ready, node))?;
        self.check_replacements(&users, pods, node)
    }

    /// Like [`Group::users`]. On an offline node, a pod stays terminating, and stands for its
    /// replacement only until that exists.
    pub(super) fn users_to_replace<'p>(&self, pods: &'p Pods) -> Vec<&'p Pod> {
        let all = self.users(pods);
        let is_replaced = |pod: &Pod| {
            let mut current = all.iter().filter(|other| !other.is_terminating);
            pod.kind() == "Pod" || current.any(|other| other.workload == pod.workload)
        };
        let mut users = all.clone();
        users.retain(|pod| !pod.is_terminating || !is_replaced(pod));
        users
    }

    /// Checks that the pods come back on `node` after they are deleted.
    pub(super) fn check_pods(&self, pods: &Pods, node: &str) -> Result<(), Diagnostic> {
        self.check_data(pods, node)?;
        self.check_replacements(&self.users_to_replace(pods), pods, node)?;
        self.check_templates(pods, node)?;
        let application = self.volumes[0].volume.application();
        images::obstacle(self.world, &application, node).map_or(Ok(()), Err)
    }

    /// Checks that `node` accepts the workloads that use the volumes, but have no pod now.
    pub fn check_templates(&self, pods: &Pods, node: &str) -> Result<(), Diagnostic> {
        let present = self.users(pods);
        for (template, user) in self.future_users(pods) {
            if present.iter().all(|pod| pod.workload != user.workload)
                && let Err(obstacle) = pods.scheduler.check_template(template, node)
            {
                let pod = self.qualified_name(&user);
                return Err(diagnostic!(
                    E_VOLUME_REFUSED::unschedulable,
                    pod,
                    node,
                    obstacle
                ));
            }
        }
        Ok(())
    }

    fn check_replacements(
        &self,
        users: &[&Pod],
        pods: &Pods,
        node: &str,
    ) -> Result<(), Diagnostic> {
        if let Some(user) = users.iter().find(|pod| pod.kind() == "Pod") {
            let pod = self.qualified_name(user);
            return Err(diagnostic!(E_VOLUME_REFUSED::bare_pod, pod));
        }
        if let Some((user, obstacle)) = pods.scheduler.obstacle(users, node) {
            let pod = self.qualified_name(user);
            return Err(diagnostic!(
                E_VOLUME_REFUSED::unschedulable,
                pod,
                node,
                obstacle
            ));
        }
        Ok(())
    }

    /// Returns what follows "the pod" in a message.
    pub(super) fn qualified_name(&self, pod: &Pod) -> String {
        let application = self.volumes[0].volume.application();
        if pod.name.is_empty() {
            format!("of {} in {application}", pod.workload)
        } else {
            format!("{application}/{}", pod.name)
        }
    }
}

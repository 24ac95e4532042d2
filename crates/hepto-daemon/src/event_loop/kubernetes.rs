//! Propagates the mesh state to Kubernetes.

use std::time::Instant;

use hepto_diagnostic::Diagnostic;

use super::EventLoop;

impl EventLoop<'_> {
    /// Updates upgrades, path metrics and the pause label. Call this every second.
    pub(super) fn sync_kubernetes(&mut self) {
        let workload = &mut self.parts.workload;
        workload.sync_cluster_upgrade(self.setup.config, self.parts.requests);
        workload.publish_pause(self.setup.config, self.mesh_view.subscribe());
        if workload.is_ready()
            && let Some(metrics) = self.path_metrics.take(self.core.members(), Instant::now())
        {
            self.mesh_view.set_path_metrics(metrics);
        }
    }

    /// Fails if the node must restart for another pod CIDR. During probation, that would count as a
    /// failed reload.
    pub(super) async fn check_pod_cidr(&mut self) -> Result<(), Diagnostic> {
        match self.parts.workload.kube() {
            Some(kube) if !self.process.manager.is_on_probation() => {
                self.pod_cidr.check(kube).await
            }
            _ => Ok(()),
        }
    }

    /// Updates the members and their homes in the view. Only a master's controllers use them. Call
    /// this at once when the members change: with an outdated list, the Node of a machine that has
    /// rejoined would be deleted.
    pub(super) fn refresh_members(&mut self) {
        let config = self.setup.config;
        if config.is_master() && config.k3s.is_some() {
            self.mesh_view.request_report(self.parts.mesh);
        }
    }
}

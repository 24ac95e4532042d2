//! Applies the comparison of the masters' server settings to this node's k3s.

use hepto_diagnostic::Diagnostic;
use hepto_k3s::lifecycle::Cluster;

use super::EventLoop;
use crate::server_settings::Comparison;

impl EventLoop<'_> {
    /// `cluster`, unless this master would create or join it with different settings.
    pub(super) fn gate_by_server_settings(&self, cluster: Cluster) -> Cluster {
        match self.comparison() {
            Some(comparison) if !self.parts.workload.is_member() => comparison.gate(cluster),
            _ => cluster,
        }
    }

    /// Lets new settings take effect once all masters have them. Call it every second.
    pub(super) fn release_server_settings(&mut self) {
        let name = self.setup.config.node.name.as_str();
        if self.parts.workload.holds_server_settings()
            && self
                .comparison()
                .is_some_and(|comparison| comparison.pending(name).is_empty())
        {
            self.parts.workload.release_server_settings();
        }
    }

    /// The problem that `status` reports if the settings differ.
    pub(super) fn server_settings_problem(&self) -> Option<Diagnostic> {
        let name = self.setup.config.node.name.as_str();
        let is_held = self.parts.workload.holds_server_settings();
        self.comparison()?.problem(name, is_held)
    }

    /// `None` on an agent.
    fn comparison(&self) -> Option<Comparison<'_>> {
        Some(Comparison {
            own: self.server_settings.as_ref()?,
            masters: &self.setup.config.cluster.masters,
            others: self.core.other_masters(),
        })
    }
}

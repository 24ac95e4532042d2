//! Connects the ingress service to the mesh, the router, Kubernetes and the status report.

use hepto_diagnostic::Diagnostic;
use hepto_kube::ingress::{FamilyStatus, HostCertificate, NodeStatus, Problem, UNCHECKED};

use super::EventLoop;
use crate::node::ingress::Environment;
use crate::node::settings;
use crate::status::{IngressStatus, ReachabilityStatus};

impl EventLoop<'_> {
    /// Call this every second: the workload replaces the Kubernetes client without notice.
    pub(super) fn poll_ingress(&mut self) {
        let config = self.setup.config;
        self.ingress.poll(&Environment {
            uplink: self.core.usable(),
            overlay: settings::overlay_addresses(config, self.core.attempt()),
            mesh: self.parts.mesh,
            port: self.parts.port,
            connected: self.core.reachable().0,
            node_name: self.ddns.as_ref().map(|ddns| ddns.usage()),
        });
        let Some(kube) = self.parts.workload.kube() else {
            return;
        };
        kube.set_ingress_status(config.ingress.enabled.then(|| self.node_status()));
        if config.ingress.enabled {
            let report = kube.report();
            self.ingress.set_setup(report.ingress);
            if let Some(hosts) = report.site_hosts {
                self.ingress.set_hosts(hosts);
            }
        }
    }

    fn node_status(&self) -> NodeStatus {
        let status = self.ingress.status(&[]).unwrap_or_default();
        let family = |status: Option<ReachabilityStatus>| match status {
            Some(status) => FamilyStatus {
                address: status.address,
                state: status.state,
                checked_by: status.checked_by,
            },
            None => FamilyStatus {
                state: UNCHECKED.into(),
                ..FamilyStatus::default()
            },
        };
        let problems = self.ingress.problems(self.parts.port);
        NodeStatus {
            ipv4: family(status.ipv4),
            ipv6: family(status.ipv6),
            dns: status.dns.unwrap_or_default(),
            problems: problems.iter().map(Problem::from).collect(),
        }
    }

    fn certificates(&self) -> Vec<HostCertificate> {
        let kube = self.parts.workload.kube();
        kube.map(|it| it.report().certificates).unwrap_or_default()
    }

    pub(super) fn ingress_status(&self) -> Option<IngressStatus> {
        self.ingress.status(&self.certificates())
    }

    pub(super) fn ingress_problems(&self) -> Vec<Diagnostic> {
        let mut problems = self.ingress.problems(self.parts.port);
        problems.extend(
            self.certificates()
                .iter()
                .filter_map(HostCertificate::diagnostic),
        );
        problems
    }
}

//! Calls the services with the current state of the other components.

use hepto_config::Config;
use hepto_control::{Rejection, ServiceMessage};
use hepto_diagnostic::{Code, Diagnostic};
use hepto_mesh_io::driver::Report;
use hepto_service::{Outcome, Responder, View};

use super::{EventLoop, Parts};
use crate::control_socket::{PendingRequest, Response};
use crate::core::Core;
use crate::services::Sections;

impl EventLoop<'_> {
    pub(super) fn tick_services(&mut self) {
        let view = view(self.setup.config, &self.core, &self.parts);
        self.services.tick(&view, self.parts.mesh);
    }

    pub(super) fn service_problems(&self, report: &Report, sections: &Sections) -> Vec<Diagnostic> {
        let view = view(self.setup.config, &self.core, &self.parts);
        let mut problems = self.services.problems(&view, &report.core);
        if sections.has_volumes()
            && let Some(snapshots) = &self.services.master_snapshots
            && let Some(warning) = snapshots.warning_for_volumes()
        {
            // The warning replaces this hint.
            problems.retain(|problem| problem.code() != Code::W_SNAPSHOT_RECIPIENT);
            problems.push(warning);
        }
        problems
    }

    /// Passes a command to its service, and responds once that has.
    pub(super) fn run_service_command(
        &mut self,
        command: ServiceMessage,
        pending: PendingRequest,
        report: &Report,
    ) {
        // The cluster's status may lack a node that has just joined.
        self.summarize(report);
        let ServiceMessage { name, body } = command;
        let Some(service) = self.services.named(&name) else {
            return pending.respond(Ok(Response::unknown_service(&name)));
        };
        let view = view(self.setup.config, &self.core, &self.parts);
        let (responder, outcome) = Responder::channel();
        service.on_command(&view, &report.core, body, responder);
        tokio::spawn(async move {
            let Ok(outcome) = outcome.await else { return };
            pending.respond(match outcome {
                Outcome::Done(body) => Ok(Response::Service(ServiceMessage { name, body })),
                Outcome::Failed(error) => Err(error),
                Outcome::Unsupported => Ok(Response::unknown_service(&name)),
                Outcome::Malformed(reason) => Ok(Response::Rejected(Rejection::Error(reason))),
            });
        });
    }
}

fn view<'a>(config: &Config, core: &'a Core, parts: &'a Parts<'_>) -> View<'a> {
    let prefixes = &config.cluster.prefixes;
    View {
        peers: core.service_peers(),
        overlay_ipv4: prefixes.overlay_v4(&config.node.name, core.attempt()),
        overlay_ipv6: prefixes.overlay_v6(&config.node.name, core.attempt()),
        uplink_addresses: core.usable(),
        kube: parts.workload.kube(),
        is_k3s_ready: parts.workload.is_ready(),
        is_paused: parts.workload.paused().is_some(),
        migration_failure: parts.workload.migration_failure(),
        port_mapper: parts.port.mapper(),
        tunnel: parts.tunnel,
        summaries: parts.cluster_status.store(),
    }
}

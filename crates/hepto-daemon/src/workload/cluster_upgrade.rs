//! Connects the workload to `cluster upgrade`.
//!
//! This is not a service, because it is part of k3s's lifecycle: it replaces the acquisition, reports
//! after every step, and its problem decides whether a node that is not ready counts as starting.

use std::sync::{Arc, Mutex};

use hepto_config::Config;
use hepto_diagnostic::Diagnostic;
use hepto_k3s::acquire::Acquisition;
use hepto_rollout::node::Report;
use hepto_rollout::{Version, controller, follower};

use super::{Workload, acquire_request};

/// This node's part in an upgrade.
pub(super) struct ClusterUpgrade {
    /// Shared with the request handler; `None` without the owner's opt-in.
    report: Option<Arc<Mutex<Report>>>,
    /// The release of the current acquisition; `None` for the configured one.
    acquiring: Option<Version>,
    /// On a master, the controller's problem.
    pub problem: Option<Diagnostic>,
}

impl ClusterUpgrade {
    /// Starts to serve the masters' requests.
    fn start(config: &Config, requests: &hepto_rpc::Service) -> Self {
        ClusterUpgrade {
            acquiring: follower::version_override(config),
            report: follower::serve(config, requests),
            problem: None,
        }
    }
}

impl Workload {
    /// Installs the release that a master has requested, and runs a master's controller. Call it
    /// every second, and after each step.
    pub fn sync_cluster_upgrade(&mut self, config: &Config, requests: &hepto_rpc::Service) {
        let mut upgrade = match self.cluster_upgrade.take() {
            Some(upgrade) => upgrade,
            None => ClusterUpgrade::start(config, requests),
        };
        upgrade.problem = match self.kube() {
            Some(kube) if config.is_master() => {
                controller::ensure_started(kube, requests.members())
            }
            _ => None,
        };
        // The handler holds the lock while it writes to the disk, and the event loop must not wait.
        if let Some(report) = &upgrade.report
            && let Ok(mut report) = report.try_lock()
        {
            let acquiring = upgrade.acquiring.as_ref().unwrap_or(&report.configured);
            if *acquiring != report.desired {
                upgrade.acquiring = Some(report.desired.clone());
                self.acquisition = acquire_request(config).map(Acquisition::start);
            }
            self.update_report(&mut report);
        }
        self.cluster_upgrade = Some(upgrade);
    }

    /// Records how far the node is from running the desired release.
    fn update_report(&self, report: &mut Report) {
        let download = self
            .acquisition
            .as_ref()
            .map(Acquisition::status)
            .unwrap_or_default();
        let runs_desired = match (&download.acquired, self.lifecycle.running()) {
            (Some(desired), Some(running)) => desired.digest == running.sha256,
            _ => false,
        };
        report.running = if runs_desired {
            report.desired.clone()
        } else {
            self.running_release()
                .unwrap_or_else(|| report.configured.clone())
        };
        report.failure = match download.failure {
            Some(failure) if !failure.is_transient => Some(failure.diagnostic.message()),
            _ => self.start_failure(&report.desired),
        };
        let is_installed = runs_desired && self.lifecycle.trying().is_none();
        report.is_ready = is_installed && self.is_ready();
        report.is_installing = !is_installed && report.failure.is_none();
    }

    /// Returns `None` before the first start, and for a binary that is not a release.
    fn running_release(&self) -> Option<Version> {
        self.lifecycle.running()?.name.parse().ok()
    }

    /// Returns why this release did not become ready, unless another attempt is in progress.
    fn start_failure(&self, release: &Version) -> Option<String> {
        let lifecycle = &self.lifecycle;
        let (name, reason) = lifecycle.failed().or(lifecycle.rollback_refused())?;
        if lifecycle.trying().is_some() || name != release.to_string() {
            return None;
        }
        Some(format!("k3s failed: {reason}"))
    }
}

//! The workload's part of `status`.

use std::time::Instant;

use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s as k3s;
use hepto_k3s::State;
use hepto_k3s::acquire::Stage;
use hepto_status::{CertificateStatus, DatastoreStatus, Download, K3sStatus, PodCheck};

use super::super::pause;
use super::Workload;

impl Workload {
    /// The name of the lifecycle state; `None` without k3s.
    pub fn state(&self) -> Option<String> {
        match self.lifecycle.state() {
            State::Off => None,
            state => Some(state.to_string()),
        }
    }

    /// The k3s section of `status`; `None` without k3s.
    pub fn report(&self, config: &Config) -> Option<K3sStatus> {
        let (details, pid) = match &self.supervisor {
            None => (
                self.idle_reason(config).into_iter().collect::<Vec<_>>(),
                None,
            ),
            Some(supervisor) => {
                let report = supervisor.report(&self.lifecycle);
                let retry = report
                    .retry_in
                    .map(|delay| format!("restarting in {} s", delay.as_secs()));
                let details = [report.waiting_for, report.last_error, retry];
                (details.into_iter().flatten().collect(), report.pid)
            }
        };
        let since = match self.paused {
            Some(since) => since.elapsed().unwrap_or_default(),
            None => self.lifecycle.since().elapsed(),
        };
        let observed = self
            .supervisor
            .as_ref()
            .map(|supervisor| supervisor.observed().clone());
        let observed = observed.unwrap_or_default();
        let supervisor = self.supervisor.as_ref();
        let verdict = supervisor.and_then(|supervisor| supervisor.pod_verdict(&self.lifecycle));
        Some(K3sStatus {
            state: self.state()?,
            since_s: since.into(),
            pid,
            restarts: self.lifecycle.restarts(),
            ready: self.lifecycle.state() == State::Ready,
            pod_check: verdict.map(PodCheck::from),
            upgrade: self.upgrade(),
            detail: (!details.is_empty()).then(|| details.join("; ")),
            download: self.download(),
            certificate: observed.certificates.leaf.map(CertificateStatus::from),
            ca_certificate: observed.certificates.ca.map(CertificateStatus::from),
            datastore: observed.datastore.map(DatastoreStatus::from),
            server_settings: Default::default(),
            zones: self
                .kube()
                .map(|kube| kube.report().zones)
                .unwrap_or_default(),
        })
    }

    /// The reason why k3s is not running.
    fn idle_reason(&self, config: &Config) -> Option<String> {
        if let Some(since) = self.paused {
            let since = pause::format_time(since);
            return Some(format!("since {since}; to resume: hepto-node resume"));
        }
        if let Some(progress_text) = self.disk.progress_text() {
            return Some(progress_text);
        }
        match self.lifecycle.state() {
            State::Acquiring => {
                let acquisition = self.acquisition.as_ref()?;
                let name = acquisition.name();
                let status = acquisition.status();
                Some(format!("{name}: {status}"))
            }
            State::Waiting if self.lifecycle.awaited().is_some() => {
                let awaited = self.lifecycle.awaited();
                awaited.map(|awaited| format!("waiting for {awaited}"))
            }
            State::Waiting if config.is_master() => {
                Some("waiting a few seconds for another node".into())
            }
            State::Waiting => {
                let master = config.cluster.masters.first();
                Some(format!("waiting until the master {master} is reachable"))
            }
            _ => Some("the sandbox will be recreated shortly".into()),
        }
    }

    fn download(&self) -> Option<Download> {
        match self.acquisition.as_ref()?.status().stage {
            Stage::Downloading(progress) => Some(Download {
                percent: progress.percent(),
                file: progress.file,
                done_bytes: progress.done,
                total_bytes: progress.total,
            }),
            _ => None,
        }
    }

    /// The k3s version of an upgrade in progress. `None` if the configured version runs or has
    /// failed.
    fn upgrade(&self) -> Option<String> {
        let supervisor = self.supervisor.as_ref()?;
        if supervisor.waits_for_masters(&self.lifecycle) {
            return None;
        }
        if let Some(name) = self.lifecycle.trying() {
            return Some(name.to_owned());
        }
        let acquisition = self.acquisition.as_ref()?;
        let status = acquisition.status();
        let is_acquiring = status.acquired.is_none() && status.failure.is_none();
        is_acquiring.then(|| acquisition.name().to_owned())
    }

    /// Problems that keep the configured k3s from running, or any k3s from becoming ready.
    pub fn problems(&self, config: &Config) -> Vec<Diagnostic> {
        let mut problems: Vec<Diagnostic> = self.start_error.iter().cloned().collect();
        let upgrade = self.cluster_upgrade.as_ref();
        problems.extend(upgrade.and_then(|upgrade| upgrade.problem.clone()));
        let acquisition = self.acquisition.as_ref();
        if let Some(failure) = acquisition.and_then(|acquisition| acquisition.status().failure) {
            problems.push(failure.diagnostic);
        }
        let waiting = match &self.supervisor {
            Some(supervisor) => {
                if let Some((version, reason)) = self.lifecycle.failed() {
                    problems.push(diagnostic!(
                        E_K3S_UPGRADE::previous_keeps_running,
                        version,
                        reason
                    ));
                }
                if let Some((version, reason)) = self.lifecycle.rollback_refused() {
                    problems.push(diagnostic!(
                        E_K3S_ROLLBACK::still_not_ready,
                        version,
                        reason
                    ));
                }
                problems.extend(supervisor.diagnostics(&self.lifecycle));
                None
            }
            // In this state the binary is available, so only other nodes are awaited.
            None if self.lifecycle.state() == State::Waiting => {
                let waited = Instant::now().saturating_duration_since(self.lifecycle.since());
                match self.lifecycle.awaited() {
                    Some(awaited) => k3s::cluster_unavailable(awaited, waited),
                    None if config.is_master() => None,
                    None => {
                        k3s::master_unreachable(config.cluster.masters.first().as_str(), waited)
                    }
                }
            }
            None => None,
        };
        problems.extend(waiting);
        if let Some(awaited) = self.lifecycle.ha_conversion_blocker() {
            let waited = self.lifecycle.since().elapsed();
            problems.extend(k3s::ha_conversion_pending(awaited, waited));
        }
        problems
    }
}

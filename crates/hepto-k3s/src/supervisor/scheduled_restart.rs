//! Checks certificates and the datastore's size, and restarts k3s as scheduled by [`Maintenance`].

use std::time::{Duration, Instant, SystemTime};

use hepto_diagnostic::{Code, Diagnostic};

use super::{LOG_PATH, Supervisor, host_path};
use crate::Role;
use crate::certificate_expiry::Certificates;
use crate::datastore_size::DatastoreSize;
use crate::last_logged_error;
use crate::lifecycle::{Event, Lifecycle, State};
use crate::pod_check::Verdict;
use crate::repair;
use crate::scheduled_restart::{Conditions, Maintenance, Observation};

/// Interval between reads of the disk. It is also read whenever k3s changes its state.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The schedule and its input.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    schedule: Maintenance,
    observed: Observation,
    /// Time at which `observed` was read, and the state of k3s then.
    checked: Option<(Instant, State)>,
    /// Whether the lifecycle knows that etcd rejected the data at this start of k3s.
    is_rejection_reported: bool,
}

impl Supervisor {
    /// Returns the event that restarts k3s if its certificates or etcd need it. Call it every
    /// second. `masters_online`: every other master serves.
    pub fn maintain(&mut self, lifecycle: &Lifecycle, masters_online: bool) -> Option<Event> {
        let now = Instant::now();
        let state = lifecycle.state();
        let is_fresh = |(at, then)| then == state && now.duration_since(at) < CHECK_INTERVAL;
        if !self.monitor.checked.is_some_and(is_fresh) {
            self.observe();
            self.monitor.checked = Some((now, state));
        }
        // After etcd has rejected the data, k3s may hang instead of exiting.
        if state == State::Joining
            && self.role == Role::Server
            && let Some(event) = self.detect_data_too_new()
        {
            return Some(event);
        }
        if self.is_stuck_after_removal(lifecycle) {
            return Some(Event::Removed);
        }
        // An agent cannot start without a master, and a pending restart does the work anyway.
        let runs = matches!(state, State::Joining | State::Ready | State::Degraded);
        if !runs || !lifecycle.mesh_allows_k3s() || lifecycle.awaits_restart_lock() {
            return None;
        }
        let conditions = Conditions {
            is_ready: state == State::Ready,
            masters_online: masters_online || self.role == Role::Agent,
        };
        let Monitor {
            schedule, observed, ..
        } = &mut self.monitor;
        let reason = schedule.poll(observed, conditions, now, SystemTime::now())?;
        Some(Event::Restart(reason.into()))
    }

    /// Reports, once for each start, that k3s's etcd is older than the data.
    pub(super) fn detect_data_too_new(&mut self) -> Option<Event> {
        // Without `log_start` the line may be from an earlier k3s.
        if self.log_start.is_none() || self.monitor.is_rejection_reported {
            return None;
        }
        let log = host_path(&self.settings.directory, LOG_PATH);
        self.monitor.is_rejection_reported =
            last_logged_error::has_data_too_new(&log, self.log_start);
        self.monitor
            .is_rejection_reported
            .then_some(Event::DataTooNew)
    }

    /// Certificates and datastore, as they were last read.
    pub fn observed(&self) -> &Observation {
        &self.monitor.observed
    }

    /// Records that k3s is about to start.
    pub(super) fn record_maintenance(&mut self) {
        self.monitor.is_rejection_reported = false;
        self.observe();
        let Monitor {
            schedule, observed, ..
        } = &mut self.monitor;
        schedule.record_start(observed, Instant::now(), SystemTime::now());
    }

    /// Returns all diagnostics for k3s, its certificates, its datastore, its pods and the controllers.
    pub fn diagnostics(&self, lifecycle: &Lifecycle) -> Vec<Diagnostic> {
        let observed = self.observed();
        let now = SystemTime::now();
        let mut diagnostics = observed.certificates.diagnostics(now);
        diagnostics.extend(observed.datastore.and_then(DatastoreSize::diagnostic));
        // A failed probe would blame the master for what is an expired certificate.
        let is_explained = |diagnostic: &Diagnostic| {
            observed.certificates.any_expired(now)
                && [Code::W_K3S_DEGRADED, Code::W_K3S_SLOW].contains(&diagnostic.code())
        };
        diagnostics.extend(
            self.state_diagnostic(lifecycle)
                .filter(|diagnostic| !is_explained(diagnostic)),
        );
        if let Some(Verdict::Failed(problem)) = self.pod_verdict(lifecycle) {
            diagnostics.push(problem);
        }
        let k3s = lifecycle.pid().and(self.host_pid);
        diagnostics.extend(k3s.and_then(repair::leftovers));
        diagnostics.extend(self.kube.report().problems);
        diagnostics
    }

    fn observe(&mut self) {
        let directory = &self.settings.directory;
        let args = &self.settings.arguments.extra;
        self.monitor.observed = Observation {
            certificates: Certificates::read(directory, self.role),
            datastore: match self.role {
                Role::Server => DatastoreSize::read(directory, args),
                Role::Agent => None,
            },
        };
    }
}

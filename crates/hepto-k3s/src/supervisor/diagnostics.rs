//! Diagnostics for a k3s that is not ready. A normal startup produces none.

use std::time::{Duration, Instant};

use hepto_diagnostic::{Diagnostic, Text, diagnostic, log, text};

use super::Supervisor;
use crate::lifecycle::{Lifecycle, State};
use crate::paths::host_path;
use crate::readiness_probe::NotReady;
use crate::{Arguments, LOG_PATH, config_files, last_logged_error};

/// A master that starts at the same time as its agents is reachable within this time.
const MASTER_WARNING_DELAY: Duration = Duration::from_secs(30);
/// A k3s that is not ready after this time is slow. Matches [`crate::lifecycle::Timeouts`].
const SLOW_WARNING_DELAY: Duration = Duration::from_secs(180);
/// If k3s has not sent READY after this time, its log may show the reason.
const LOG_CHECK_DELAY: Duration = Duration::from_secs(15);

/// After the current k3s has run this long, the previous one's exit reason is no longer relevant.
const EXIT_REASON_TTL: Duration = Duration::from_secs(60);

/// Returns whether the previous exit reason is too old to report.
fn is_exit_reason_stale(state: State, since: Duration) -> bool {
    state == State::Joining && since >= EXIT_REASON_TTL
}

/// Warns that an agent's master has been unreachable for `since`.
pub fn master_unreachable(master: &str, since: Duration) -> Option<Diagnostic> {
    (since >= MASTER_WARNING_DELAY).then(|| diagnostic!(W_K3S_MASTER::single, master))
}

/// Warns that a single master has been waiting for `since` to be converted to HA.
pub fn ha_conversion_pending(awaited: &str, since: Duration) -> Option<Diagnostic> {
    (since >= MASTER_WARNING_DELAY).then(|| diagnostic!(W_K3S_GROWS, precondition = awaited))
}

/// Warns that a node of an HA cluster has been waiting on `awaited` for `since`.
pub fn cluster_unavailable(awaited: &str, since: Duration) -> Option<Diagnostic> {
    (since >= MASTER_WARNING_DELAY)
        .then(|| diagnostic!(W_K3S_MASTER::several, precondition = awaited))
}

impl Supervisor {
    /// Returns the diagnostic for the current state of k3s, if any.
    pub(super) fn state_diagnostic(&self, lifecycle: &Lifecycle) -> Option<Diagnostic> {
        if let Some(error) = &self.preflight_error {
            return Some(error.clone());
        }
        let state = lifecycle.state();
        let since = Instant::now().saturating_duration_since(lifecycle.since());
        if !lifecycle.mesh_allows_k3s()
            && matches!(state, State::MeshUp | State::Joining | State::Degraded)
        {
            // Until the wait is long enough to report, report a recent exit instead.
            let diagnostic = match lifecycle.awaited() {
                Some(awaited) => cluster_unavailable(awaited, since),
                None => master_unreachable(self.settings.arguments.first_master(), since),
            };
            return diagnostic.or_else(|| exit_diagnostic(lifecycle));
        }
        match state {
            State::Degraded | State::Restarting => {
                let NotReady { message, fix, .. } = lifecycle.not_ready()?;
                let degraded = diagnostic!(W_K3S_DEGRADED::probe, reason = message);
                Some(degraded.with_fix(fix.clone()))
            }
            State::Backoff | State::Joining | State::Spawn | State::MeshUp => {
                if let Some(diagnostic) =
                    exit_diagnostic(lifecycle).or_else(|| self.password_diagnostic(state, since))
                {
                    return Some(diagnostic);
                }
                if since < SLOW_WARNING_DELAY && lifecycle.last_exit_reason().is_none() {
                    return None;
                }
                if let Some(NotReady { message, fix, .. }) = lifecycle.not_ready() {
                    let slow = diagnostic!(W_K3S_SLOW::probe, time = since, reason = message);
                    return Some(slow.with_fix(fix.clone()));
                }
                Some(match self.startup_error(lifecycle) {
                    Some(error) => diagnostic!(W_K3S_SLOW::logged_error, time = since, error),
                    None => diagnostic!(W_K3S_SLOW::starting, time = since),
                })
            }
            _ => None,
        }
    }

    /// Logs a state change. Each warning includes a fix.
    pub(super) fn log_transition(&self, lifecycle: &Lifecycle, before: State) {
        let reason = lifecycle.last_error().unwrap_or_default();
        match lifecycle.state() {
            State::Backoff => {
                if let Some(error) = &self.preflight_error {
                    return error.log();
                }
                let at = lifecycle.retry_at().unwrap_or_else(Instant::now);
                let wait = at.saturating_duration_since(Instant::now()).as_secs_f32();
                let backoff = diagnostic!(W_K3S_BACKOFF::scheduled, seconds = format!("{wait:.1}"));
                log!(WARN, backoff.with_fix(fix_for_exit(reason)), why = reason);
            }
            State::Degraded => {
                let mut degraded = diagnostic!(W_K3S_DEGRADED::transition);
                if let Some(not_ready) = lifecycle.not_ready() {
                    degraded = degraded.with_fix(not_ready.fix.clone());
                }
                log!(WARN, degraded, why = reason);
            }
            State::Restarting => {
                tracing::info!(why = reason, "restarting k3s; pods keep running");
            }
            State::Lost => {
                tracing::info!("the node's init process is gone; recreating the sandbox");
            }
            State::MeshUp => {
                let Arguments { masters, .. } = &self.settings.arguments;
                match lifecycle.awaited() {
                    Some(precondition) => tracing::info!("k3s waits for {precondition}"),
                    None => tracing::info!(
                        master = masters.join(", "),
                        "k3s waits until the master is a live peer"
                    ),
                }
            }
            state => tracing::info!(from = %before, "k3s is {state}"),
        }
    }

    /// Warns that the master rejects this node's password. k3s retries forever in that case.
    fn password_diagnostic(&self, state: State, since: Duration) -> Option<Diagnostic> {
        let log = host_path(&self.settings.directory, LOG_PATH);
        let is_rejected = state == State::Joining
            && since >= LOG_CHECK_DELAY
            && last_logged_error::has_password_rejected(&log, self.log_start);
        let Arguments { node, .. } = &self.settings.arguments;
        is_rejected.then(|| {
            let master = config_files::last_join_target(&self.settings.directory);
            let master = master
                .as_deref()
                .unwrap_or(self.settings.arguments.first_master());
            diagnostic!(W_K3S_PASSWORD, master, node)
        })
    }

    /// Returns the last logged error of a k3s that should be serving by now.
    pub fn startup_error(&self, lifecycle: &Lifecycle) -> Option<String> {
        let since = Instant::now().saturating_duration_since(lifecycle.since());
        let is_before_ready =
            lifecycle.state() == State::Joining && lifecycle.not_ready().is_none();
        if !is_before_ready || since < LOG_CHECK_DELAY {
            return None;
        }
        self.last_error()
    }
}

/// Returns the last exit reason while it is still relevant.
pub(super) fn recent_exit_reason(lifecycle: &Lifecycle) -> Option<&str> {
    let since = Instant::now().saturating_duration_since(lifecycle.since());
    if is_exit_reason_stale(lifecycle.state(), since) {
        return None;
    }
    lifecycle.last_exit_reason()
}

/// Warns that k3s exited unexpectedly and has not been ready since.
fn exit_diagnostic(lifecycle: &Lifecycle) -> Option<Diagnostic> {
    let reason = recent_exit_reason(lifecycle)?;
    let backoff = match lifecycle.state() {
        State::Backoff => diagnostic!(W_K3S_BACKOFF::waiting, reason),
        _ => diagnostic!(W_K3S_BACKOFF::restarted, reason),
    };
    Some(backoff.with_fix(fix_for_exit(reason)))
}

/// Returns the suggested fix for an exit reason.
fn fix_for_exit(reason: &str) -> Text {
    // Message of `join` in k3s's pkg/etcd: a master that lost its disk returns as a new member with
    // the same node name.
    if reason.contains("duplicate node name found") {
        return text!(k3s_fix_duplicate_member);
    }
    if last_logged_error::is_data_too_new(reason) {
        return text!(k3s_fix_data_too_new);
    }
    // Message of `ErrDifferentToken` in k3s's pkg/cluster: the data is encrypted with the token,
    // which is the cluster key.
    if reason.contains("encrypted with different token") {
        text!(k3s_fix_different_token)
    } else {
        text!(k3s_check_log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_reason_expires_while_joining() {
        assert!(!is_exit_reason_stale(
            State::Joining,
            EXIT_REASON_TTL - Duration::from_millis(1)
        ));
        assert!(is_exit_reason_stale(State::Joining, EXIT_REASON_TTL));
        assert!(
            !is_exit_reason_stale(State::Backoff, EXIT_REASON_TTL),
            "k3s is not running"
        );
    }

    #[test]
    fn briefly_unreachable_master_is_not_reported() {
        assert!(
            master_unreachable("mars", MASTER_WARNING_DELAY - Duration::from_millis(1)).is_none()
        );
        let diagnostic = master_unreachable("mars", MASTER_WARNING_DELAY).expect("a diagnostic");
        assert_eq!(
            diagnostic,
            diagnostic!(W_K3S_MASTER::single, master = "mars")
        );
    }
}

//! Handling of requested and unexpected exits of k3s.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Instant;

use super::stage::{AfterExit, Running, Stage, Terminating};
use super::timeouts::BACKOFF;
use super::{Action, Lifecycle, LockState, Role};

impl Lifecycle {
    /// Restarts k3s if there is a reason. An HA master first waits for the restart lock. Pods keep
    /// running.
    pub(super) fn restart(&mut self, now: Instant, reason: Option<String>) {
        // An agent waits only if the restart is an upgrade.
        let can_wait = self.mesh.role == Role::Server || reason == self.upgrade.version_mismatch();
        match (&self.stage, reason) {
            (Stage::Running(_), Some(reason)) if self.keeps_agent() => {
                self.deferred_restart = Some(reason);
            }
            (Stage::Running(_), Some(reason)) if can_wait && self.needs_restart_lock() => {
                self.restart_lock = LockState::Waiting(reason);
            }
            (_, reason) => self.restart_now(now, reason),
        }
    }

    /// Restarts k3s without the restart lock. One that can never become ready serves no clients, so
    /// it needs none.
    pub(super) fn restart_now(&mut self, now: Instant, reason: Option<String>) {
        match (&self.stage, reason) {
            (Stage::Running(_), Some(reason)) => {
                self.last_error = Some(reason);
                self.terminate(now, AfterExit::Restart);
            }
            // Skip the backoff: the change may have removed the cause of the exit.
            (Stage::Backoff { .. }, Some(_)) => self.stage = Stage::MeshUp,
            _ => {}
        }
    }

    pub(super) fn terminate(&mut self, now: Instant, after: AfterExit) {
        if let Stage::Running(Running { pid, .. }) = self.stage {
            self.actions.clear();
            self.actions.push_back(Action::Terminate { kill: false });
            self.stage = Stage::Terminating(Terminating {
                pid,
                kill: Some(now + self.timeouts.stop_grace_period),
                after,
            });
        }
    }

    pub(super) fn exited(&mut self, now: Instant, exit_reason: &str) {
        if matches!(self.restart_lock, LockState::Waiting(_)) {
            // k3s has exited anyway, so the next start applies the pending change.
            self.restart_lock = LockState::NotNeeded;
        }
        match std::mem::replace(&mut self.stage, Stage::MeshUp) {
            Stage::Spawn => self.on_failure(now, format!("k3s exited: {exit_reason}"), exit_reason),
            Stage::Running(running) => {
                if running.health.is_long_ready(&self.timeouts, now) {
                    self.failures = 0;
                }
                self.on_failure(now, format!("k3s exited: {exit_reason}"), exit_reason);
            }
            Stage::Terminating(Terminating {
                after: AfterExit::Backoff(reason),
                ..
            }) => self.on_failure(now, reason, exit_reason),
            Stage::Terminating(_) => {
                self.last_error = None;
                self.not_ready = None;
                self.actions.clear();
            }
            other => self.stage = other,
        }
    }

    /// Handles an unexpected exit or a failed start. Repeated failures roll back an upgrade.
    pub(super) fn on_failure(&mut self, now: Instant, reason: String, exit_reason: &str) {
        self.back_off(now, reason);
        if self.mesh.role == Role::Agent {
            // A pending upgrade may fix the failure, so stop delaying it.
            self.restart_lock = LockState::Held;
        }
        let rollback_reason = self.upgrade.exited(exit_reason);
        self.restart(now, rollback_reason);
    }

    /// Schedules the next start after a backoff delay.
    pub(super) fn back_off(&mut self, now: Instant, reason: String) {
        self.fail_migration(&reason);
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let random = hasher.hash_one((self.seed, self.restarts));
        let delay = BACKOFF.delay_with_jitter(self.failures, random);
        self.failures = self.failures.saturating_add(1);
        self.restarts = self.restarts.saturating_add(1);
        self.last_exit_reason = Some(reason.clone());
        self.not_ready = None;
        self.last_error = Some(reason);
        self.actions.clear();
        self.stage = Stage::Backoff { until: now + delay };
    }
}

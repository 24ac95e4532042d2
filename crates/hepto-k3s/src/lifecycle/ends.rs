//! How k3s comes to its end, told or by itself, and what follows.

use std::time::Instant;

use super::stage::{After, Ending, Running, Stage};
use super::{Action, Lifecycle, Role, Turn};

impl Lifecycle {
    /// Starts k3s anew, if there is a reason; one of several masters when it is its turn. Pods live on.
    pub(super) fn restart(&mut self, now: Instant, why: Option<String>) {
        // An agent waits for a newer k3s alone.
        let can_wait = self.mesh.role == Role::Server || why == self.upgrade.overtaken();
        match (&self.stage, why) {
            (Stage::Running(_), Some(why)) if can_wait && self.needs_turn() => {
                self.turn = Turn::Awaited(why);
            }
            (Stage::Running(_), Some(why)) => {
                self.last_error = Some(why);
                self.tell_to_end(now, After::Anew);
            }
            // What made it end may be gone with what is started now.
            (Stage::Backoff { .. }, Some(_)) => self.stage = Stage::MeshUp,
            _ => {}
        }
    }

    /// The same for a k3s that can never become ready: it serves nobody, so it waits for no turn.
    pub(super) fn restart_unready(&mut self, now: Instant, why: Option<String>) {
        match (&self.stage, why) {
            (Stage::Running(_), Some(why)) => {
                self.last_error = Some(why);
                self.tell_to_end(now, After::Anew);
            }
            (_, why) => self.restart(now, why),
        }
    }

    pub(super) fn tell_to_end(&mut self, now: Instant, after: After) {
        if let Stage::Running(Running { pid, .. }) = self.stage {
            self.actions.clear();
            self.actions.push_back(Action::End { kill: false });
            self.stage = Stage::Ending(Ending {
                pid,
                kill: Some(now + self.timeouts.end),
                after,
            });
        }
    }

    pub(super) fn exited(&mut self, now: Instant, how: &str) {
        if matches!(self.turn, Turn::Awaited(_)) {
            // It has ended by itself, and what is started now is what was to be.
            self.turn = Turn::Unwanted;
        }
        match std::mem::replace(&mut self.stage, Stage::MeshUp) {
            Stage::Spawn => self.fell(now, format!("k3s ended: {how}"), how),
            Stage::Running(running) => {
                if running.health.is_long_ready(&self.timeouts, now) {
                    self.backoff.forgive();
                }
                self.fell(now, format!("k3s ended: {how}"), how);
            }
            Stage::Ending(Ending {
                after: After::Pause(why),
                ..
            }) => self.fell(now, why, how),
            Stage::Ending(_) => {
                self.last_error = None;
                self.not_ready = None;
                self.actions.clear();
            }
            other => self.stage = other,
        }
    }

    /// k3s ended by itself, or could not be started: a new one that does so again and again is given up.
    pub(super) fn fell(&mut self, now: Instant, why: String, how: &str) {
        self.back_off(now, why);
        if self.mesh.role == Role::Agent {
            // What it is to be replaced by may be the cure.
            self.turn = Turn::Ours;
        }
        let given_up = self.upgrade.ended(how);
        self.restart(now, given_up);
    }

    /// The next start comes after a pause.
    pub(super) fn back_off(&mut self, now: Instant, why: String) {
        let delay = self.backoff.next();
        self.restarts = self.restarts.saturating_add(1);
        self.fall = Some(why.clone());
        self.not_ready = None;
        self.last_error = Some(why);
        self.actions.clear();
        self.stage = Stage::Backoff { until: now + delay };
    }
}

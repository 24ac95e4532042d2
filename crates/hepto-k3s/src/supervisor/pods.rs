//! Runs the [`PodCheck`] while k3s is up.

use std::time::Instant;

use super::Supervisor;
use crate::Role;
use crate::lifecycle::{Lifecycle, State};
use crate::pod_check::{PodCheck, Verdict};

impl Supervisor {
    /// Advances the pod check. Call it every second.
    pub fn check_pods(&mut self, lifecycle: &Lifecycle) {
        let Some(k3s) = self.started_k3s(lifecycle) else {
            return;
        };
        let now = Instant::now();
        if self.pod_check.is_none() {
            self.pod_check = PodCheck::new(k3s, now);
        }
        if let Some(check) = &mut self.pod_check {
            check.poll(now);
        }
    }

    /// Returns whether pods can start. `None` unless k3s is up, with its own containerd.
    pub fn pod_verdict(&self, lifecycle: &Lifecycle) -> Option<Verdict> {
        let k3s = self.started_k3s(lifecycle)?;
        match &self.pod_check {
            Some(check) => Some(check.verdict().clone()),
            // The first check starts within a second.
            None => PodCheck::new(k3s, Instant::now()).map(|_| Verdict::Pending),
        }
    }

    /// Returns the host PID of a k3s that has imported its images and started its kubelet.
    fn started_k3s(&self, lifecycle: &Lifecycle) -> Option<i32> {
        let has_started = match lifecycle.state() {
            State::Ready | State::Degraded => true,
            // An agent that is adopted while the API server is offline has sent READY before.
            State::Joining => self.role == Role::Agent && lifecycle.not_ready().is_some(),
            _ => false,
        };
        if has_started { self.host_pid } else { None }
    }
}

//! Read-only accessors of the state machine.

use std::time::Instant;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;

use super::cluster::{HaState, Membership, Migration};
use super::health::Health;
use super::stage::{Probe, Running, Stage};
use super::{Lifecycle, LockState, State};
use crate::Role;
use crate::acquire::BinaryInfo;
use crate::argument::Join;
use crate::readiness_probe::NotReady;
use crate::upgrade::{Attempt, Stage as UpgradeStage};

impl Lifecycle {
    /// Returns the state shown to the operator.
    pub fn state(&self) -> State {
        match &self.stage {
            Stage::Off => State::Off,
            Stage::Waiting { .. } if !self.upgrade.has_binary() => State::Acquiring,
            Stage::Waiting { .. } => State::Waiting,
            Stage::Lost { .. } => State::Lost,
            Stage::Prepare => State::Prepare,
            Stage::MeshUp => State::MeshUp,
            Stage::Spawn => State::Spawn,
            Stage::Running(Running { health, .. }) => match health {
                Health::Joining => State::Joining,
                Health::Ready { .. } => State::Ready,
                Health::Degraded => State::Degraded,
            },
            Stage::Terminating(_) => State::Restarting,
            Stage::Backoff { .. } => State::Backoff,
            Stage::Pausing => State::Pausing,
            Stage::Paused => State::Paused,
            Stage::Stopping => State::Stopping,
        }
    }

    /// Returns the time of the last state change.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Returns whether the mesh allows k3s to operate. An agent needs its master.
    pub fn mesh_allows_k3s(&self) -> bool {
        self.mesh.allows_k3s()
    }

    /// Returns the precondition that blocks k3s in an HA cluster, if any.
    pub fn awaited(&self) -> Option<&str> {
        if self.mesh.allows_k3s() {
            return None;
        }
        self.mesh.ha.as_ref()?.awaited()
    }

    /// Returns why this master has stayed with SQLite.
    pub fn migration_failure(&self) -> Option<&Diagnostic> {
        match &self.mesh.ha.as_ref()?.migration {
            Migration::Failed(cause) => Some(cause),
            Migration::NotStarted | Migration::Prepared => None,
        }
    }

    /// Returns the time of the last reset of this node's cluster; the epoch for never.
    pub fn reset_at(&self) -> Timestamp {
        self.mesh
            .ha
            .as_ref()
            .map_or(Timestamp::EPOCH, |ha| ha.reset_at)
    }

    /// Returns the join method of the last started k3s.
    pub fn join(&self) -> &Join {
        &self.join
    }

    /// Returns whether this node is a master of an HA cluster, or still has the datastore of one.
    pub fn is_ha_master(&self) -> bool {
        self.mesh.role == Role::Server && self.mesh.ha.is_some()
    }

    /// Returns whether this HA master has cluster data, or may receive it at any moment. A member
    /// that `lacks_vote` gets one only from a master that serves, and its copy is useless until then.
    pub fn holds_data(&self, lacks_vote: impl FnOnce() -> bool) -> bool {
        let Some(ha) = &self.mesh.ha else {
            return false;
        };
        // The running k3s may still be this master's former agent.
        let joins =
            self.join != Join::Implicit && (self.pid().is_some() || self.state() == State::Spawn);
        match ha.membership {
            Membership::Standalone | Membership::Bootstrapping => true,
            Membership::Joined => ha.is_served() || !lacks_vote(),
            Membership::None => joins && (ha.is_served() || !lacks_vote()),
        }
    }

    /// Returns whether this master has a SQLite datastore, although there are several.
    pub fn is_standalone(&self) -> bool {
        self.mesh.ha.as_ref().is_some_and(HaState::is_standalone)
    }

    /// Whether this node has joined a cluster of several masters, or has begun to create one.
    pub fn is_member(&self) -> bool {
        let membership = self.mesh.ha.as_ref().map(|ha| ha.membership);
        matches!(
            membership,
            Some(Membership::Bootstrapping | Membership::Joined)
        )
    }

    /// Returns the precondition for converting a single master to HA. It keeps serving meanwhile.
    pub fn ha_conversion_blocker(&self) -> Option<&str> {
        let ha = self.mesh.ha.as_ref()?;
        let is_standalone = ha.membership == Membership::Standalone && self.mesh.allows_k3s();
        if is_standalone { ha.awaited() } else { None }
    }

    /// Returns whether this HA master serves other nodes, according to the probes so far.
    pub fn serves(&self) -> bool {
        let ha = self.mesh.ha.as_ref();
        ha.is_some_and(|ha| ha.membership == Membership::Joined)
            && matches!(
                &self.stage,
                Stage::Running(Running { health, probe, unresponsive_since: None, .. })
                    if *probe != Probe::NotStarted && *health != Health::Degraded
            )
    }

    /// Returns whether the running k3s has sent READY. On an agent, this implies that it has
    /// joined.
    pub fn is_up(&self) -> bool {
        matches!(&self.stage, Stage::Running(running) if running.probe != Probe::NotStarted)
    }

    /// Returns whether probes are suspended because a joining agent's master is not a live peer. A
    /// request sent now would stall in the kernel for a second or more after the session is
    /// established. A node that has been ready is still probed, to check its kubelet.
    pub fn awaits_master(&self) -> bool {
        !self.mesh.allows_k3s() && self.state() == State::Joining
    }

    /// Returns whether the node is ready and has peers that could take its pods.
    pub fn can_drain(&self) -> bool {
        self.state() == State::Ready && self.mesh.has_peers
    }

    /// Returns the PID of the running k3s in the sandbox's namespace.
    pub fn pid(&self) -> Option<i32> {
        match &self.stage {
            Stage::Running(running) => Some(running.pid),
            Stage::Terminating(terminating) => Some(terminating.pid),
            _ => None,
        }
    }

    /// Returns the end of the current backoff.
    pub fn retry_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::Backoff { until } => Some(until),
            _ => None,
        }
    }

    /// Returns the number of restarts after failures.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// Returns the last error: an exit, a failed start or a failed probe.
    pub fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Returns what the running k3s lacks to be ready. The exit of an earlier one is not the cause.
    pub fn stall_reason(&self) -> &str {
        if self.awaits_master() {
            return self.awaited().unwrap_or("the master is not a live peer");
        }
        match self.last_error() {
            Some(probe_error) if self.not_ready.is_some() => probe_error,
            _ => "k3s has not reported READY",
        }
    }

    /// Returns the reason for the last unexpected exit or failed start, until k3s is ready again.
    pub fn last_exit_reason(&self) -> Option<&str> {
        self.last_exit_reason.as_deref()
    }

    /// Returns the failure of the last probe of the running k3s.
    pub fn not_ready(&self) -> Option<&NotReady> {
        self.not_ready.as_ref()
    }

    /// Returns the current or failed upgrade. It must be persisted before the next start.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.upgrade.attempt()
    }

    /// Returns the running or last started k3s.
    pub fn running(&self) -> Option<&BinaryInfo> {
        self.upgrade.running()
    }

    /// Returns the k3s that should run, once one is available.
    pub fn target(&self) -> Option<&BinaryInfo> {
        self.upgrade.target()
    }

    /// Returns whether this node is waiting for the restart lock or holds it.
    pub fn wants_restart_lock(&self) -> bool {
        self.restart_lock != LockState::NotNeeded
    }

    /// Returns whether a restart is waiting for the lock. k3s keeps running meanwhile.
    pub fn awaits_restart_lock(&self) -> bool {
        matches!(self.restart_lock, LockState::Waiting(_))
    }

    /// Returns the name of a new k3s that is not ready yet, or is waiting for the restart lock.
    pub fn trying(&self) -> Option<&str> {
        if self.awaits_restart_lock() {
            return self.upgrade.target().map(|target| target.name.as_str());
        }
        if !self.upgrade.is_trying() {
            return None;
        }
        Some(&self.attempt()?.to.name)
    }

    /// The k3s that the next upgrade rolls back to.
    pub fn last_good(&self) -> Option<&BinaryInfo> {
        self.upgrade.last_good()
    }

    /// The name of a k3s that is not ready and cannot be rolled back, and why.
    pub fn rollback_refused(&self) -> Option<(&str, &str)> {
        let attempt = self.attempt().filter(|attempt| attempt.from.is_none())?;
        match &attempt.stage {
            UpgradeStage::Failed(reason) => Some((&attempt.to.name, reason)),
            _ => None,
        }
    }

    /// Returns the name of the k3s whose upgrade failed, and the reason.
    pub fn failed(&self) -> Option<(&str, &str)> {
        let attempt = self.attempt().filter(|attempt| attempt.from.is_some())?;
        match &attempt.stage {
            UpgradeStage::RollingBack(reason) | UpgradeStage::Failed(reason) => {
                Some((&attempt.to.name, reason))
            }
            UpgradeStage::Trying | UpgradeStage::Probation => None,
        }
    }
}

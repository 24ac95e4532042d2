//! A pure state machine that decides whether k3s runs, and which version. It takes events and the
//! time, and returns actions.
//!
//! ```text
//! OFF → WAITING → PREPARE → MESH_UP → SPAWN → JOINING → READY ⇄ DEGRADED
//!                    ↑         ↑        │        │         └────┬────┘
//!                   LOST       ├─────── BACKOFF ←┴──── exit ────┤
//!                    ↑         └─────────────────── RESTARTING ←┘  requested, or hung
//!                   any: the sandbox is gone
//!
//! any → PAUSING → PAUSED → WAITING
//! any → STOPPING
//! ```
//!
//! It owns no process, socket or clock, and lives as long as the node's supervisor. Its one driver
//! is the node's `Workload`, which passes `now` with every event, executes the actions from
//! [`Lifecycle::poll_action`], mostly through [`Supervisor`](super::Supervisor), and calls
//! [`Lifecycle::handle_timeout`] at [`Lifecycle::poll_timeout`].
//! [`upgrade`](super::upgrade) selects the version, and `mesh` decides when a start is allowed.

mod cluster;
mod event;
mod exit;
mod ha;
mod health;
mod mesh;
mod stage;
mod state;
mod timeouts;
mod view;

use std::collections::VecDeque;
use std::time::Instant;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;

use self::cluster::HaState;
pub use self::cluster::{Cluster, Membership};
pub use self::event::{Action, Event};
use self::health::Health;
use self::mesh::Mesh;
use self::stage::{AfterExit, Probe, Running, Stage};
pub use self::state::State;
pub use self::timeouts::Timeouts;
use super::argument::Join;
use super::readiness_probe::NotReady;
use super::upgrade::{PersistedState, Plan, Upgrade};
use crate::Role;

/// State of the restart lock. A master stops k3s only while the other masters are serving, and an
/// agent upgrades only after the masters.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LockState {
    /// No restart is pending.
    NotNeeded,
    /// A restart with this reason is waiting for the lock.
    Waiting(String),
    /// The lock is held until k3s is ready again.
    Held,
}

/// The k3s lifecycle state machine. See the [module documentation](self).
#[derive(Debug)]
pub struct Lifecycle {
    timeouts: Timeouts,
    /// Failures since the last long healthy period: the exponent of the backoff.
    failures: u32,
    /// Determines the jitter of the backoff.
    seed: u64,
    mesh: Mesh,
    upgrade: Upgrade,
    /// k3s was started in this storage before, so the node's overlay addresses stay.
    has_run: bool,
    /// [`Action::Unpack`] was issued before the first start.
    unpack_requested: bool,
    /// Join method of the last started k3s.
    join: Join,
    /// Serializes restarts across masters.
    restart_lock: LockState,
    /// The reason for a restart that waits until this new master can join.
    deferred_restart: Option<String>,
    stage: Stage,
    /// Time of the last state change.
    since: Instant,
    restarts: u32,
    last_error: Option<String>,
    /// Reason for the last unexpected exit or failed start. Cleared when k3s is ready again.
    last_exit_reason: Option<String>,
    /// Failure of the last probe of the running k3s.
    not_ready: Option<NotReady>,
    actions: VecDeque<Action>,
}

impl Lifecycle {
    /// Creates a state machine that is off until [`Event::Begin`]. The same seed and events give
    /// the same backoff delays.
    pub fn new(
        role: Role,
        persisted: PersistedState,
        timeouts: Timeouts,
        seed: u64,
        now: Instant,
    ) -> Self {
        Lifecycle {
            failures: 0,
            seed,
            mesh: Mesh::new(role),
            has_run: persisted.has_run,
            unpack_requested: false,
            join: Join::Implicit,
            restart_lock: LockState::NotNeeded,
            deferred_restart: None,
            upgrade: Upgrade::new(persisted, timeouts.upgrade),
            timeouts,
            stage: Stage::Off,
            since: now,
            restarts: 0,
            last_error: None,
            last_exit_reason: None,
            not_ready: None,
            actions: VecDeque::new(),
        }
    }

    /// Enables HA mode, with the `membership` found on disk. `join` is the join method of a k3s
    /// that is already running.
    #[must_use]
    pub fn with_ha(mut self, membership: Membership, join: Join) -> Self {
        self.join = join;
        self.mesh.ha = Some(HaState::new(membership));
        self
    }

    /// Sets the time of the last cluster reset, and whether another one is pending.
    #[must_use]
    pub fn with_cluster_reset(mut self, timestamp: Timestamp, reset_pending: bool) -> Self {
        if let Some(ha) = &mut self.mesh.ha {
            ha.reset_at = timestamp;
            ha.reset_pending = reset_pending;
            if reset_pending {
                ha.membership = Membership::Joined;
            }
        }
        self
    }

    /// Handles an event. Events that do not apply to the current state, such as a late probe or an
    /// exit after `Stop`, are ignored.
    pub fn handle(&mut self, now: Instant, event: Event) {
        let before = self.state();
        match event {
            Event::Begin => {
                if matches!(self.stage, Stage::Off | Stage::Paused) {
                    self.stage = Stage::Waiting { since: now };
                }
            }
            Event::Mesh {
                master_live,
                has_peers,
            } => self.mesh.update(master_live, has_peers, now),
            Event::Cluster(cluster) => self.on_cluster_report(now, cluster),
            Event::ServedResetTime { reset_at } => self.on_served_reset_time(now, reset_at),
            Event::ResetRequested => self.on_reset_requested(now),
            Event::ResetCompleted { timestamp } => self.on_reset_completed(timestamp),
            Event::MigrationPrepared(result) => self.on_migration_prepared(result),
            Event::Removed => self.on_removed(now),
            Event::Joined => self.joined(),
            Event::Restart(reason) => self.restart(now, Some(reason)),
            Event::RestartLockAcquired => self.on_restart_lock_acquired(now),
            Event::Left => self.leave(now),
            Event::Acquired(wanted) => {
                let reason = self.upgrade.set_desired(wanted);
                self.restart(now, reason);
            }
            Event::Unavailable { fallback } => {
                let reason = self.upgrade.unavailable(fallback);
                self.restart(now, reason);
            }
            Event::Prepared { settings, changed } => self.prepared(now, settings, changed),
            Event::DiskDone { plan, result } => self.disk_done(now, plan, result),
            Event::RollbackRefused(obstacle) => {
                if matches!(self.stage, Stage::Spawn) {
                    self.upgrade.cancel_rollback(&obstacle);
                    self.stage = Stage::MeshUp;
                }
            }
            Event::DataTooNew => {
                let reason = self.upgrade.data_too_new();
                self.restart_now(now, reason);
            }
            Event::PrepareFailed(reason) => {
                if matches!(self.stage, Stage::Spawn) {
                    self.back_off(now, reason);
                }
            }
            Event::Spawned { pid } => self.spawned(now, pid),
            Event::SpawnFailed(reason) => {
                if matches!(self.stage, Stage::Spawn) {
                    self.on_failure(now, reason.clone(), &reason);
                }
            }
            Event::Notified => self.notified(now),
            Event::Probed { pid, result } => self.probed(now, pid, result),
            Event::Exited(exit_reason) => self.exited(now, &exit_reason),
            Event::UpgradeTimeout { logged_error } => {
                self.on_upgrade_timeout(now, logged_error.as_deref())
            }
            Event::SandboxGone => self.lost(now),
            Event::Pause => self.stop_all(Stage::Pausing),
            Event::Stopped => {
                if matches!(self.stage, Stage::Pausing) {
                    self.stage = Stage::Paused;
                }
            }
            Event::Stop => self.stop_all(Stage::Stopping),
        }
        self.advance(now);
        self.record_transition(now, before);
    }

    /// Returns the time at which to call [`Lifecycle::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting { .. } | Stage::Lost { .. } => self.begins_at(),
            Stage::Backoff { until } => Some(*until),
            Stage::Terminating(terminating) => terminating.kill,
            Stage::Running(running) => {
                let probe = match running.probe {
                    Probe::Due(at) if !self.awaits_master() => Some(at),
                    Probe::Due(_) | Probe::NotStarted | Probe::InFlight => None,
                };
                probe.into_iter().chain(running.stall_at).min()
            }
            _ => None,
        }
    }

    /// Handles the timers that have expired at `now`. An early call has no effect.
    pub fn handle_timeout(&mut self, now: Instant) {
        let before = self.state();
        let awaits_master = self.awaits_master();
        match &mut self.stage {
            Stage::Backoff { until } if *until <= now => self.stage = Stage::MeshUp,
            Stage::Terminating(terminating) if terminating.kill.is_some_and(|at| at <= now) => {
                terminating.kill = None;
                self.actions.push_back(Action::Terminate { kill: true });
            }
            Stage::Running(running) => {
                if matches!(running.probe, Probe::Due(at) if at <= now && !awaits_master) {
                    running.probe = Probe::InFlight;
                    self.actions.push_back(Action::Probe { pid: running.pid });
                }
                if running.stall_at.is_some_and(|at| at <= now) {
                    running.stall_at = None;
                    self.actions.push_back(Action::Stalled);
                }
            }
            _ => {}
        }
        self.advance(now);
        self.record_transition(now, before);
    }

    /// Returns the time at which to send [`Event::UpgradeTimeout`].
    pub fn upgrade_deadline(&self) -> Option<Instant> {
        self.upgrade.poll_timeout()
    }

    /// Returns the oldest pending action.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the time at which to create the sandbox, or `None` while there is no k3s to start or
    /// the mesh has not converged.
    fn begins_at(&self) -> Option<Instant> {
        if !self.upgrade.has_binary() {
            return None;
        }
        match self.stage {
            Stage::Waiting { since } if self.has_run => Some(since),
            Stage::Waiting { since } => self.mesh.first_start(since),
            Stage::Lost { until } => Some(until),
            _ => None,
        }
    }

    /// Performs the transitions that depend only on the mesh, the binary or the time.
    fn advance(&mut self, now: Instant) {
        if self.begins_at().is_some_and(|at| at <= now) {
            self.stage = Stage::Prepare;
            self.actions.push_back(Action::Prepare);
        }
        if matches!(self.stage, Stage::Waiting { .. })
            && !self.has_run
            && !self.unpack_requested
            && let Some(binary) = self.upgrade.target()
        {
            self.unpack_requested = true;
            self.actions.push_back(Action::Unpack(binary.clone()));
        }
        if matches!(self.stage, Stage::MeshUp)
            && self.mesh.allows_k3s()
            && let Some(plan) = self.next()
        {
            self.stage = Stage::Spawn;
            self.discard_migration();
            self.actions.push_back(Action::Disk(plan));
        }
    }

    fn record_transition(&mut self, now: Instant, before: State) {
        let state = self.state();
        if state == before {
            return;
        }
        self.since = now;
        match state {
            State::Ready => {
                self.upgrade.ready(now);
                if self.restart_lock == LockState::Held {
                    self.restart_lock = LockState::NotNeeded;
                }
            }
            _ => self.upgrade.unready(),
        }
    }

    fn prepared(&mut self, now: Instant, settings: String, changed: bool) {
        let reason = self.upgrade.prepared(settings, changed, now);
        if matches!(self.stage, Stage::Prepare) {
            self.stage = Stage::MeshUp;
        }
        self.restart(now, reason);
    }

    fn disk_done(&mut self, now: Instant, plan: Plan, result: Result<(), Diagnostic>) {
        if !matches!(self.stage, Stage::Spawn) {
            return;
        }
        match (result, plan) {
            // The plan has changed in the meantime.
            (_, plan) if self.next().as_ref() != Some(&plan) => {}
            (Ok(()), Plan::Rollback(from)) => self.upgrade.rolled_back(from),
            (Ok(()), plan) => {
                let binary = self.upgrade.start(plan, now);
                self.choose_join();
                return self.actions.push_back(Action::Spawn(binary));
            }
            // Do not upgrade if a rollback would be impossible. The previous version keeps running.
            (Err(error), Plan::Upgrade(attempt)) => self.upgrade.refuse(attempt, error.message()),
            (Err(error), _) => return self.back_off(now, error.message()),
        }
        self.stage = Stage::MeshUp;
    }

    fn spawned(&mut self, now: Instant, pid: i32) {
        if matches!(
            self.stage,
            Stage::Prepare | Stage::MeshUp | Stage::Spawn | Stage::Backoff { .. }
        ) {
            self.actions.clear();
            self.not_ready = None;
            self.has_run = true;
            let health = Health::Joining;
            let stall_at = Some(now + self.timeouts.stall);
            self.stage = Stage::Running(Running {
                pid,
                health,
                probe: Probe::NotStarted,
                stall_at,
                unresponsive_since: None,
                join_target_stale_since: None,
            });
            let ha = self.mesh.ha.as_ref();
            // An adopted k3s may predate the reset request, which a previous supervisor received.
            let predates_reset =
                ha.is_some_and(|ha| ha.reset_pending) && !matches!(self.join, Join::Reset { .. });
            let reset_reason = predates_reset.then(|| "it performs a cluster reset".into());
            self.restart(now, self.upgrade.version_mismatch().or(reset_reason));
        }
    }

    fn notified(&mut self, now: Instant) {
        if let Stage::Running(running) = &mut self.stage
            && running.probe == Probe::NotStarted
        {
            running.probe = Probe::Due(now);
            let ha = self.mesh.ha.as_ref();
            let has_no_data = ha.is_some_and(|ha| ha.membership == Membership::None);
            // A master without data and without a join target is still running its former agent.
            if self.mesh.role == Role::Agent || !has_no_data || self.join != Join::Implicit {
                self.joined();
            }
        }
    }

    fn probed(&mut self, now: Instant, pid: i32, result: Result<(), NotReady>) {
        let Stage::Running(running) = &mut self.stage else {
            return;
        };
        if running.pid != pid || running.probe != Probe::InFlight {
            return;
        }
        running.unresponsive_since = match &result {
            Err(not_ready) if not_ready.liveness_failed => running.unresponsive_since.or(Some(now)),
            _ => None,
        };
        let success = result.is_ok();
        let is_unregistered = result
            .as_ref()
            .is_err_and(|failure| failure.is_unregistered);
        self.not_ready = result.err();
        self.last_error = self
            .not_ready
            .as_ref()
            .map(|not_ready| not_ready.message.to_string());
        if success {
            running.stall_at = None;
            self.last_exit_reason = None;
        }
        let (health, long_ready) = running.health.after_probe(success, &self.timeouts, now);
        running.health = health;
        let interval = match health {
            Health::Ready { failures: 0, .. } => self.timeouts.probe_ready,
            _ => self.timeouts.probe_joining,
        };
        running.probe = Probe::Due(now + interval);
        let hung = running
            .unresponsive_since
            .filter(|since| now.saturating_duration_since(*since) >= self.timeouts.hang);
        if long_ready {
            self.failures = 0;
        }
        if hung.is_some() {
            let reason = self.last_error.clone().unwrap_or_default();
            self.terminate(now, AfterExit::Backoff(format!("k3s hung: {reason}")));
        } else if is_unregistered && health == Health::Degraded {
            // The kubelet registers only once per process.
            let reason = "the node was deleted from the cluster, and joins it again";
            self.restart(now, Some(reason.into()));
        }
    }

    fn on_upgrade_timeout(&mut self, now: Instant, logged_error: Option<&str>) {
        let reason = self.last_error.as_deref().or(logged_error);
        let rollback_reason = self
            .upgrade
            .handle_timeout(now, self.mesh.allows_k3s(), reason);
        self.restart(now, rollback_reason);
    }

    fn lost(&mut self, now: Instant) {
        if matches!(
            self.stage,
            Stage::Pausing | Stage::Paused | Stage::Stopping | Stage::Off
        ) {
            return;
        }
        self.clear_sandbox_state();
        let until = now + self.timeouts.recreate_delay;
        self.stage = Stage::Lost { until };
    }

    /// Enters a stage in which everything is stopped, permanently or until [`Event::Begin`].
    fn stop_all(&mut self, stage: Stage) {
        self.clear_sandbox_state();
        self.stage = stage;
    }

    /// Clears all state about the sandbox and the k3s in it.
    fn clear_sandbox_state(&mut self) {
        self.upgrade.lost();
        self.failures = 0;
        self.unpack_requested = false;
        self.actions.clear();
        self.last_error = None;
        self.last_exit_reason = None;
        self.not_ready = None;
        self.restart_lock = LockState::NotNeeded;
    }
}

#[cfg(test)]
mod tests;

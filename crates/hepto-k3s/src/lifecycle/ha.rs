//! Lifecycle transitions in a cluster with several masters (HA).

use std::time::Instant;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::cluster::{Cluster, HaState, Membership, Migration};
use super::stage::{AfterExit, Probe, Stage};
use super::timeouts::JOIN_TARGET_TIMEOUT;
use super::{Join, Lifecycle, LockState, Role};
use crate::upgrade::Plan;

/// After this many consecutive failures, a master upgrades without the restart lock. It requests
/// the lock only while k3s runs, so a k3s that exits at once would never be replaced.
const MAX_FAILURES_BEFORE_UPGRADE: u32 = 3;

impl Lifecycle {
    /// Handles a report of the cluster state. A k3s whose join target has stopped serving would
    /// retry it forever, so it is restarted with another target.
    pub(super) fn on_cluster_report(&mut self, now: Instant, cluster: Cluster) {
        let Some(ha) = &mut self.mesh.ha else {
            return;
        };
        ha.update(cluster, now);
        if ha.is_standalone() {
            return self.advance_migration(now);
        }
        if ha.allows_k3s(self.mesh.role, self.mesh.master_live)
            && let Some(reason) = self.deferred_restart.take()
        {
            return self.restart(now, Some(reason));
        }
        let Stage::Running(running) = &mut self.stage else {
            return;
        };
        let is_joining = ha.membership != Membership::Joined && running.probe == Probe::NotStarted;
        let master = match (&self.join, ha.join()) {
            (Join::Via(current), Join::Via(master)) if is_joining && *current != master => master,
            _ => {
                running.join_target_stale_since = None;
                return;
            }
        };
        // etcd may already have added a joining master as a member, and the target may only be
        // restarting, so let the join finish. An agent has no such state and switches at once.
        let stale_since = *running.join_target_stale_since.get_or_insert(now);
        let timed_out = now.saturating_duration_since(stale_since) >= JOIN_TARGET_TIMEOUT;
        if timed_out || self.mesh.role == Role::Agent {
            self.restart(now, Some(format!("it must join through {master}")));
        }
    }

    /// Stops the k3s of a single master if it can migrate, or has been replaced by an etcd.
    fn advance_migration(&mut self, now: Instant) {
        let is_outdated = self.mesh.ha.as_ref().is_some_and(HaState::is_outdated);
        if self.is_migrating() {
            if now.saturating_duration_since(self.since) >= self.timeouts.hang {
                let reason = "k3s has not restored the snapshot in time".into();
                self.terminate(now, AfterExit::Backoff(reason));
            }
        } else if self.pid().is_some() && (self.wants_migration() || is_outdated) {
            self.restart(now, Some("it is becoming one of several masters".into()));
        }
    }

    /// Returns whether the disk work for the next start is to convert SQLite. An upgrade comes
    /// first, because its rollback needs SQLite.
    pub fn wants_migration(&self) -> bool {
        self.mesh.ha.as_ref().is_some_and(HaState::can_migrate)
            && !self.upgrade.is_trying()
            && matches!(self.next(), Some(Plan::Start(_)))
    }

    /// Returns whether the last started k3s restores the converted datastore.
    fn is_migrating(&self) -> bool {
        let ha = self.mesh.ha.as_ref();
        ha.is_some_and(HaState::is_standalone) && matches!(self.join, Join::Reset { .. })
    }

    pub(super) fn on_migration_prepared(&mut self, result: Result<(), Diagnostic>) {
        if let Some(ha) = &mut self.mesh.ha {
            ha.migration = result.map_or_else(Migration::Failed, |()| Migration::Prepared);
        }
    }

    /// Forgets a converted datastore, which the next disk work discards.
    pub(super) fn discard_migration(&mut self) {
        if let Some(ha) = &mut self.mesh.ha
            && ha.migration == Migration::Prepared
        {
            ha.migration = Migration::NotStarted;
        }
    }

    /// Returns to SQLite if the k3s that has failed was migrating.
    pub(super) fn fail_migration(&mut self, error: &str) {
        if self.is_migrating() {
            self.join = Join::Implicit;
            self.on_migration_prepared(Err(diagnostic!(E_MASTERS_MIGRATION::failed, error)));
        }
    }

    /// Returns whether a new master cannot join yet. It keeps its agent meanwhile, or Kubernetes
    /// would evict its pods.
    pub(super) fn keeps_agent(&self) -> bool {
        let ha = self.mesh.ha.as_ref();
        self.mesh.role == Role::Server
            && self.join == Join::Implicit
            && ha.is_some_and(|ha| ha.membership == Membership::None)
            && !self.mesh.allows_k3s()
    }

    /// Restarts a removed member without the lock, if it can join again.
    pub(super) fn on_removed(&mut self, now: Instant) {
        if self.mesh.ha.as_ref().is_some_and(HaState::is_served) {
            let reason = "etcd has removed this master, which joins it again";
            self.restart_now(now, Some(reason.into()));
        }
    }

    /// Handles the reset time of the cluster that another master serves. Members from before a
    /// reset must rejoin: a master's datastore is obsolete, and an agent's kubelet may have seen
    /// state that the new cluster lacks.
    pub(super) fn on_served_reset_time(&mut self, now: Instant, reset_at: Timestamp) {
        if let Some(ha) = &mut self.mesh.ha {
            ha.served_reset_at = reset_at;
            if ha.is_superseded() {
                let reason = "another master has reset the cluster, and this node rejoins it";
                self.restart(now, Some(reason.into()));
            }
        }
    }

    /// Returns whether a serving master has reset the cluster since this node joined it.
    pub(crate) fn has_missed_reset(&self) -> bool {
        let ha = self.mesh.ha.as_ref();
        ha.is_some_and(|ha| ha.served_reset_at > ha.reset_at)
    }

    pub(super) fn on_reset_requested(&mut self, now: Instant) {
        if let Some(ha) = &mut self.mesh.ha {
            ha.reset_pending = true;
            self.restart(now, Some("it performs a cluster reset".into()));
        }
    }

    /// Handles the exit after a cluster reset. It is expected, so k3s restarts without a backoff.
    pub(super) fn on_reset_completed(&mut self, timestamp: Timestamp) {
        if let Some(ha) = &mut self.mesh.ha {
            ha.reset_pending = false;
            ha.membership = Membership::Joined;
            ha.migration = Migration::NotStarted;
            ha.reset_at = timestamp;
        }
        if matches!(self.stage, Stage::Running(_) | Stage::Terminating(_)) {
            self.actions.clear();
            self.last_error = None;
            self.last_exit_reason = None;
            self.not_ready = None;
            self.stage = Stage::MeshUp;
        }
    }

    pub(super) fn joined(&mut self) {
        if let Some(ha) = &mut self.mesh.ha
            && ha.membership != Membership::Standalone
        {
            ha.membership = Membership::Joined;
        }
    }

    /// Selects the join method for the next start.
    pub(super) fn choose_join(&mut self) {
        self.deferred_restart = None;
        let Some(ha) = &mut self.mesh.ha else {
            return;
        };
        ha.catch_up(self.mesh.role);
        self.join = ha.join();
        if self.join == Join::Bootstrap {
            ha.membership = Membership::Bootstrapping;
        }
    }

    /// Returns the plan for the next start. A node keeps its current k3s until it may upgrade.
    pub(super) fn next(&self) -> Option<Plan> {
        let plan = self.upgrade.next()?;
        let must_wait = self.needs_restart_lock() && self.failures < MAX_FAILURES_BEFORE_UPGRADE;
        Some(match (plan, self.upgrade.running()) {
            (Plan::Upgrade(_), Some(last_started)) if must_wait => {
                Plan::Start(last_started.clone())
            }
            (plan, _) => plan,
        })
    }

    /// Returns whether a restart must wait for the lock: on a master to keep the quorum, on an
    /// agent until the masters are upgraded.
    pub(super) fn needs_restart_lock(&self) -> bool {
        if self.mesh.role == Role::Agent {
            let is_upgrading = matches!(self.upgrade.next(), Some(Plan::Upgrade(_)));
            return is_upgrading && self.restart_lock != LockState::Held;
        }
        let ha = self.mesh.ha.as_ref();
        // During or after a cluster reset, the previous members no longer count.
        let is_quorum_member = ha.is_some_and(|ha| {
            ha.membership == Membership::Joined && !ha.reset_pending && !ha.is_superseded()
        });
        is_quorum_member && self.mesh.role == Role::Server && self.restart_lock != LockState::Held
    }

    pub(super) fn on_restart_lock_acquired(&mut self, now: Instant) {
        if let LockState::Waiting(reason) =
            std::mem::replace(&mut self.restart_lock, LockState::Held)
        {
            self.restart(now, Some(reason));
        }
    }

    /// Switches to the agent role. The node has left etcd, so it needs no restart lock.
    pub(super) fn leave(&mut self, now: Instant) {
        self.mesh.role = Role::Agent;
        self.restart_lock = LockState::NotNeeded;
        self.restart(now, Some("it is no longer a master".into()));
    }
}

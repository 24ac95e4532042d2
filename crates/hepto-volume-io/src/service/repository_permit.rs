//! Shares a repository between sessions and maintenance, and limits the store's workers.
//!
//! A repository has one writer at a time, and readers beside it. Maintenance excludes both. It
//! yields to readers and to operations, but regular backups wait for it: otherwise a short
//! interval would starve it.

use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::diagnostic;
use hepto_restic::{MaintenanceReport, Password};
use hepto_rpc::Cancel;
use hepto_volume::clock::boot_time;
use hepto_volume::core::node::Access;
use hepto_volume::model::{SnapshotKind, VolumeId};
use hepto_volume::system::now;
use serde::de::DeserializeOwned;

use super::error::{Error, Result};
use super::shared::Shared;
use super::state::{DeferredMaintenance, Session, State, Subject};
use super::worker_runner::{Runner, poll_until, wait_until};
use super::{exports, repositories};
use crate::worker::Priority;
use crate::worker::store::Operation;

/// How long a session waits for the repository. Its client then retries.
const BUSY_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_VERIFYING: usize = 3;
/// The minimum interval after maintenance has failed, or has run because the store is full.
const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(3600);

/// The right to use a repository. Dropping it ends the session.
pub struct Permit<'a> {
    pub shared: &'a Shared,
    pub volume: VolumeId,
    cancel: &'a Cancel,
}

impl<'a> Permit<'a> {
    /// Authorizes a session, and waits until the repository is available. Calls `tick` meanwhile.
    pub fn acquire(
        shared: &'a Shared,
        peer: &NodeName,
        cancel: &'a Cancel,
        volume: VolumeId,
        access: Access,
        tick: &mut dyn FnMut(),
    ) -> Result<Permit<'a>> {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        poll_until(cancel, || {
            tick();
            let mut state = shared.state();
            state.authorize(&shared.settings, peer, volume, access)?;
            if matches!(access, Access::Append(SnapshotKind::Regular, _))
                && Instant::now() < deadline
                && state.node.awaits_own_upload(volume, now())
            {
                return Ok(None);
            }
            let mut is_free = !state.node.has_former_keys(volume);
            for other in state.sessions.iter().filter(|other| other.volume == volume) {
                let preempts = match (access, other.access) {
                    (_, Some(Access::Read)) | (Access::Read, Some(_)) => continue,
                    (_, None) => access == Access::Read,
                    // A node has one session at a time, so its earlier connection is dead.
                    (_, Some(_)) => other.peer == *peer,
                };
                if preempts {
                    other.cancel.cancel();
                }
                is_free = false;
            }
            if !is_free {
                if Instant::now() > deadline {
                    return Err(Error::RepositoryBusy);
                }
                return Ok(None);
            }
            state.sessions.push(Session {
                volume,
                peer: peer.clone(),
                access: Some(access),
                cancel: cancel.clone(),
            });
            Ok(Some(Permit {
                shared,
                volume,
                cancel,
            }))
        })
    }

    /// Waits until nothing uses the repository. The permit then yields like maintenance.
    pub fn exclusive(
        shared: &'a Shared,
        volume: VolumeId,
        cancel: &'a Cancel,
        tick: &mut dyn FnMut(),
    ) -> Result<Permit<'a>> {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        poll_until(cancel, || {
            tick();
            if Instant::now() > deadline {
                return Err(Error::RepositoryBusy);
            }
            let mut state = shared.state();
            if state.sessions.iter().any(|other| other.volume == volume)
                || state.has_operation(volume)
            {
                return Ok(None);
            }
            Ok(Some(Permit::local(shared, &mut state, volume, cancel)))
        })
    }

    /// Registers this node's own use of a free repository. Unlock `state` before dropping the permit.
    fn local(
        shared: &'a Shared,
        state: &mut State,
        volume: VolumeId,
        cancel: &'a Cancel,
    ) -> Permit<'a> {
        state.sessions.push(Session {
            volume,
            peer: shared.settings.name.clone(),
            access: None,
            cancel: cancel.clone(),
        });
        Permit {
            shared,
            volume,
            cancel,
        }
    }

    fn runner(&self) -> Runner<'a> {
        let is_urgent = self.shared.state().has_operation(self.volume);
        Runner {
            shared: self.shared,
            cancel: self.cancel,
            priority: if is_urgent {
                Priority::Normal
            } else {
                Priority::Background
            },
        }
    }

    /// Runs a commit or a checkpoint as soon as a worker is available.
    pub fn verify<T: DeserializeOwned>(
        &self,
        operation: Operation,
        tick: &mut dyn FnMut(),
    ) -> Result<T> {
        wait_until(self.cancel, || {
            tick();
            let mut state = self.shared.state();
            if state.verifying >= MAX_VERIFYING {
                return Ok(false);
            }
            state.verifying += 1;
            Ok(true)
        })?;
        let result = self.runner().store(operation, tick);
        self.shared.state().verifying -= 1;
        result
    }

    /// Removes lost data from the index of a damaged repository. Otherwise the primary would not
    /// upload that data again, and its next backup would be incomplete too.
    pub fn repair(&self, password: &Password, tick: &mut dyn FnMut()) {
        let shared = self.shared;
        let volume = self.volume;
        let info = shared.settings.store.open().info(&volume.to_string());
        let state = shared.state();
        let backoff = state.maintenance_backoff.get(&volume);
        let assignment = state.node.assignment(volume);
        let is_due = info.is_ok_and(|info| info.health.suspect)
            && backoff.is_none_or(|until| boot_time() >= *until)
            && assignment.is_some_and(|assignment| assignment.restore.is_none());
        drop(state);
        let operation = Operation::Maintain(volume, password.clone());
        if is_due && let Err(error) = self.verify::<MaintenanceReport>(operation, tick) {
            // The repository is still reported as damaged.
            tracing::info!(%volume, %error, "cannot repair a backup repository");
        }
    }

    /// Runs maintenance if it is due, if it has failed, or if the store is full. A backup node has
    /// the password only after a session. If another session is in the way, maintenance is deferred:
    /// an application's volumes arrive together, so the next backup would meet the same conflict.
    pub fn maintain(&self, password: &Password, is_full: bool) {
        let shared = self.shared;
        let volume = self.volume;
        let Ok(info) = shared.settings.store.open().info(&volume.to_string()) else {
            return;
        };
        let mut state = shared.state();
        state.deferred_maintenance.remove(&volume);
        // A backup has fitted again, so the cause of the failure is gone.
        if !is_full && state.awaiting_space.remove(&volume) {
            state.maintenance_backoff.remove(&volume);
        }
        let has_failed = state.problems.contains_key(&Subject::Maintenance(volume));
        drop(state);
        if !(is_full || has_failed || info.health.maintenance_due(Timestamp::now()))
            || !self.start_or_defer_maintenance(password, is_full)
        {
            return;
        }
        let operation = Operation::Maintain(volume, password.clone());
        let result = self
            .runner()
            .store::<MaintenanceReport>(operation, &mut || ())
            .and_then(|report| exports::prune(shared, volume, None).map(|()| report));
        let name = info.metadata.name;
        if let Ok(report) = &result {
            tracing::info!(volume = name, ?report, "maintained a backup repository");
        }
        if !self.cancel.is_cancelled() {
            shared.update(|state| {
                if is_full || result.is_err() {
                    let until = boot_time() + MAINTENANCE_BACKOFF;
                    state.maintenance_backoff.insert(volume, until);
                }
                if is_full && result.is_err() {
                    state.awaiting_space.insert(volume);
                }
                let problem = result
                    .err()
                    .map(|error| diagnostic!(W_BACKUP_STORE::maintenance, volume = name, error));
                state.set_problem(Subject::Maintenance(volume), problem);
            });
        }
        repositories::refresh(shared, volume);
    }

    /// Runs the deferred maintenance of one repository, if any can start.
    pub fn maintain_deferred(shared: &'a Shared, cancel: &'a Cancel) {
        let mut state = shared.state();
        if let Some(volume) = state.next_deferred_maintenance()
            && let Some(deferred) = state.deferred_maintenance.remove(&volume)
        {
            let permit = Permit::local(shared, &mut state, volume, cancel);
            drop(state);
            permit.maintain(&deferred.password, deferred.is_full);
        }
    }

    /// Scrubs a repository if its maintenance is overdue. That takes the place of maintenance, and
    /// yields like it. If the node is busy, the next call tries again.
    pub fn scrub(shared: &'a Shared, volume: VolumeId, cancel: &'a Cancel) {
        if repositories::require_writable(shared, false).is_err() {
            return;
        }
        let Ok(info) = shared.settings.store.open().info(&volume.to_string()) else {
            return;
        };
        if !info.health.scrub_due(Timestamp::now()) {
            return;
        }
        let mut state = shared.state();
        if state.is_maintenance_blocked(volume) || state.has_operation(volume) {
            return;
        }
        let permit = Permit::local(shared, &mut state, volume, cancel);
        drop(state);
        let result = permit
            .runner()
            .store::<()>(Operation::Scrub(volume), &mut || ());
        if !cancel.is_cancelled() {
            let name = info.metadata.name;
            let problem =
                |error: Error| diagnostic!(W_BACKUP_STORE::maintenance, volume = name, error);
            let problem = result.err().map(problem);
            shared.update(|state| state.set_problem(Subject::Maintenance(volume), problem));
        }
        repositories::refresh(shared, volume);
    }

    /// Returns whether this session may now run maintenance.
    fn start_or_defer_maintenance(&self, password: &Password, is_full: bool) -> bool {
        let mut state = self.shared.state();
        let backoff = state.maintenance_backoff.get(&self.volume);
        if backoff.is_some_and(|until| boot_time() < *until)
            || state.has_operation(self.volume)
            || self.cancel.is_cancelled()
        {
            return false;
        }
        let is_own = |session: &Session| session.cancel.is_same(self.cancel);
        let mut others = state.sessions.iter().filter(|other| !is_own(other));
        if others.any(|other| other.blocks_maintenance(self.volume)) {
            let password = password.clone();
            let deferred = DeferredMaintenance { password, is_full };
            state.deferred_maintenance.insert(self.volume, deferred);
            return false;
        }
        let own = state.sessions.iter_mut().filter(|session| is_own(session));
        own.for_each(|session| session.access = None);
        true
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state
            .sessions
            .retain(|session| !session.cancel.is_same(self.cancel));
        if state.next_deferred_maintenance().is_some() {
            self.shared.wakeup.wake();
        }
    }
}

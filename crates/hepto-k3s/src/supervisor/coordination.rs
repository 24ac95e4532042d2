//! Coordination with the other masters: restarts, and the end of a membership in etcd.

use std::time::Duration;

use hepto_kube::ha::LockStatus;
use hepto_kube::{Kube, Task};

use super::{Supervisor, target};
use crate::acquire::PROGRAM;
use crate::lifecycle::{Event, Lifecycle, State};
use crate::{Role, config_files, etcd_members, ha, version};

/// By then, a k3s that is joining again has moved the data of its removed member aside.
const REMOVED_TIMEOUT: Duration = Duration::from_secs(60);
/// Follows "waits until" after a panic of the task that acquires the restart lock.
const LOCK_TASK_FAILED: &str = "the node is restarted: its Kubernetes client has failed";

/// The running coordination tasks.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    restart_lock: Option<Task<LockStatus>>,
}

impl Coordinator {
    /// Waits for a task's update, or forever if none is running. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Event> {
        let Some(task) = &mut self.restart_lock else {
            return std::future::pending().await;
        };
        match task.recv().await {
            Some(LockStatus::Waiting(message)) => {
                tracing::info!("k3s needs a restart, which waits until {message}");
                None
            }
            Some(LockStatus::Acquired) => Some(Event::RestartLockAcquired),
            // The task has exited. It is kept, because its replacement could fail in a loop.
            None => {
                if task.last != Some(LockStatus::Acquired) {
                    tracing::info!("k3s needs a restart, which waits until {LOCK_TASK_FAILED}");
                    task.last = Some(LockStatus::Waiting(LOCK_TASK_FAILED.into()));
                }
                None
            }
        }
    }

    /// Describes what a pending restart is waiting for.
    pub fn awaited(&self, lifecycle: &Lifecycle) -> Option<String> {
        if !lifecycle.awaits_restart_lock() {
            return None;
        }
        let restart_lock = self.restart_lock.as_ref()?;
        Some(match &restart_lock.last {
            Some(LockStatus::Waiting(message)) => {
                format!("its turn to be restarted, until {message}")
            }
            Some(LockStatus::Acquired) | None => "its turn to be restarted".into(),
        })
    }
}

impl Supervisor {
    /// Whether etcd has removed this master, which is still listed, while its k3s was running.
    pub(super) fn is_stuck_after_removal(&self, lifecycle: &Lifecycle) -> bool {
        self.settings.arguments.role == Role::Server
            && matches!(lifecycle.state(), State::Joining | State::Degraded)
            && lifecycle.since().elapsed() >= REMOVED_TIMEOUT
            && ha::is_removed(&self.settings.directory)
    }

    /// Whether k3s keeps its previous server settings, because not all masters are known to have
    /// the new ones.
    pub fn holds_server_settings(&self) -> bool {
        self.settings.held.is_some()
    }

    /// All masters have this one's server settings. Returns the event that restarts k3s with them,
    /// if it was keeping the previous ones.
    pub fn release_server_settings(&mut self) -> Option<Event> {
        self.settings.held.take()?;
        Some(Event::Prepared {
            settings: config_files::settings_digest(&self.settings),
            changed: true,
        })
    }

    /// Returns whether an agent's upgrade is waiting for the masters' upgrade, which may take days.
    pub fn waits_for_masters(&self, lifecycle: &Lifecycle) -> bool {
        let restart_lock = self.coordinator.restart_lock.as_ref();
        let last = restart_lock.and_then(|restart_lock| restart_lock.last.as_ref());
        let waits = matches!(last, Some(LockStatus::Waiting(_)));
        self.role == Role::Agent && lifecycle.awaits_restart_lock() && waits
    }

    /// Starts the task that waits for permission to restart.
    fn spawn_lock_task(&self, lifecycle: &Lifecycle) -> Task<LockStatus> {
        match (self.role, lifecycle.target()) {
            (Role::Agent, Some(new)) => {
                let program = self.settings.store.path(&new.sha256, PROGRAM);
                let name = new.name.clone();
                let detect = move || version::detect(&program, &name).minor();
                let detected = tokio::task::spawn_blocking(detect);
                // An unknown version counts as the oldest, so any master will do.
                let minor = async { detected.await.ok().flatten().unwrap_or(0) };
                self.kube.wait_for_masters(minor)
            }
            _ => {
                let _current = self.runtime.enter();
                let etcd = etcd_members::client(&self.settings.directory);
                self.kube.lock_restart(etcd)
            }
        }
    }

    /// Starts or stops the lock task to match the lifecycle.
    pub(super) fn sync_coordinator(&mut self, lifecycle: &Lifecycle) {
        // Only masters hold the lock during the restart.
        let wants = lifecycle.awaits_restart_lock()
            || self.role == Role::Server && lifecycle.wants_restart_lock();
        match (wants, &self.coordinator.restart_lock) {
            (true, None) => self.coordinator.restart_lock = Some(self.spawn_lock_task(lifecycle)),
            (false, Some(_)) => self.coordinator.restart_lock = None,
            _ => {}
        }
        if self.role != self.settings.arguments.role
            && lifecycle.has_missed_reset()
            && let Err(error) = ha::record_removed(&self.settings.directory)
        {
            error.diagnostic().log();
        }
    }

    /// Replaces the Kubernetes client with one that has an agent's endpoint and credentials.
    pub fn become_agent(&mut self) {
        let target = target(&self.settings, Role::Agent);
        self.kube = Kube::start(target, self.view.clone(), &self.runtime);
        self.role = Role::Agent;
        self.coordinator = Coordinator::default();
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use hepto_kube::{MeshView, Target};
    use tokio::sync::watch;
    use tokio::time::timeout;

    use super::*;
    use crate::api_target;

    #[tokio::test]
    async fn failed_task_does_not_grant_the_lock() {
        // Never contacted: k3s is stopped, and the task waits for its version.
        let target = Target {
            role: hepto_kube::Role::Agent,
            node: "pluto".into(),
            directory: PathBuf::new(),
            local_api: ([127, 0, 0, 1], 0).into(),
            credentials: api_target::etcd_credentials(&PathBuf::new()),
        };
        let view = watch::channel(MeshView::default()).1;
        let kube = Kube::start(target, view, &tokio::runtime::Handle::current());
        let mut coordinator = Coordinator {
            restart_lock: Some(kube.wait_for_masters(std::future::pending())),
        };
        drop(kube);
        assert!(coordinator.recv().await.is_none());
        let next = timeout(Duration::from_millis(10), coordinator.recv()).await;
        assert!(next.is_err(), "the exit is reported only once");
    }
}

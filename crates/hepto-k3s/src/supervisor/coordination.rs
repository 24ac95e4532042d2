//! Coordination with the other masters: restarts, learner promotion and leaving etcd.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::ha::{LockStatus, Progress};
use hepto_kube::{Kube, Task};

use super::{Supervisor, target};
use crate::acquire::PROGRAM;
use crate::lifecycle::{Event, Lifecycle, State};
use crate::{Role, api_target, config_files, ha, version};

/// Leaving etcd finishes within this time unless it is blocked.
const LEAVE_WARNING_DELAY: Duration = Duration::from_secs(30);
/// Follows "waits until" after a panic of the task that acquires the restart lock.
const LOCK_TASK_FAILED: &str = "the node is restarted: its Kubernetes client has failed";

/// The running coordination tasks.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    restart_lock: Option<Task<LockStatus>>,
    leaving: Option<Task<Progress>>,
    /// The joining masters, and the task that promotes them.
    joining: Option<(BTreeSet<NodeName>, Task<()>)>,
}

impl Coordinator {
    /// Waits for a task's update, or forever if none is running. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Event> {
        let restart_lock = &mut self.restart_lock;
        let leaving = &mut self.leaving;
        tokio::select! {
            status = next_update(restart_lock) => match status {
                Some(LockStatus::Waiting(message)) => {
                    tracing::info!("k3s needs a restart, which waits until {message}");
                    None
                }
                Some(LockStatus::Acquired) => Some(Event::RestartLockAcquired),
                // The task has exited. It is kept, because its replacement could fail in a loop.
                None => {
                    let task = restart_lock.as_mut()?;
                    if task.last != Some(LockStatus::Acquired) {
                        tracing::info!("k3s needs a restart, which waits until {LOCK_TASK_FAILED}");
                        task.last = Some(LockStatus::Waiting(LOCK_TASK_FAILED.into()));
                    }
                    None
                }
            },
            progress = next_update(leaving) => match progress {
                Some(Progress::Waiting(message)) => {
                    tracing::info!("this node is giving up its master role, and waits for {message}");
                    None
                }
                Some(Progress::Left) | None => None,
            },
        }
    }

    /// Returns whether this master has left etcd.
    fn has_left(&self) -> bool {
        let leaving = self.leaving.as_ref();
        leaving.is_some_and(|leaving| leaving.last == Some(Progress::Left))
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
    /// Starts the task that removes this master from etcd.
    pub(super) fn start_leaving(&mut self) {
        let datastore = ha::local_datastore(&self.settings.directory);
        self.coordinator.leaving = Some(self.kube.leave_etcd(datastore));
    }

    /// Promotes etcd learners as soon as possible. `joining` are the masters that have data but are
    /// not serving. Call it periodically.
    pub fn promote_learners(&mut self, joining: BTreeSet<NodeName>) {
        if self.role != Role::Server || self.reported_state != State::Ready || joining.is_empty() {
            self.coordinator.joining = None;
            return;
        }
        let before = self.coordinator.joining.as_ref().map(|(names, _)| names);
        if before != Some(&joining) {
            let credentials = api_target::etcd_credentials(&self.settings.directory);
            let gateway = api_target::ETCD_GATEWAY;
            let task = self
                .kube
                .promote_learners(joining.clone(), gateway, credentials);
            self.coordinator.joining = Some((joining, task));
        }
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
            _ => self.kube.lock_restart(),
        }
    }

    /// Starts or stops the lock task to match the lifecycle, and reports when this master has
    /// left.
    pub(super) fn sync_coordinator(&mut self, lifecycle: &Lifecycle) -> Option<Event> {
        // Only masters hold the lock during the restart.
        let wants = lifecycle.awaits_restart_lock()
            || self.role == Role::Server && lifecycle.wants_restart_lock();
        match (wants, &self.coordinator.restart_lock) {
            (true, None) => self.coordinator.restart_lock = Some(self.spawn_lock_task(lifecycle)),
            (false, Some(_)) => self.coordinator.restart_lock = None,
            _ => {}
        }
        if self.coordinator.leaving.is_some()
            && lifecycle.has_missed_reset()
            && let Err(error) = ha::record_removed(&self.settings.directory)
        {
            error.diagnostic().log();
        }
        // In `Spawn`, k3s has already been configured as a server.
        if self.coordinator.has_left() && lifecycle.state() != State::Spawn {
            self.become_agent();
            return Some(Event::Left);
        }
        None
    }

    /// Replaces the Kubernetes client with one that has an agent's endpoint and credentials.
    fn become_agent(&mut self) {
        let target = target(&self.settings, Role::Agent);
        self.kube = Kube::start(target, self.view.clone(), &self.runtime);
        self.role = Role::Agent;
        self.coordinator = Coordinator::default();
        tracing::info!("the other masters no longer depend on this node: it becomes an agent");
    }

    /// Warns that this node is still a master although its config makes it an agent.
    pub(super) fn leaving_diagnostic(&self, since: Duration) -> Option<Diagnostic> {
        let leaving = self.coordinator.leaving.as_ref()?;
        let Some(Progress::Waiting(precondition)) = &leaving.last else {
            return None;
        };
        (since >= LEAVE_WARNING_DELAY).then(|| diagnostic!(W_K3S_LEAVES, precondition))
    }
}

/// Waits for the task's next update, or forever if there is no task. Cancel-safe.
async fn next_update<T: Clone + PartialEq>(task: &mut Option<Task<T>>) -> Option<T> {
    match task {
        Some(task) => task.recv().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use hepto_kube::{MeshView, Target};
    use tokio::sync::watch;
    use tokio::time::timeout;

    use super::*;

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
            ..Coordinator::default()
        };
        drop(kube);
        assert!(coordinator.recv().await.is_none());
        let next = timeout(Duration::from_millis(10), coordinator.recv()).await;
        assert!(next.is_err(), "the exit is reported only once");
    }
}

//! Everything that a node does for volumes: it serves their requests, stores what the core
//! decides, enforces fences, and runs backups, restores and maintenance in worker processes.
//!
//! One thread (`main_loop`) renews leases and starts jobs. Each request and each job has
//! a thread of its own. All of them are in the node's network namespace and share one `State`. A
//! node without volumes only waits for requests.

mod backup_disk;
mod backup_schedule;
mod change_tracking;
mod controller;
mod error;
mod exports;
mod first_backups;
mod first_data;
mod handlers;
mod images;
mod inheritance;
mod job_queue;
mod jobs;
mod main_loop;
mod quantity;
mod repositories;
mod repository_permit;
mod repository_session;
mod round;
mod settings;
mod shared;
mod state;
mod state_file;
mod store_monitor;
#[cfg(test)]
mod tests;
mod worker_runner;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_kube::{Enter, Kube};
use hepto_rpc::Service;

use self::controller::Controller;
pub use self::inheritance::inherit_volumes;
pub(crate) use self::repositories::metadata;
use self::settings::Settings;
use self::shared::Shared;
pub use self::state_file::state_directory;
use crate::fence;
use crate::model::Report;
use crate::sandbox::Sandbox;
use crate::status::{self, Status};

/// The time that a stopping node waits for its workers to be killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The volume service of a running node. No method blocks on a disk or on the network.
pub struct Volumes {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
    /// Only on a master.
    controller: Option<Controller>,
}

impl Volumes {
    /// Starts the service. Call it before the sandbox starts, so that [`enforce_fences`] knows the
    /// leases. An unreadable state is reported by [`Volumes::problems`].
    /// `eviction_thresholds` is the value of the kubelet's `--eviction-hard`.
    ///
    /// # Errors
    /// Fails only if the thread cannot be started.
    pub fn start(
        config: &Config,
        eviction_thresholds: String,
        enter: Enter,
        requests: &Arc<Service>,
    ) -> Result<Volumes, Diagnostic> {
        let settings = Settings::new(config, eviction_thresholds);
        let mut volumes = Volumes::with_settings(settings, enter.clone(), requests.clone())?;
        volumes.controller = Controller::new(config, requests.members().clone(), enter);
        Ok(volumes)
    }

    fn with_settings(
        settings: Settings,
        enter: Enter,
        requests: Arc<Service>,
    ) -> Result<Volumes, Diagnostic> {
        let failed = |error: std::io::Error| diagnostic!(E_BACKUP_THREAD, error);
        let shared = Arc::new(Shared::new(settings, requests).map_err(failed)?);
        let for_thread = shared.clone();
        let run = move || match enter() {
            Ok(()) => main_loop::run(&for_thread),
            Err(error) => log!(ERROR, failed(error)),
        };
        let thread = std::thread::Builder::new().name("hepto-volume".into());
        Ok(Volumes {
            shared,
            thread: thread.spawn(run).map_err(failed)?,
            controller: None,
        })
    }

    /// Starts the jobs that have waited for the member list.
    pub fn on_members_changed(&self) {
        self.shared.wakeup.wake();
    }

    /// On a master, runs the controller with this client. Does nothing if it is unchanged.
    pub fn set_kube(&self, kube: Option<&Kube>) {
        if let Some(controller) = &self.controller {
            controller.set_storage(kube.map(Kube::storage));
        }
    }

    /// Returns the state of all volumes on a master, and of this node's volumes elsewhere.
    pub fn status(&self) -> Status {
        let cluster = self.controller.as_ref().and_then(Controller::status);
        let name = &self.shared.settings.name;
        cluster.unwrap_or_else(|| status::local(name, &self.report(), crate::clock::now()))
    }

    /// Returns what this node reports to the masters.
    pub fn report(&self) -> Report {
        self.shared.view().report.clone()
    }

    /// Returns this node's own problems. [`Volumes::status`] has those of the volumes.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let clocks = crate::clock::problems(&self.shared.settings.name);
        [self.shared.view().problems.clone(), clocks].concat()
    }

    /// Whether a thread has panicked, so that the node must restart.
    pub fn has_failed(&self) -> bool {
        self.thread.is_finished()
            || self.shared.has_panicked()
            || self.controller.as_ref().is_some_and(Controller::has_failed)
    }

    /// Kills the workers. Stop the request service first, which ends the sessions. Fences stay until
    /// the sandbox's teardown, which also kills the guard.
    pub async fn stop(self) {
        self.set_kube(None);
        self.shared.request_stop();
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        // Each thread holds a reference.
        while Arc::strong_count(&self.shared) > 1 && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        self.shared.request_stop();
    }
}

/// Hides the volumes whose lease has expired. Call it after the sandbox has started and before k3s
/// does: after a reboot, no lease is valid until it is renewed.
pub fn enforce_fences(run_directory: &Path) {
    if fence::read_table(run_directory).is_ok_and(|table| table.is_empty()) {
        return;
    }
    let Some(sandbox) = Sandbox::find(run_directory, None) else {
        return;
    };
    let lock = fence::Lock::acquire(run_directory);
    if let Err(error) = lock.and_then(|lock| fence::enforce(&lock, &sandbox)) {
        log!(ERROR, diagnostic!(E_BACKUP_FENCE::enforce, error));
    }
}

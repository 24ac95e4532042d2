//! Everything that a node does for volumes: it serves their requests, stores what the core
//! decides, enforces fences, and runs backups, restores and maintenance in worker processes.
//!
//! One thread (`main_loop`) renews leases and starts jobs. Each request and each job has
//! a thread of its own. All of them are in the node's network namespace and share one `State`. A
//! node without volumes only checks its disks and waits for requests.

mod backup_disk;
mod backup_schedule;
mod change_tracking;
mod controller;
mod disk_health;
mod error;
mod exports;
mod first_backups;
mod first_data;
mod handlers;
mod images;
mod imports;
mod inheritance;
mod job_limits;
mod job_queue;
mod jobs;
mod key_change;
mod live_directory;
mod main_loop;
mod offer;
mod pod_usage;
mod postgresql_files;
mod repositories;
mod repository_permit;
mod repository_session;
mod retention;
mod round;
mod settings;
mod shared;
mod state;
mod state_file;
mod store_monitor;
#[cfg(test)]
mod tests;
mod volume_disks;
mod worker_runner;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_kube::{Enter, Kube};
use hepto_rpc::Service;
use hepto_rpc::access;
use hepto_service::{Context, MeshReport, Stopping, View};
use hepto_volume::core::disk_failure;
use hepto_volume::fence;
use hepto_volume::model::Report;
use hepto_volume::sandbox::Sandbox;
use hepto_volume::status::{self, Status};

use self::controller::Controller;
use self::settings::Settings;
use self::shared::Shared;

pub use self::inheritance::inherit_volumes;
pub use self::key_change::expire_keys;
pub use self::offer::VolumeOffer;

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
    /// Starts the service, if the node has k3s and the firewall. Call it before the sandbox starts, so that [`enforce_fences`] knows the
    /// leases. An unreadable state is reported by its problems.
    /// `eviction_thresholds` is the value of the kubelet's `--eviction-hard`.
    ///
    /// # Errors
    /// Fails only if the thread cannot be started.
    pub fn start(
        context: &Context,
        eviction_thresholds: String,
    ) -> Result<Option<Volumes>, Diagnostic> {
        let Context {
            config, requests, ..
        } = *context;
        if config.k3s.is_none() || !requests.may_serve(access::VOLUME_SYNC) {
            return Ok(None);
        }
        let settings = Settings::new(config, eviction_thresholds);
        let netns = context.netns.clone();
        let enter = Arc::new(move || netns.enter());
        let mut volumes = Volumes::with_settings(settings, enter, requests.clone())?;
        volumes.controller =
            Controller::new(config, requests.members().clone(), context.runtime.clone());
        Ok(Some(volumes))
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

    /// On a master, runs the controller with this client. Does nothing if it is unchanged.
    fn set_kube(&self, kube: Option<&Kube>) {
        if let Some(controller) = &self.controller {
            controller.set_storage(kube.map(Kube::storage));
        }
    }

    /// Returns the state of all volumes on a master, and of this node's volumes elsewhere.
    pub fn status(&self) -> Status {
        let cluster = self.controller.as_ref().and_then(Controller::status);
        let name = &self.shared.settings.name;
        cluster.unwrap_or_else(|| status::local(name, &self.report(), hepto_volume::clock::now()))
    }

    /// Returns what this node reports to the masters.
    pub fn report(&self) -> Report {
        self.shared.view().report.clone()
    }

    /// Returns this node's own problems. [`Volumes::status`] has those of the volumes.
    fn own_problems(&self) -> Vec<Diagnostic> {
        let clocks = hepto_volume::clock::problems(&self.shared.settings.name);
        [self.shared.view().problems.clone(), clocks].concat()
    }

    /// Kills the workers. Stop the request service first, which ends the sessions. Fences stay until
    /// the sandbox's teardown, which also kills the guard.
    async fn shut_down(self) {
        self.set_kube(None);
        self.shared.request_stop();
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        // Each thread holds a reference.
        while Arc::strong_count(&self.shared) > 1 && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl hepto_service::Service for Volumes {
    fn name(&self) -> &'static str {
        "volume"
    }

    fn tick(&mut self, view: &View) {
        self.set_kube(view.kube);
    }

    /// Starts the jobs that have waited for the member list.
    fn on_members_changed(&self) {
        self.shared.wakeup.wake();
    }

    fn problems(&self, _: &View, _: &MeshReport) -> Vec<Diagnostic> {
        // A master whose disk has failed may have no controller that reports it.
        let disks = disk_failure::problems(&self.shared.settings.name, &self.shared.view().report);
        let mut volumes = self.status().problems;
        volumes.retain(|problem| !disks.contains(problem));
        [disks, self.own_problems(), volumes].concat()
    }

    fn drop_consequences(&self, problems: &mut Vec<Diagnostic>) {
        volume_disks::drop_errors_of_failed_disk(self.shared.settings.name.as_str(), problems);
    }

    fn has_failed(&self) -> bool {
        self.thread.is_finished()
            || self.shared.has_panicked()
            || self.controller.as_ref().is_some_and(Controller::has_failed)
    }

    fn stop(self: Box<Self>) -> Stopping {
        Box::pin(self.shut_down())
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

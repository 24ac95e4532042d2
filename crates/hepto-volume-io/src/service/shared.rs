//! What the handle and the service's threads share.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hepto_base::sync::{Wakeup, lock};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::Service;
use hepto_volume::core::node::{Job, Node};
use hepto_volume::model::{JobError, Report, SnapshotKind};
use hepto_volume::system::now;
use hepto_volume_images::requests::KeepImages;

use super::change_tracking::ChangeTracking;
use super::settings::Settings;
use super::state::{State, Subject};

pub struct Shared {
    pub settings: Settings,
    pub requests: Arc<Service>,
    /// Pending when the main loop has something to do.
    pub wakeup: Wakeup,
    /// Held while a repository's metadata is written, so that an older assignment cannot win.
    /// Lock it before the state.
    pub metadata: Mutex<()>,
    /// Lock it last.
    pub images: Mutex<KeepImages>,
    /// Wakes the thread that keeps the images.
    pub images_changed: Wakeup,
    pub changes: ChangeTracking,
    state: Mutex<State>,
    view: Mutex<View>,
    is_stopping: AtomicBool,
    has_panicked: AtomicBool,
}

/// A copy for the handle, since the state is locked during writes to the disk.
#[derive(Default)]
pub struct View {
    /// From the last pass of the main loop, or response to a master.
    pub report: Report,
    pub problems: Vec<Diagnostic>,
}

impl Shared {
    /// Loads the state, and writes its fences to the run directory.
    pub fn new(settings: Settings, requests: Arc<Service>) -> io::Result<Shared> {
        let shared = Shared {
            requests,
            wakeup: Wakeup::new()?,
            metadata: Mutex::new(()),
            state: Mutex::new(State::load(&settings)),
            view: Mutex::default(),
            images: Mutex::default(),
            images_changed: Wakeup::new()?,
            changes: ChangeTracking::default(),
            is_stopping: AtomicBool::new(false),
            has_panicked: AtomicBool::new(false),
            settings,
        };
        shared.update(|state| shared.publish_report(state));
        Ok(shared)
    }

    /// Locks the state. To change the core, use [`Shared::update`].
    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }

    /// Changes the state, applies the change, and wakes the main loop.
    pub fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        self.apply(&mut state);
        self.wakeup.wake();
        result
    }

    pub fn publish_report(&self, state: &State) {
        self.view().report = state.node.report(now());
    }

    /// Applies a change, and publishes the problems.
    pub fn apply(&self, state: &mut State) {
        state.apply(&self.settings);
        // By default, the backups are on the node's own disk, whose failure is reported already.
        let settings = &self.settings;
        let is_store_explained = state.node.facts.disk_failures.affects_state()
            && settings
                .store
                .directory
                .starts_with(&settings.node_directory);
        self.view().problems = state
            .problems
            .iter()
            .filter(|(subject, _)| !(is_store_explained && **subject == Subject::Disk))
            .map(|(_, problem)| problem.clone())
            .chain(job_problems(&state.node))
            .chain(self.changes.problems(&state.node, &self.settings.name))
            .collect();
    }

    pub fn request_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.images_changed.wake();
        self.wakeup.wake();
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub fn has_panicked(&self) -> bool {
        self.has_panicked.load(Ordering::Relaxed)
    }

    /// Starts a thread. It inherits the caller's network namespace.
    pub fn spawn(self: &Arc<Self>, run: impl FnOnce(&Shared) + Send + 'static) -> io::Result<()> {
        let shared = self.clone();
        let run = move || {
            if catch_unwind(AssertUnwindSafe(|| run(&shared))).is_err() {
                shared.has_panicked.store(true, Ordering::Relaxed);
            }
        };
        let builder = std::thread::Builder::new().name("hepto-volume".into());
        builder.spawn(run).map(drop)
    }
}

fn job_problems(node: &Node) -> impl Iterator<Item = Diagnostic> {
    node.reported_failures(now()).filter_map(|(job, error)| {
        // These have messages of their own.
        let is_regular = matches!(job, Job::Backup { kind, .. } if *kind == SnapshotKind::Regular);
        if is_regular || *error == JobError::NoSandbox {
            return None;
        }
        let assignments = job
            .volumes()
            .into_iter()
            .filter_map(|id| node.assignment(id));
        let names: Vec<_> = assignments
            .map(|assignment| assignment.volume.name())
            .collect();
        (!names.is_empty()).then(|| diagnostic!(W_BACKUP_JOB, volume = names.join(", "), error))
    })
}

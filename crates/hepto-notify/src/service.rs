//! Runs the [`Notifier`]: its clock, its state file and its actions.
//!
//! A new thread inherits its parent's network namespace. Targets are contacted from the host's, so
//! that a node whose uplink is broken can still report it. Peers are contacted from the runtime.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hepto_base::sync::lock;
use hepto_base::{PersistentClock, StateFile, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_rpc::{Members, Request};
use tokio::runtime::Handle;

use crate::core::{Action, Failure, Inputs, Notifier, State};
use crate::transport;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// For tests: a factor by which all delays are shortened.
const SPEED_ENV: &str = "HEPTO_DEBUG_NOTIFY_SPEED";

type Job = Box<dyn FnOnce(&Arc<Service>) + Send>;

/// The notifications of a running node. Its threads are short-lived.
pub struct Service {
    pub(crate) notifier: Mutex<Notifier>,
    file: StateFile<State>,
    saved_change_count: AtomicU64,
    file_problem: Mutex<Option<Diagnostic>>,
    /// Copies for the event loop, which must not wait for the disk.
    problems: Mutex<Vec<Diagnostic>>,
    is_active: AtomicBool,
    poller: Mutex<Option<JoinHandle<()>>>,
    /// Jobs that the next poll starts in the host's network namespace.
    pub(crate) host_jobs: Mutex<Vec<Job>>,
    members: Members,
    runtime: Handle,
    clock: PersistentClock,
    started: Instant,
    speed: u32,
}

impl Service {
    /// Loads the state in `directory`. `runtime` is in the node's network namespace.
    pub fn new(
        notifier: Notifier,
        directory: &Path,
        members: Members,
        runtime: Handle,
    ) -> Arc<Service> {
        let file = StateFile::<State>::new(directory.join("notify.json"));
        // An unreadable file stays in place, so that it is still reported after a restart.
        let state = file.read();
        let path = file.path().display();
        let problem = state
            .as_ref()
            .err()
            .map(|error| diagnostic!(W_NOTIFY_STATE::read, path, error));
        let state = state.ok().flatten().unwrap_or_default();
        let speed = std::env::var(SPEED_ENV)
            .ok()
            .and_then(|speed| speed.parse().ok());
        let service = Arc::new(Service {
            notifier: Mutex::new(notifier),
            file,
            saved_change_count: AtomicU64::new(0),
            file_problem: Mutex::new(problem),
            problems: Mutex::default(),
            is_active: AtomicBool::new(false),
            poller: Mutex::default(),
            host_jobs: Mutex::default(),
            members,
            runtime,
            clock: PersistentClock::resume(state.saved_at),
            started: Instant::now(),
            speed: speed.unwrap_or(1).max(1),
        });
        service.update(|notifier, now| notifier.restore(state, now));
        service
    }

    /// Returns how often to call [`Service::poll`]; `None` unless this node is a sender.
    pub fn poll_interval(&self) -> Option<Duration> {
        let has_jobs = !lock(&self.host_jobs).is_empty();
        let interval = if has_jobs {
            Duration::ZERO
        } else {
            POLL_INTERVAL / self.speed
        };
        self.is_active.load(Relaxed).then_some(interval)
    }

    /// Returns the problems for the node's status.
    pub fn problems(&self) -> Vec<Diagnostic> {
        lock(&self.problems).clone()
    }

    /// Passes new inputs without blocking. The caller must be in the host's network namespace.
    pub fn poll(self: &Arc<Self>, inputs: Inputs) {
        let mut poller = lock(&self.poller);
        if poller.as_ref().is_none_or(JoinHandle::is_finished) {
            *poller = self.spawn(Box::new(|service| {
                lock(&service.notifier).inputs = inputs;
                service.step();
                lock(&service.host_jobs)
                    .drain(..)
                    .for_each(|job| drop(service.spawn(job)));
            }));
        }
    }

    /// Starts the actions that are due, each on a thread, so that one that hangs delays no other.
    pub(crate) fn step(self: &Arc<Self>) {
        for action in self.update(Notifier::poll) {
            if self
                .spawn(Box::new(|service| service.perform(action)))
                .is_none()
            {
                lock(&self.notifier).on_action_lost();
            }
        }
    }

    fn perform(self: &Arc<Self>, action: Action) {
        match action {
            Action::Push(node, push) => {
                let result = self.call(&node, push);
                self.update(|notifier, now| notifier.on_pushed(&node, result, now));
            }
            Action::Probe(targets) => {
                let is_reachable = targets.iter().any(transport::is_reachable);
                self.update(|notifier, _| notifier.on_probed(is_reachable));
            }
            Action::Deliver(delivery) => {
                let target = &delivery.target.name;
                let message = &delivery.message;
                let result = transport::send(&delivery.target, message);
                match &result {
                    Err(Failure { error, .. }) => {
                        log!(WARN, diagnostic!(W_NOTIFY_DELIVERY::failed, target, error))
                    }
                    Ok(_) if message.body.is_empty() => {}
                    Ok(_) => tracing::info!("notified {target}: {}", message.title),
                }
                self.update(|notifier, now| notifier.on_delivered(delivery, result, now));
                // The other senders must learn of it before they try.
                self.step();
            }
        }
    }

    /// Sends a request on the runtime, and waits for the response.
    pub(crate) fn call<R>(&self, node: &str, request: R) -> Result<R::Response, hepto_rpc::Error>
    where
        R: Request<Response: Send> + Send + Sync,
    {
        let route = self.members.route(node)?;
        let call = self
            .runtime
            .spawn(async move { route.call(&request).await });
        self.runtime.block_on(call).map_err(std::io::Error::from)?
    }

    pub(crate) fn spawn(self: &Arc<Self>, job: Job) -> Option<JoinHandle<()>> {
        let service = self.clone();
        let builder = thread::Builder::new().name("hepto-notify".into());
        builder.spawn(move || job(&service)).ok()
    }

    /// Changes the notifier and saves its state. On a full disk, it continues from memory.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Notifier, Timestamp) -> T) -> T {
        let mut notifier = lock(&self.notifier);
        let now = self.clock.now() + self.started.elapsed() * (self.speed - 1);
        let result = change(&mut notifier, now);
        self.publish(&mut notifier, now);
        result
    }

    fn publish(&self, notifier: &mut Notifier, now: Timestamp) {
        let mut file_problem = lock(&self.file_problem);
        if self.saved_change_count.load(Relaxed) != notifier.change_count() {
            notifier.state.saved_at = now;
            *file_problem = self.save(&notifier.state).err();
            if file_problem.is_none() {
                self.saved_change_count
                    .store(notifier.change_count(), Relaxed);
            }
        }
        self.is_active.store(notifier.is_configured(), Relaxed);
        *lock(&self.problems) = notifier
            .problems()
            .into_iter()
            .chain(file_problem.clone())
            .collect();
    }

    pub(crate) fn save(&self, state: &State) -> Result<(), Diagnostic> {
        let result = if state.settings.version == 0 {
            self.file.remove()
        } else {
            self.file.save(state)
        };
        result.map_err(|error| {
            diagnostic!(
                W_NOTIFY_STATE::write,
                path = self.file.path().display(),
                error
            )
        })
    }
}

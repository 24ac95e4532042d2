//! Starts, monitors, probes and stops k3s in a node's sandbox.
//!
//! The owner of the [`Lifecycle`] calls one method per action, and passes the returned events to the
//! lifecycle before its next call. This module only reads the lifecycle.

mod coordination;
mod diagnostics;
mod pods;
mod preflight;
mod probe;
mod ready_tasks;
mod scheduled_restart;
mod start;

use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic, log, text};
use hepto_kube::{Enter, K3sState, Kube, MeshView, Target, Task};
use hepto_sandbox::{self as sandbox, Sandbox};
use nix::sys::signal::Signal;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::coordination::Coordinator;
use self::diagnostics::recent_exit_reason;
pub use self::diagnostics::{cluster_unavailable, ha_conversion_pending, master_unreachable};
use self::preflight::Preflight;
use self::probe::Probe;
use self::scheduled_restart::Monitor;
use self::start::DiskWork;
use super::lifecycle::{Event, Lifecycle, Membership, State};
use super::paths::host_path;
use super::pod_check::PodCheck;
use super::server_settings::ServerSettings;
use super::upgrade::Attempt;
use super::version::KubernetesVersion;
use super::{
    Error, LOG_PATH, PROGRAM_ID, Role, Secret, Settings, api_target, cluster_reset, config_files,
    exit_reason, ha, last_logged_error, migration,
};

/// Maximum wait for a running init process to replay the state of its programs. A slower one is
/// still handled: it refuses to start a second k3s, and the first one's events arrive later.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of [`Supervisor::start`]. The lifecycle must receive `replayed` before `prepared`.
pub struct Started {
    /// Controls the sandbox from now on.
    pub supervisor: Supervisor,
    /// The state of k3s in an adopted sandbox, if init replayed anything in time.
    pub replayed: Option<Vec<Event>>,
    /// The [`Event::Prepared`] for the files that were written.
    pub prepared: Event,
}

/// Status of k3s that supplements the [`Lifecycle`] state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Host PID of the running k3s.
    pub pid: Option<i32>,
    /// Time until k3s is started again.
    pub retry_in: Option<Duration>,
    /// "waiting for" and the precondition that is not met yet.
    pub waiting_for: Option<String>,
    /// The last error. Cleared when the node is ready.
    pub last_error: Option<String>,
}

/// Controls the k3s in one sandbox. Dropping it leaves k3s and its pods running for the next
/// supervisor.
pub struct Supervisor {
    settings: Settings,
    /// The effective role. A master that is configured as an agent stays a server until it has left
    /// etcd.
    role: Role,
    /// Tasks that coordinate with the other masters.
    coordinator: Coordinator,
    sandbox: Sandbox,
    enter: Enter,
    runtime: Handle,
    /// The Kubernetes client and controllers, for the effective role.
    kube: Kube,
    view: watch::Receiver<MeshView>,
    /// The state at the last [`Supervisor::report_transition`]. Stored so that a cancelled caller
    /// loses no change.
    reported_state: State,
    probe: Option<Probe>,
    /// `None` until the running k3s is up.
    pod_check: Option<PodCheck>,
    /// Running disk work that precedes a start.
    disk_work: Option<DiskWork>,
    /// Kubernetes version of the k3s that is about to start.
    kubernetes: KubernetesVersion,
    /// What the last disk work found.
    preflight: Preflight,
    /// The reason why the node's files allow no start.
    preflight_error: Option<Diagnostic>,
    /// The upgrade state as last persisted.
    saved: Option<Attempt>,
    /// Host PID of the last started k3s.
    host_pid: Option<i32>,
    /// End of k3s's log at its last start.
    log_start: Option<last_logged_error::Position>,
    /// The warnings about missing host features have been logged.
    host_warnings_logged: bool,
    /// Writes the first heartbeats of the running k3s.
    heartbeat: Option<Task<()>>,
    monitor: Monitor,
}

impl Supervisor {
    /// Writes k3s's files, and adopts a k3s that is already running in the sandbox. `enter` moves a
    /// thread into the node's network namespace, where `runtime` already is. `view` is the
    /// controllers' input.
    ///
    /// # Errors
    /// Fails if k3s cannot be started or a file cannot be written. The error includes the sandbox,
    /// which the caller must stop.
    pub async fn start(
        mut settings: Settings,
        sandbox: Sandbox,
        enter: Enter,
        runtime: Handle,
        view: watch::Receiver<MeshView>,
        lifecycle: &Lifecycle,
    ) -> Result<Started, (Error, Sandbox)> {
        let role = ha::role(&settings.directory, settings.arguments.role);
        let is_leaving = role != settings.arguments.role;
        let changed = if is_leaving {
            // A leaving master keeps the settings with which it was started.
            Ok(false)
        } else {
            let has_etcd = ha::has_etcd(&settings.directory);
            config_files::prepare(&mut settings, has_etcd)
        };
        let changed = match changed {
            Ok(changed) => changed,
            Err(error) => return Err((error, sandbox)),
        };
        let kube = Kube::start(target(&settings, role), view.clone(), &runtime);
        let settings_digest = config_files::settings_digest(&settings);
        let mut supervisor = Supervisor {
            settings,
            role,
            coordinator: Coordinator::default(),
            sandbox,
            enter,
            runtime,
            kube,
            view,
            reported_state: State::Prepare,
            probe: None,
            pod_check: None,
            disk_work: None,
            kubernetes: KubernetesVersion::UNKNOWN,
            preflight: Preflight::default(),
            preflight_error: None,
            saved: lifecycle.attempt().cloned(),
            host_pid: None,
            log_start: None,
            host_warnings_logged: false,
            heartbeat: None,
            monitor: Monitor::default(),
        };
        let mut replayed = None;
        if supervisor.sandbox.adopted()
            && let Ok(event) =
                tokio::time::timeout(REPLAY_TIMEOUT, supervisor.sandbox.event()).await
        {
            replayed = Some(supervisor.on_sandbox_event(event));
        }
        let prepared = Event::Prepared {
            settings: settings_digest,
            changed,
        };
        Ok(Started {
            supervisor,
            replayed,
            prepared,
        })
    }

    /// Replaces k3s's tokens. A server reads them only at startup, so it is restarted. An agent
    /// presents its token only once, so one that has joined keeps running. Pods are not affected.
    pub fn renew_secret(&mut self, secret: Secret, lifecycle: &Lifecycle) -> Option<Event> {
        self.settings.secret = secret;
        if self.role != self.settings.arguments.role {
            // A leaving master gets the new token once it has left.
            return None;
        }
        let changed = self.role == Role::Server || !lifecycle.is_up();
        if !changed && let Err(error) = config_files::record_start(&self.settings) {
            tracing::debug!(%error, "cannot record the k3s start; k3s will be restarted one extra time");
        }
        let settings = config_files::settings_digest(&self.settings);
        Some(Event::Prepared { settings, changed })
    }

    /// Persists the upgrade state and updates the coordination tasks. Call it before every action
    /// and after the last one, so that a later supervisor can interpret what it finds.
    pub fn persist_and_sync(&mut self, lifecycle: &Lifecycle) {
        self.save(lifecycle);
        self.sync_coordinator(lifecycle);
    }

    /// Sends SIGTERM to k3s, or SIGKILL with `kill`. Cancel-safe.
    pub async fn terminate(&mut self, kill: bool) {
        let signal = if kill {
            Signal::SIGKILL
        } else {
            Signal::SIGTERM
        };
        self.set_k3s_state(K3sState::Running);
        // This fails only if the init process is gone, which is reported as a separate event.
        let _ = self.sandbox.signal(PROGRAM_ID, signal as i32).await;
    }

    /// Warns that k3s is slow to become ready, and names what is missing.
    pub fn log_stall(&self, lifecycle: &Lifecycle) {
        let missing = lifecycle.stall_reason();
        log!(WARN, diagnostic!(W_K3S_SLOW::stalled), missing);
    }

    /// Waits for the sandbox, the probe, the disk task or a coordination task, and returns the
    /// resulting events, if any. Cancel-safe.
    pub async fn next_events(&mut self) -> Vec<Event> {
        let probe = self.probe.as_mut();
        let disk_work = self.disk_work.as_mut();
        tokio::select! {
            event = self.sandbox.event() => self.on_sandbox_event(event),
            event = probe::finish(probe, &self.kube) => {
                self.probe = None;
                vec![event]
            }
            done = start::disk_done(disk_work) => self.on_disk(done),
            event = self.coordinator.recv() => event.into_iter().collect(),
        }
    }

    /// Returns whether the state has changed since the last [`Supervisor::report_transition`].
    pub fn has_unreported_transition(&self, lifecycle: &Lifecycle) -> bool {
        lifecycle.state() != self.reported_state
    }

    /// Logs a state change, if there is one, and starts the tasks that follow READY.
    pub fn report_transition(&mut self, lifecycle: &Lifecycle) {
        let after = lifecycle.state();
        let before = std::mem::replace(&mut self.reported_state, after);
        if after == before {
            return;
        }
        self.log_transition(lifecycle, before);
        if after == State::Ready {
            self.on_ready(lifecycle);
        }
    }

    /// Returns the reason why the owner's resource limits do not apply to an adopted sandbox, if
    /// any.
    pub fn unlimited(&self) -> Option<&sandbox::Error> {
        self.sandbox.limit_error()
    }

    /// Returns whether k3s is ready and [`Supervisor::report_transition`] has reported that.
    pub fn is_ready(&self) -> bool {
        self.reported_state == State::Ready
    }

    /// Returns the Kubernetes client.
    pub fn kube(&self) -> &Kube {
        &self.kube
    }

    /// Returns the status for the operator.
    pub fn report(&self, lifecycle: &Lifecycle) -> Report {
        let now = Instant::now();
        let state = lifecycle.state();
        let awaited = match state {
            state if state == State::MeshUp || lifecycle.awaits_master() => {
                let awaited = lifecycle.awaited().map(str::to_owned);
                let master = self.settings.arguments.first_master();
                Some(awaited.unwrap_or_else(|| format!("the master {master} to be a live peer")))
            }
            State::Joining => Some("k3s to be ready".into()),
            _ => self.coordinator.awaited(lifecycle),
        };
        // The exit reason of the previous k3s is relevant only shortly after the restart.
        let last_error = match (state, lifecycle.not_ready()) {
            (State::Joining, None) => recent_exit_reason(lifecycle)
                .map(|last_exit_reason| format!("it was restarted: {last_exit_reason}")),
            _ => lifecycle.last_error().map(str::to_owned),
        };
        Report {
            pid: lifecycle.pid().and(self.host_pid),
            retry_in: lifecycle
                .retry_at()
                .map(|at| at.saturating_duration_since(now)),
            waiting_for: awaited.map(|awaited| format!("waiting for {awaited}")),
            last_error: last_error.or_else(|| self.startup_error(lifecycle)),
        }
    }

    /// Stops k3s, its pods and the sandbox, and returns all errors. With `drain`, evicts the pods
    /// first. Processes that outlast the configured grace period are killed.
    pub async fn stop(mut self, drain: bool) -> Vec<sandbox::Error> {
        let deadline = Instant::now() + self.settings.drain;
        // The controllers stop, and a leader releases its Lease.
        self.set_k3s_state(K3sState::Stopping);
        if drain && !self.settings.drain.is_zero() {
            self.drain().await;
        }
        let grace = deadline.saturating_duration_since(Instant::now());
        tracing::info!(?grace, "stopping k3s and its pods");
        self.sandbox.stop(grace).await
    }

    /// Returns the API endpoint and credentials of this node's k3s.
    fn target(&self) -> Target {
        target(&self.settings, self.role)
    }

    /// Reports a start or a stop of k3s to the Kubernetes client, and cancels the probe, the pod
    /// check and the heartbeats, which are out of date now.
    fn set_k3s_state(&mut self, state: K3sState) {
        self.probe = None;
        self.pod_check = None;
        self.heartbeat = None;
        self.kube.set_k3s_state(state);
    }

    fn on_spawned(&mut self, pid: i32) {
        self.host_pid = self.sandbox.host_pid(pid);
        self.set_k3s_state(K3sState::Running);
        let is_service_lb_disabled = !self.holds_server_settings()
            && ServerSettings::of(&self.settings.arguments).disables_service_lb()
            && self.settings.arguments.role == Role::Server;
        self.kube.set_service_lb_disabled(is_service_lb_disabled);
        self.heartbeat = Some(self.kube.send_heartbeats(api_target::KUBELET_HEALTH));
    }

    /// Returns the events for an exit of k3s.
    fn on_exit(&mut self, status: sandbox::Status) -> Vec<Event> {
        self.set_k3s_state(K3sState::Stopped);
        let mut events = Vec::new();
        if self.has_joined() {
            events.push(Event::Joined);
        }
        if let Some(timestamp) = self.finish_cluster_reset() {
            events.push(Event::ResetCompleted { timestamp });
            return events;
        }
        events.push(Event::Exited(exit_reason::describe(
            status,
            self.last_error(),
        )));
        events.extend(self.detect_data_too_new());
        events
    }

    /// Returns whether an exited k3s became a member, even if it was never ready.
    fn has_joined(&self) -> bool {
        self.settings.arguments.is_ha()
            && ha::membership(&self.settings.directory, self.role) == Membership::Joined
    }

    /// Returns the reset time if the exited k3s was started for a cluster reset and completed it.
    fn finish_cluster_reset(&self) -> Option<Timestamp> {
        let directory = &self.settings.directory;
        let log = host_path(directory, LOG_PATH);
        if !config_files::was_reset(directory)
            || !last_logged_error::has_cluster_reset(&log, self.log_start)
        {
            return None;
        }
        let finished = if ha::is_migrating(directory) {
            migration::commit(directory)
        } else {
            cluster_reset::finish(directory)
        };
        match finished {
            Ok(timestamp) => {
                tracing::info!("cluster reset complete: starting k3s as the only master");
                Some(timestamp)
            }
            Err(error) => {
                let message = text!(k3s_reset_not_recorded);
                log!(ERROR, error.diagnostic().with_message(message), %error);
                None
            }
        }
    }

    /// Returns the last error that the last started k3s logged.
    fn last_error(&self) -> Option<String> {
        let log = host_path(&self.settings.directory, LOG_PATH);
        last_logged_error::last_error(&log, self.log_start)
    }

    /// Translates a sandbox event into lifecycle events.
    fn on_sandbox_event(&mut self, event: sandbox::Event) -> Vec<Event> {
        use sandbox::Event as SandboxEvent;
        let event = match event {
            SandboxEvent::Spawned { id, pid } if id == PROGRAM_ID => {
                self.on_spawned(pid);
                Event::Spawned { pid }
            }
            SandboxEvent::Failed { id, error } if id == PROGRAM_ID => {
                Event::SpawnFailed(error.to_string())
            }
            SandboxEvent::Exited { id, status, .. } if id == PROGRAM_ID => {
                return self.on_exit(status);
            }
            // k3s also sends READY during a cluster reset, but serves no clients then.
            SandboxEvent::Notify { id, text }
                if id == PROGRAM_ID
                    && text.lines().any(|line| line == "READY=1")
                    && !config_files::was_reset(&self.settings.directory) =>
            {
                Event::Notified
            }
            SandboxEvent::InitGone => Event::SandboxGone,
            // Events of other programs (`exec`), and other notifications from k3s.
            _ => return Vec::new(),
        };
        vec![event]
    }
}

fn target(settings: &Settings, role: Role) -> Target {
    let arguments = &settings.arguments;
    let overlay = arguments.addresses.first().copied();
    let bind_address = if arguments.bind_overlay {
        overlay
    } else {
        None
    };
    api_target::new(
        role,
        arguments.node.to_string(),
        &settings.directory,
        bind_address,
    )
}

//! The interface to the service manager: signals that stop or reload the node, and sd_notify(3)
//! messages.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use nix::sys::signal::{SigSet, Signal as Number};
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Streams of the signals that stop or reload the node.
pub(super) struct Signals {
    pub(super) terminate: Signal,
    pub(super) interrupt: Signal,
    pub(super) hangup: Signal,
}

impl Signals {
    /// Installs the handlers and unblocks the signals. A signal that was pending across a reload's
    /// exec is delivered first.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub fn watch() -> Result<Self, Diagnostic> {
        let watch = |kind| signal(kind).map_err(setup_error);
        let signals = Signals {
            terminate: watch(SignalKind::terminate())?,
            interrupt: watch(SignalKind::interrupt())?,
            hangup: watch(SignalKind::hangup())?,
        };
        let unblocked = handled_signals().thread_unblock();
        unblocked.map_err(|error| setup_error(error.into()))?;
        Ok(signals)
    }

    /// Whether a SIGTERM or SIGINT has arrived and was not handled yet.
    pub async fn is_stop_pending(&mut self) -> bool {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => true,
            _ = self.interrupt.recv() => true,
            () = tokio::task::yield_now() => false,
        }
    }
}

/// The signals that [`Signals`] handles.
pub(super) fn handled_signals() -> SigSet {
    [Number::SIGTERM, Number::SIGINT, Number::SIGHUP]
        .into_iter()
        .collect()
}

/// The error for a descriptor or signal handler that the event loop cannot set up.
pub(super) fn setup_error(error: std::io::Error) -> Diagnostic {
    diagnostic!(E_RUN_LOOP, error)
}

/// This process's signals and its connection to the service manager.
pub(super) struct Process {
    pub signals: Signals,
    pub manager: ServiceManager,
}

/// One-byte messages from the binary on probation to its guard.
pub(super) mod guard_message {
    /// It has taken over the node.
    pub const READY: u8 = b'r';
    /// It has passed probation and no longer needs the guard.
    pub const PASSED: u8 = b'p';
    /// It is shutting down gracefully, so its exit is not a failure.
    pub const STOPPING: u8 = b's';
}

/// Notifies the service manager, if there is one. During probation after a reload, notifications go
/// to the guard instead, because the service manager accepts them only from the guard.
pub(super) struct ServiceManager {
    guard: Option<UnixStream>,
    /// The status line that was last sent.
    last_status: String,
}

impl ServiceManager {
    /// Creates the handle. `guard` is the socket to the reload guard, if there is one.
    ///
    /// # Errors
    /// If the socket's timeout cannot be set.
    pub fn new(guard: Option<UnixStream>) -> Result<Self, Diagnostic> {
        if let Some(guard) = &guard {
            let result = guard.set_read_timeout(Some(GUARD_EXIT_TIMEOUT));
            result.map_err(setup_error)?;
        }
        Ok(ServiceManager {
            guard,
            last_status: String::new(),
        })
    }

    /// Whether a guard rolls back to the previous binary if this one fails.
    pub fn is_on_probation(&self) -> bool {
        self.guard.is_some()
    }

    /// Reports readiness, after startup or after a refused reload.
    pub fn ready(&self) {
        match &self.guard {
            Some(guard) => send_to_guard(guard, guard_message::READY),
            None => ready(),
        }
    }

    /// Ends the probation and releases the guard.
    pub fn release(&mut self) {
        if let Some(mut guard) = self.guard.take() {
            send_to_guard(&guard, guard_message::PASSED);
            // The guard closes its end once this process is the main process again.
            if !matches!(guard.read(&mut [0]), Ok(0)) {
                log!(WARN, diagnostic!(W_RELOAD_GUARD::still_running));
            }
        }
    }

    /// Reports the start of a reload, with the timestamp that systemd requires (sd_notify(3)).
    pub fn reloading(&mut self) {
        self.release();
        match NotifyState::monotonic_usec_now() {
            Ok(now) => notify(&[NotifyState::Reloading, now]),
            Err(error) => tracing::debug!(%error, "no monotonic clock"),
        }
    }

    /// Reports the start of a graceful shutdown.
    pub fn stopping(&self, why: &str) {
        match &self.guard {
            Some(guard) => send_to_guard(guard, guard_message::STOPPING),
            None => stopping(),
        }
        tracing::info!(why, "stopping");
    }

    /// Sends a watchdog keep-alive (sd_notify(3)).
    pub fn alive(&self) {
        if !self.is_on_probation() {
            alive();
        }
    }

    /// Shows the number of reachable peers and the state of k3s in `systemctl status`. Does nothing
    /// during probation.
    pub fn status(&mut self, reachable: usize, others: usize, k3s: Option<String>) {
        let k3s = k3s.map_or("no k3s".into(), |state| format!("k3s {state}"));
        let text = format!("{reachable} of {others} other nodes reachable, {k3s}");
        if !self.is_on_probation() && text != self.last_status {
            notify(&[NotifyState::Status(&text)]);
            self.last_status = text;
        }
    }
}

/// Timeout for the guard to exit after its release.
const GUARD_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

fn send_to_guard(mut guard: &UnixStream, message: u8) {
    if let Err(error) = guard.write_all(&[message]) {
        tracing::debug!(%error, "the reload guard is gone");
    }
}

/// Makes `pid` the service's main process (sd_notify(3)).
pub(super) fn set_main_pid(pid: i32) {
    if let Ok(pid) = u32::try_from(pid) {
        notify(&[NotifyState::MainPid(pid)]);
    }
}

/// Sends `READY=1`.
pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Sends `STOPPING=1`.
pub(super) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Sends `WATCHDOG=1`.
pub(super) fn alive() {
    notify(&[NotifyState::Watchdog]);
}

/// Notifies the service manager, if there is one.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

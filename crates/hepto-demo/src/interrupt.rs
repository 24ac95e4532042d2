//! Turns SIGINT, SIGTERM and SIGHUP into a flag that every wait in the demo checks.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use hepto_base::sync::lock;
use tokio::signal::unix::{SignalKind, signal};

/// How often the flag is checked during work that cannot check it itself.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A shared flag that is set when the demo should exit.
#[derive(Debug, Clone)]
pub struct Interrupt(Arc<(Mutex<bool>, Condvar)>);

impl Interrupt {
    /// Installs the signal handlers. From then on, a signal causes a graceful shutdown.
    pub fn watch() -> anyhow::Result<Interrupt> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let watch = |kind| {
            let _guard = runtime.enter();
            signal(kind).context("cannot install the signal handlers")
        };
        let mut ctrl_c = watch(SignalKind::interrupt())?;
        let mut terminate = watch(SignalKind::terminate())?;
        let mut hangup = watch(SignalKind::hangup())?;
        let interrupt = Interrupt(Arc::default());
        let handle = interrupt.clone();
        let listen = move || {
            runtime.block_on(async {
                loop {
                    tokio::select! {
                        _ = ctrl_c.recv() => {}
                        _ = terminate.recv() => {}
                        _ = hangup.recv() => {}
                    }
                    handle.set();
                }
            });
        };
        thread::Builder::new()
            .name("signals".to_owned())
            .spawn(listen)
            .context("cannot start a thread")?;
        Ok(interrupt)
    }

    fn set(&self) {
        let (flag, changed) = &*self.0;
        *lock(flag) = true;
        changed.notify_all();
    }

    /// Returns whether a signal has arrived.
    pub fn is_set(&self) -> bool {
        *lock(&self.0.0)
    }

    /// Fails if a signal has arrived, for use with `?`.
    pub fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_set(), "interrupted");
        Ok(())
    }

    /// Blocks until a signal arrives.
    pub fn wait(&self) {
        let (flag, changed) = &*self.0;
        // A poisoned lock ends the wait too: the demo is over.
        drop(changed.wait_while(lock(flag), |flag| !*flag));
    }

    /// Runs blocking `work`. If a signal arrives meanwhile, another thread calls `cancel`, which
    /// must make `work` return.
    pub fn run_cancellable<T>(&self, work: impl FnOnce() -> T, cancel: &(dyn Fn() + Sync)) -> T {
        thread::scope(|scope| {
            // Dropping the sender stops the thread, even if `work` panics.
            let (_sender, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    if self.is_set() {
                        return cancel();
                    }
                }
            });
            work()
        })
    }

    /// Sleeps for `time`. Fails early if a signal arrives.
    pub fn sleep(&self, time: Duration) -> anyhow::Result<()> {
        let (flag, changed) = &*self.0;
        drop(changed.wait_timeout_while(lock(flag), time, |flag| !*flag));
        self.check()
    }
}

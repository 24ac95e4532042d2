//! Feeds the service manager's watchdog for as long as every thread makes progress. If one hangs,
//! the keep-alives stop and systemd restarts this process (systemd.service(5), WatchdogSec). The
//! new process adopts the running pods and the namespace.
//!
//! The event loop needs no check of its own, because it runs this code.

use std::time::{Duration, Instant};

use hepto_diagnostic::{diagnostic, log};
use hepto_mesh_io::driver::{Command, Mesh, Report};
use hepto_tunnel::Tunnel;
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::service_manager::ServiceManager;

/// Name of the mesh thread.
const MESH_THREAD: &str = "hepto-mesh";

/// Active only if the service manager has enabled its watchdog.
pub(super) struct Watchdog(Option<Watch>);

struct Watch {
    timer: Interval,
    heartbeats: Heartbeats,
    /// An outstanding request to the mesh.
    pending: Option<oneshot::Receiver<Report>>,
    /// Number of responses from the mesh, which serves as its heartbeat.
    responses: u64,
    /// Number of checks, which serves as the heartbeat of the threads that only report a failure.
    checks: u64,
}

impl Watchdog {
    /// Reads the period from `WATCHDOG_USEC`. The threads are checked four times per period.
    pub fn new() -> Self {
        let Some(period) = sd_notify::watchdog_enabled().filter(|period| !period.is_zero()) else {
            return Watchdog(None);
        };
        let mut timer = interval(period / 4);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Watchdog(Some(Watch {
            timer,
            heartbeats: Heartbeats::new(period / 2),
            pending: None,
            responses: 0,
            checks: 0,
        }))
    }

    /// Waits until [`Watchdog::check`] is due, or forever if the watchdog is disabled. Cancel-safe.
    pub async fn due(&mut self) {
        match &mut self.0 {
            Some(watch) => drop(watch.timer.tick().await),
            None => std::future::pending().await,
        }
    }

    /// Sends a keep-alive unless a thread is stalled. `failures` names further threads, each with
    /// whether it has failed.
    pub fn check(
        &mut self,
        tunnel: &Tunnel,
        mesh: &Mesh,
        failures: &[(&'static str, bool)],
        manager: &ServiceManager,
    ) {
        let Some(watch) = &mut self.0 else { return };
        watch.ping_mesh(mesh);
        watch.checks += 1;
        // The counter of a failed thread stops. The first check registers every thread.
        let alive = failures
            .iter()
            .filter(|(_, has_failed)| !has_failed || watch.checks == 1);
        let others = alive.map(|&(thread, _)| (thread, watch.checks));
        let others = others.chain([(MESH_THREAD, watch.responses)]);
        let counters = tunnel.heartbeats().into_iter().chain(others);
        match watch.heartbeats.stalled(counters, Instant::now()) {
            None => manager.alive(),
            Some((thread, stall)) => {
                let seconds = stall.as_secs();
                log!(ERROR, diagnostic!(E_RUN_HUNG, seconds), thread);
            }
        }
    }
}

impl Watch {
    /// Counts the mesh's response and sends the next request.
    fn ping_mesh(&mut self, mesh: &Mesh) {
        match self.pending.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(oneshot::error::TryRecvError::Empty)) => return,
            Some(Ok(_)) => self.responses += 1,
            Some(Err(oneshot::error::TryRecvError::Closed)) | None => {}
        }
        let (sender, receiver) = oneshot::channel();
        mesh.command(Command::Report(sender));
        self.pending = Some(receiver);
    }
}

/// Each thread's heartbeat counter and the time at which it last changed.
struct Heartbeats {
    timeout: Duration,
    seen: Vec<(&'static str, u64, Instant)>,
}

impl Heartbeats {
    fn new(timeout: Duration) -> Self {
        Heartbeats {
            timeout,
            seen: Vec::new(),
        }
    }

    /// Returns the longest-stalled thread and its stall time, if that exceeds the timeout.
    fn stalled(
        &mut self,
        counters: impl IntoIterator<Item = (&'static str, u64)>,
        now: Instant,
    ) -> Option<(&'static str, Duration)> {
        for (thread, count) in counters {
            match self.seen.iter_mut().find(|(known, ..)| *known == thread) {
                Some((_, before, since)) if *before != count => {
                    *before = count;
                    *since = now;
                }
                Some(_) => {}
                None => self.seen.push((thread, count, now)),
            }
        }
        let stall = |(thread, _, since): &(&'static str, u64, Instant)| {
            (*thread, now.saturating_duration_since(*since))
        };
        let longest = self.seen.iter().map(stall).max_by_key(|(_, stall)| *stall);
        longest.filter(|(_, stall)| *stall > self.timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_single_stalled_thread() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut heartbeats = Heartbeats::new(Duration::from_secs(30));
        assert_eq!(heartbeats.stalled([("a", 0), ("b", 7)], at(0)), None);
        assert_eq!(heartbeats.stalled([("a", 1), ("b", 7)], at(30)), None);
        let stalled = heartbeats.stalled([("a", 2), ("b", 7)], at(31));
        assert_eq!(stalled, Some(("b", Duration::from_secs(31))));
        assert_eq!(
            heartbeats.stalled([("a", 3), ("b", 8)], at(45)),
            None,
            "it has recovered"
        );
    }
}

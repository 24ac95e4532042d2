//! Checks that the node can start pods, by starting one.
//!
//! A kubelet is Ready without a pause image, a CNI plugin or a working runc, and a new node has no
//! pod whose failure would show that. The test pod goes straight to containerd, so it needs no API
//! server, and uses the same mirrors, credentials, CNI configuration and runtime as any other.
//!
//! It runs once for each k3s process. Afterwards only containerd's log is polled, whose lines may
//! cause another check, but never a problem. The result has no effect on the lifecycle.

mod cri;
mod schedule;

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hepto_diagnostic::log;
use tokio::sync::oneshot::{self, error::TryRecvError};

use self::schedule::Schedule;
pub use self::schedule::Verdict;
use crate::last_logged_error::{Position, read_tail};
use crate::paths::{DATA_DIR, sandbox_path};

/// Relative to the sandbox's `/run`.
const SOCKET: &str = "k3s/containerd/containerd.sock";
/// Relative to k3s's data directory.
const LOG: &str = "agent/containerd/containerd.log";
const LOG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pod check of one k3s process.
pub(crate) struct PodCheck {
    socket: PathBuf,
    log: PathBuf,
    /// The end of the log at the last poll.
    log_position: Option<Position>,
    log_polled: Instant,
    schedule: Schedule,
    /// The result of the test pod that is starting.
    running: Option<oneshot::Receiver<io::Result<()>>>,
}

impl PodCheck {
    /// Takes the host PID of k3s. Returns `None` unless that runs its own containerd.
    pub fn new(k3s: i32, now: Instant) -> Option<PodCheck> {
        let socket = sandbox_path(k3s, "/run").join(SOCKET);
        if !socket.exists() {
            return None;
        }
        let log = sandbox_path(k3s, DATA_DIR).join(LOG);
        Some(PodCheck {
            socket,
            log_position: Position::end(&log),
            log,
            log_polled: now,
            schedule: Schedule::new(now),
            running: None,
        })
    }

    pub fn verdict(&self) -> &Verdict {
        self.schedule.verdict()
    }

    /// Collects a result, or starts a test pod on the current runtime if one is due.
    pub fn poll(&mut self, now: Instant) {
        if let Some(running) = &mut self.running {
            match running.try_recv() {
                Err(TryRecvError::Empty) => return,
                // The task has panicked. The check is still due.
                Err(TryRecvError::Closed) => {}
                Ok(result) => self.record(result, now),
            }
            self.running = None;
        }
        if now >= self.log_polled + LOG_POLL_INTERVAL {
            self.log_polled = now;
            self.read_log();
        }
        if self.schedule.is_due(now) {
            self.start_test_pod();
        }
    }

    fn start_test_pod(&mut self) {
        let (sender, receiver) = oneshot::channel();
        let socket = self.socket.clone();
        let time = SystemTime::now().duration_since(UNIX_EPOCH);
        let uid = format!("{:x}", time.unwrap_or_default().as_nanos());
        tokio::spawn(async move {
            // The receiver is gone if k3s has stopped in the meantime.
            let _ = sender.send(cri::run_test_pod(&socket, &uid).await);
        });
        self.running = Some(receiver);
    }

    fn record(&mut self, result: io::Result<()>, now: Instant) {
        let before = self.verdict().clone();
        match result {
            Ok(()) => self.schedule.on_pass(now),
            Err(error) => {
                tracing::debug!(%error, "the test pod has failed");
                self.schedule.on_failure(&error.to_string(), now);
            }
        }
        match (before, self.verdict()) {
            (Verdict::Failed(old), Verdict::Failed(new)) if old.message() == new.message() => {}
            (_, Verdict::Failed(problem)) => log!(WARN, problem),
            (Verdict::Failed(_), _) => tracing::info!("pods can start again"),
            _ => {}
        }
    }

    /// Matches the messages of containerd's internal/cri/instrument and internal/cri/server/events.go.
    fn read_log(&mut self) {
        let end = Position::end(&self.log);
        if end == self.log_position {
            return;
        }
        let text = read_tail(&self.log, self.log_position).unwrap_or_default();
        self.log_position = end;
        for line in text.lines().filter(|line| !line.contains(cri::POD_NAME)) {
            if line.contains("RunPodSandbox for") && line.contains(" failed, error") {
                self.schedule.on_other_failure();
            } else if line.contains("returns sandbox id") || line.contains("ImageCreate event") {
                self.schedule.on_sign_of_recovery();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    #[test]
    fn only_new_log_lines_of_other_pods_cause_a_check() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("containerd.log");
        let mut file = File::create(&log).unwrap();
        let now = Instant::now();
        let mut check = PodCheck {
            socket: PathBuf::new(),
            log,
            log_position: None,
            log_polled: now,
            schedule: Schedule::new(now),
            running: None,
        };
        let mut is_due_after = |check: &mut PodCheck, pod: &str, result: &str| {
            writeln!(file, r#"msg="RunPodSandbox for name:\"{pod}\" {result}""#).unwrap();
            check.read_log();
            check.schedule.is_due(now + Duration::from_secs(20))
        };
        check.record(Ok(()), now);
        assert!(!is_due_after(&mut check, cri::POD_NAME, "failed, error"));
        assert!(is_due_after(&mut check, "web", "failed, error"));
        check.schedule = Schedule::new(now);
        check.record(Ok(()), now);
        assert!(!is_due_after(&mut check, "web", "returns sandbox id"));

        for _ in 0..3 {
            check.record(Err(io::Error::other("failed to pull image \"a\"")), now);
        }
        assert!(!is_due_after(&mut check, "web", "failed, error"));
        assert!(is_due_after(&mut check, "web", "returns sandbox id"));
    }
}

//! Distinguishes a crash loop from the restarts that a container collects over its life.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::Timestamp;
use serde_json::Value;

use crate::object::time;

const MIN_RESTARTS: u64 = 3;
/// After a run of this length, the kubelet resets a container's backoff.
const STABLE_TIME: Duration = Duration::from_secs(600);
/// A container has recovered once it outlives its last run by this time.
const RECOVERY_MARGIN: Duration = Duration::from_secs(60);

/// By pod UID and container name: the restarts before the last reboot or stable run.
type OldRestarts = BTreeMap<(String, String), u64>;

/// The restarts that no longer count. Kubernetes reports only the total and the last exit.
#[derive(Clone, Default)]
pub struct CrashLoops {
    now: Timestamp,
    previous: OldRestarts,
    /// Has only the containers of this poll, so that deleted pods are forgotten.
    current: OldRestarts,
}

impl CrashLoops {
    pub(crate) fn next_poll(&self, now: Timestamp) -> CrashLoops {
        CrashLoops {
            now,
            previous: self.current.clone(),
            current: OldRestarts::new(),
        }
    }

    /// Takes a ContainerStatus, and returns whether that container is in a crash loop.
    ///
    /// Such a container is waiting, terminated and running in turn. It has recovered once it
    /// clearly outlives its last run.
    pub(crate) fn observe(&mut self, pod_uid: &str, status: &Value) -> bool {
        let exit = &status["lastState"]["terminated"];
        let finished = time(&exit["finishedAt"]);
        let last_run = time(&exit["startedAt"]).zip(finished);
        let last_run = last_run.map(|(start, end)| end.duration_since(start));
        let uptime = time(&status["state"]["running"]["startedAt"]);
        let uptime = uptime.map(|start| self.now.abs_diff(start));

        let name = status["name"].as_str().unwrap_or_default();
        let key = (pod_uid.to_owned(), name.to_owned());
        let restarts = status["restartCount"].as_u64().unwrap_or_default();
        // `Unknown` means that the node was restarted.
        let is_reset = exit["reason"] == "Unknown" || last_run.max(uptime) >= Some(STABLE_TIME);
        let old_restarts = match is_reset {
            true => restarts,
            false => self.previous.get(&key).copied().unwrap_or_default(),
        };
        if old_restarts > 0 {
            self.current.insert(key, old_restarts);
        }

        let is_looping = match uptime {
            Some(uptime) => last_run.is_some_and(|last_run| uptime < last_run + RECOVERY_MARGIN),
            // An init container that has completed is ready.
            None => finished.is_some() && status["ready"] != true,
        };
        is_looping && restarts.saturating_sub(old_restarts) >= MIN_RESTARTS
    }
}

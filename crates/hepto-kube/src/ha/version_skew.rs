//! Delays an agent's upgrade until the masters are upgraded. A kubelet's minor version must not be
//! newer than the API server's (Kubernetes version skew policy). The previous k3s keeps running
//! meanwhile.

use std::time::Duration;

use hepto_base::name::NodeName;
use tokio::time::{Instant, sleep};

use super::restart_lock::{API_TIMEOUT, LockStatus};
use crate::Master;
use crate::client::minor_version;
use crate::context::Context;
use crate::task::Updates;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until no responding master has an older minor version than `new`.
pub async fn run(context: Context, new: u32, updates: Updates<LockStatus>) {
    let start = Instant::now();
    let wait = async {
        loop {
            let status = decide(new, &versions(&context).await, start.elapsed());
            updates.send(status.clone());
            if status == LockStatus::Acquired {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    updates.until_cancelled(wait).await;
}

/// Decides from the minor versions of the responding masters.
fn decide(new: u32, versions: &[(NodeName, u32)], waited: Duration) -> LockStatus {
    let older = versions.iter().filter(|(_, running)| new > *running);
    let older: Vec<&str> = older.map(|(master, _)| master.as_str()).collect();
    match (older.is_empty(), versions.is_empty()) {
        (false, _) => LockStatus::Waiting(format!(
            "{} has Kubernetes 1.{new} too: masters are upgraded first",
            older.join(", ")
        )),
        // The wait is bounded, because this node's own k3s may be the problem.
        (true, true) if waited < API_TIMEOUT => LockStatus::Waiting("a master responds".into()),
        (true, _) => LockStatus::Acquired,
    }
}

/// Returns the minor version of each responding master.
async fn versions(context: &Context) -> Vec<(NodeName, u32)> {
    let masters: Vec<Master> = context
        .state
        .read(|state| state.other_masters().cloned().collect());
    let mut versions = Vec::new();
    for Master { name, api, .. } in masters {
        if let Ok(Some(minor)) = minor_version(&context.client_for(api.as_slice())).await {
            versions.push((name, minor));
        }
    }
    versions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::name;

    #[test]
    fn agent_upgrades_once_no_master_is_older() {
        let both = [(name("mars"), 37), (name("venus"), 36)];
        let LockStatus::Waiting(condition) = decide(37, &both, 10 * API_TIMEOUT) else {
            panic!("venus is older");
        };
        assert!(condition.starts_with("venus has Kubernetes 1.37 too"));
        assert_eq!(decide(37, &both[..1], Duration::ZERO), LockStatus::Acquired);
        assert_ne!(decide(37, &[], API_TIMEOUT / 2), LockStatus::Acquired);
        assert_eq!(decide(37, &[], API_TIMEOUT), LockStatus::Acquired);
    }
}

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
/// Interval between checks until a master has responded. None does just after a reload.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until no responding master has an older minor version than `new`. It reports
/// [`LockStatus::Waiting`] only for such a master, so that status means an unbounded wait.
pub async fn run(context: Context, new: u32, updates: Updates<LockStatus>) {
    let wait = async {
        let mut known = first_versions(&context).await;
        while let Some(condition) = obstacle(new, &known) {
            updates.send(LockStatus::Waiting(condition));
            sleep(POLL_INTERVAL).await;
            let current = versions(&context).await;
            // An outage does not upgrade a master.
            if !current.is_empty() {
                known = current;
            }
        }
        updates.send(LockStatus::Acquired);
    };
    updates.until_cancelled(wait).await;
}

/// Waits for a master's response. The wait is bounded, because this node's own k3s may be the
/// problem.
async fn first_versions(context: &Context) -> Vec<(NodeName, u32)> {
    let start = Instant::now();
    loop {
        let versions = versions(context).await;
        if !versions.is_empty() || start.elapsed() >= API_TIMEOUT {
            return versions;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Names the masters that are older than `new`, in a phrase that follows "waits until".
fn obstacle(new: u32, versions: &[(NodeName, u32)]) -> Option<String> {
    let older = versions.iter().filter(|(_, running)| new > *running);
    let older = older
        .map(|(master, _)| master.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    (!older.is_empty())
        .then(|| format!("{older} has Kubernetes 1.{new} too: masters are upgraded first"))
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

//! Promotes etcd learners promptly. A joining master is a learner: it receives data but does not
//! vote. Its API server starts, and etcd accepts the next learner, only after the promotion. k3s
//! checks every 15 s (`manageLearners` in its pkg/etcd), so the serving masters request the
//! promotion every second while a master joins.
//!
//! etcd promotes a learner that has nearly caught up, without checking that it is still online.
//! With two voters, both are needed for a quorum. So only learners that the mesh reaches are
//! promoted.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::name::NodeName;
use http::Request;
use http::header::CONTENT_TYPE;
use kube::Client;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::member::MemberList;
use crate::Error;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// k3s removes a learner that has made no progress for this long.
const LEARNER_STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Promotes the learners among `joining`. Exits after a while without learners: a master that is
/// merely unready is already a voter. `etcd` is a client for etcd's JSON gateway.
pub async fn run(etcd: &Client, joining: &BTreeSet<NodeName>) {
    let mut last = Instant::now();
    while last.elapsed() < LEARNER_STALL_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        match promote_once(etcd, joining).await {
            Ok(false) => {}
            Ok(true) => last = Instant::now(),
            Err(error) => tracing::debug!(
                why = error.to_string(),
                "a joining master is waiting for k3s to promote it to a voting etcd member"
            ),
        }
    }
}

/// Tries to promote each learner once. Returns whether there was one.
async fn promote_once(etcd: &Client, joining: &BTreeSet<NodeName>) -> Result<bool, Error> {
    let list: MemberList = call(etcd, "list", &json!({})).await?;
    let learners = list.learners(joining);
    for learner in &learners {
        call::<Value>(etcd, "promote", &json!({ "ID": learner.id })).await?;
        tracing::info!(master = learner.node(), "it has joined as a voting member");
    }
    Ok(!learners.is_empty())
}

/// Calls a method of etcd's `Cluster` service.
async fn call<T: DeserializeOwned>(etcd: &Client, method: &str, body: &Value) -> kube::Result<T> {
    let request = Request::post(format!("/v3/cluster/member/{method}"))
        .header(CONTENT_TYPE, "application/json")
        .body(body.to_string().into_bytes());
    etcd.request(request.map_err(kube::Error::HttpError)?).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::names;

    #[test]
    fn only_reachable_started_learners_are_selected() {
        let list = json!({ "header": { "member_id": "1" }, "members": [
            { "ID": "1", "name": "mars-1a2b3c4d", "peerURLs": ["https://10.98.0.1:2380"] },
            { "ID": "16027372034234170115", "name": "big-venus-1a2b3c4d", "isLearner": true },
            { "ID": "3", "isLearner": true },
        ] });
        let list: MemberList = serde_json::from_value(list).expect("members");
        let learners = |reachable| -> Vec<Value> {
            let learners = list.learners(&names(reachable)).into_iter();
            learners.map(|learner| learner.id.clone()).collect()
        };
        assert_eq!(learners("mars big-venus"), ["16027372034234170115"]);
        assert!(learners("mars pluto").is_empty());
    }
}

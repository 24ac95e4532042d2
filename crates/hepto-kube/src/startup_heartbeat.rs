//! Speeds up k3s's startup with extra node heartbeats.
//!
//! k3s enforces network policies, and on an agent sends READY, only once the node's `Ready`
//! condition has a heartbeat newer than its start (`Run` in its pkg/agent/netpol). The kubelet
//! writes one every five minutes. Each writes a whole Node object to the masters' disks, so the
//! kubelet keeps that interval, and this module writes a few more during startup.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::backoff::Failures;
use crate::client::patch_status;
use crate::context::Context;
use crate::ready::means_ready;
use crate::state::State;

/// Delay before each heartbeat. k3s does not signal when it starts to wait; that is usually just
/// after the node gets a pod CIDR.
const DELAYS_SECS: [u64; 7] = [1, 2, 2, 4, 8, 16, 32];
const KUBELET_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes the heartbeats. Kubernetes treats each as proof that the kubelet is alive, so
/// `is_kubelet_alive` is checked first.
pub async fn run<F: Future<Output = bool>>(context: &Context, is_kubelet_alive: impl Fn() -> F) {
    let patch = |state: &State| heartbeat_patch(state.own_node()?, Timestamp::now());
    for delay in DELAYS_SECS.map(Duration::from_secs) {
        sleep(delay).await;
        let mut backoff = Failures::default();
        loop {
            context.state.wait(|state| patch(state).is_some()).await;
            if is_kubelet_alive().await
                && let Some(patch) = context.state.read(patch)
            {
                match patch_status(&context.nodes(), &context.target.node, &patch).await {
                    Ok(_) => break,
                    Err(error) => tracing::trace!(%error, "the node has no heartbeat yet"),
                }
            }
            sleep(backoff.fail()).await;
        }
    }
}

/// Checks the kubelet's `/healthz`, which is plain HTTP.
pub async fn is_kubelet_healthy(address: SocketAddr) -> bool {
    let Ok(uri) = format!("http://{address}/healthz").parse() else {
        return false;
    };
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let response = timeout(KUBELET_TIMEOUT, client.get(uri)).await;
    matches!(response, Ok(Ok(response)) if response.status().is_success())
}

/// Returns a merge patch that changes only the heartbeat time, or `None` if the node is not Ready
/// or has no pod network. The API server rejects it if the Node has changed in the meantime.
fn heartbeat_patch(node: &Node, now: Timestamp) -> Option<Value> {
    node.spec.as_ref()?.pod_cidr.as_ref()?;
    let mut conditions = node.status.as_ref()?.conditions.clone()?;
    let mut all = conditions.iter_mut();
    let ready = all.find(|condition| means_ready(&condition.type_, &condition.status))?;
    ready.last_heartbeat_time = Some(Time(now));
    Some(json!({
        "metadata": { "resourceVersion": node.metadata.resource_version },
        "status": { "conditions": conditions },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_updates_only_heartbeat_of_ready_node() {
        const EARLIER: &str = "1969-01-01T00:00:00Z";
        let status = |ready: &str, time: &str| {
            json!({ "conditions": [
                { "type": "DiskPressure", "status": "True", "lastHeartbeatTime": EARLIER },
                { "type": "Ready", "status": ready, "lastHeartbeatTime": time },
            ] })
        };
        let metadata = json!({ "resourceVersion": "7" });
        let patch = |ready: &str, pods: Option<&str>| {
            let spec = json!({ "podCIDR": pods });
            let node =
                json!({ "metadata": metadata, "spec": spec, "status": status(ready, EARLIER) });
            let node = serde_json::from_value(node).unwrap();
            heartbeat_patch(&node, Timestamp::UNIX_EPOCH)
        };
        let expected =
            json!({ "metadata": metadata, "status": status("True", "1970-01-01T00:00:00Z") });
        assert_eq!(patch("True", Some("10.42.0.0/24")), Some(expected));
        assert_eq!(patch("Unknown", Some("10.42.0.0/24")), None);
        assert_eq!(patch("True", None), None);
    }
}

//! Evicts the pods of a node, and watches them terminate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::Config;
use kube::{Api, Client, ResourceExt};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Drained, Error};
use crate::client::within;
use crate::error::{CONFLICT, NOT_FOUND, TOO_MANY_REQUESTS};
use crate::node_cache::Watch;
use crate::pod::{evict_params, has_finished, on_node, qualified_name};

/// Interval between attempts to evict a pod.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive errors after which the drain stops waiting for a pod. A disruption budget that
/// forbids the eviction is not an error.
const MAX_EVICTION_FAILURES: u32 = 3;
/// A request gets this long even if the deadline is sooner.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const NOT_REQUESTED: &str = "timed out before its eviction was requested";
const TERMINATING: &str = "it is still terminating";

/// The progress of one pod's eviction.
#[derive(Debug, Default)]
struct Attempts {
    is_accepted: bool,
    failures: u32,
    last_rejection: Option<String>,
}

impl Attempts {
    fn record(&mut self, result: Result<(), crate::Error>) {
        match result {
            Err(error) if !matches!(error.status(), Some(NOT_FOUND | CONFLICT)) => {
                self.failures = match error.status() {
                    Some(TOO_MANY_REQUESTS) => 0,
                    // Such as the error for a pod under two disruption budgets.
                    _ => self.failures + 1,
                };
                self.last_rejection = Some(match error {
                    crate::Error::Status { message, .. } => message,
                    error => error.to_string(),
                });
            }
            _ => {
                self.is_accepted = true;
                self.failures = 0;
            }
        }
    }

    /// Returns why the pod is still on the node.
    fn reason(&self) -> &str {
        if self.is_accepted {
            TERMINATING
        } else {
            self.last_rejection.as_deref().unwrap_or(NOT_REQUESTED)
        }
    }
}

/// Evicts pods until they are gone, the rest keeps failing, or `deadline` passes.
pub(super) async fn evict_all(
    client: &Client,
    node: &str,
    deadline: Instant,
    on_evict: &(dyn Fn(&str) + Sync),
) -> Result<Drained, Error> {
    let (mut watch, mut pods) = list_and_watch(client, node, deadline).await?;
    let mut attempts = BTreeMap::<String, Attempts>::new();
    loop {
        let (evictable, unmanaged) = partition(&pods);
        let mut remaining = BTreeMap::new();
        let mut can_progress = false;
        for pod in evictable {
            let name = qualified_name(pod);
            let attempts = attempts.entry(name.clone()).or_default();
            attempts.is_accepted |= pod.metadata.deletion_timestamp.is_some();
            if !attempts.is_accepted && Instant::now() < deadline {
                attempts.record(evict(client, pod, deadline).await);
                if attempts.is_accepted {
                    on_evict(&name);
                }
            }
            can_progress |= attempts.is_accepted || attempts.failures < MAX_EVICTION_FAILURES;
            remaining.insert(name, attempts.reason().to_owned());
        }
        if !can_progress || Instant::now() >= deadline {
            let evicted = attempts
                .into_keys()
                .filter(|name| !remaining.contains_key(name));
            return Ok(Drained {
                evicted: evicted.collect(),
                remaining,
                unmanaged,
            });
        }
        let retry_at = deadline.min(Instant::now() + RETRY_INTERVAL);
        while !partition(&pods).0.is_empty() {
            match timeout_at(retry_at, watch.next()).await {
                Ok(Ok(current)) => pods = current,
                Ok(Err(_)) => {
                    sleep_until(retry_at).await;
                    (watch, pods) = list_and_watch(client, node, deadline).await?;
                    break;
                }
                Err(_) => break,
            }
        }
    }
}

async fn list_and_watch(
    client: &Client,
    node: &str,
    deadline: Instant,
) -> Result<(Watch<Pod>, Vec<Arc<Pod>>), Error> {
    let strip = |pod: &mut Pod| {
        pod.spec = None;
        pod.metadata.managed_fields = None;
    };
    let config = Config::default().fields(&on_node(node));
    let mut watch = Watch::new(Api::all(client.clone()), config, strip);
    let pods = within(request_timeout(deadline), watch.next()).await;
    Ok((watch, pods.map_err(Error::api("listing the node's pods"))?))
}

async fn evict(client: &Client, pod: &Pod, deadline: Instant) -> Result<(), crate::Error> {
    let api = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    let name = pod.name_any();
    let params = evict_params(pod.uid());
    let evicted = within(request_timeout(deadline), api.evict(&name, &params)).await;
    evicted.map(drop)
}

/// A slow API server must not use up the time that the pods need to terminate afterwards.
fn request_timeout(deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(Instant::now());
    remaining.max(MIN_REQUEST_TIMEOUT)
}

/// Returns the pods to evict, and the names of those without a controller.
fn partition(pods: &[Arc<Pod>]) -> (Vec<&Pod>, BTreeSet<String>) {
    let mut evictable = Vec::new();
    let mut unmanaged = BTreeSet::new();
    for pod in pods {
        let mut owners = pod.owner_references().iter();
        let owner = owners.find(|owner| owner.controller == Some(true));
        let is_static = pod
            .annotations()
            .contains_key("kubernetes.io/config.mirror");
        match owner.map(|owner| owner.kind.as_str()) {
            _ if has_finished(pod) || is_static => {}
            Some("DaemonSet") => {}
            Some(_) => evictable.push(&**pod),
            None => drop(unmanaged.insert(qualified_name(pod))),
        }
    }
    (evictable, unmanaged)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::fixture::object;

    #[test]
    fn only_controller_managed_pods_are_evicted() {
        let pod = |name: &str, owner: Option<&str>, phase: &str, mirror: bool| {
            let owners = owner.map(|kind| json!([{ "kind": kind, "controller": true }]));
            let annotations = mirror.then(|| json!({ "kubernetes.io/config.mirror": "x" }));
            json!({
                "metadata": { "name": name, "namespace": "n", "ownerReferences": owners, "annotations": annotations },
                "spec": {}, "status": { "phase": phase },
            })
        };
        let pods = [
            pod("web", Some("ReplicaSet"), "Running", false),
            pod("db", Some("StatefulSet"), "Pending", false),
            pod("log", Some("DaemonSet"), "Running", false),
            pod("job", Some("Job"), "Succeeded", false),
            pod("static", Some("Node"), "Running", true),
            pod("lonely", None, "Running", false),
        ];
        let pods = pods.map(|pod| Arc::new(object(pod)));
        let (evictable, unmanaged) = partition(&pods);
        let evictable: Vec<_> = evictable.into_iter().map(qualified_name).collect();
        assert_eq!(evictable, ["n/web", "n/db"]);
        assert_eq!(unmanaged.into_iter().collect::<Vec<_>>(), ["n/lonely"]);
    }
}

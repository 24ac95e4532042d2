//! Draining and uncordoning, and the volumes that a drain warns about.

use std::time::Duration;

use hepto_diagnostic::Code;
use serde_json::json;
use tokio::time::Instant;

use super::fixture::{TestNode, api, cluster, pass, reject};
use super::mock::{Cluster, Fault};
use crate::drain::{Drained, Initiator, initiator};
use crate::{K3sState, Registration, Role, node_local_volumes};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the agent pluto with the pods `n/db` and `n/web`.
fn start() -> (Cluster, TestNode) {
    let cluster = cluster("pluto");
    for (name, node) in [("db", "pluto"), ("web", "pluto"), ("elsewhere", "mars")] {
        let owner = json!({ "kind": "ReplicaSet", "controller": true });
        let metadata = json!({ "namespace": "n", "ownerReferences": [owner] });
        let pod = json!({ "metadata": metadata, "spec": { "nodeName": node } });
        cluster.put(&format!("pods/{name}"), pod);
    }
    let agent = TestNode::start(&cluster, "pluto", "mars");
    (cluster, agent)
}

async fn drain(node: &TestNode) -> Drained {
    node.kube.drain(TIMEOUT).recv().await.unwrap().unwrap()
}

fn is_cordoned(cluster: &Cluster) -> bool {
    cluster.get("nodes/pluto")["spec"]["unschedulable"] == true
}

async fn restart(node: &TestNode) {
    node.kube.set_k3s_state(K3sState::Stopped);
    pass(1).await;
    node.kube.set_k3s_state(K3sState::Healthy);
    pass(1).await;
}

#[tokio::test(start_paused = true)]
async fn cordon_of_a_stop_is_removed_before_the_node_is_ready_again() {
    let (cluster, agent) = start();
    assert_eq!(
        drain(&agent).await.evicted.into_iter().collect::<Vec<_>>(),
        ["n/db", "n/web"]
    );
    // A probe that started before the drain.
    agent.kube.set_k3s_state(K3sState::Healthy);
    pass(5).await;
    assert!(is_cordoned(&cluster));
    cluster.inject("PATCH", reject(403));
    restart(&agent).await;
    let Registration::Cordoned(Some(error)) = agent.kube.report().registration else {
        panic!("the node is still cordoned");
    };
    assert_eq!(error.code(), Code::E_DRAIN_API);
    cluster.clear("PATCH");
    pass(2).await;
    assert!(!is_cordoned(&cluster));
    assert_eq!(agent.kube.report().registration, Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn owners_drain_outlasts_a_restart() {
    let (cluster, agent) = start();
    let client = &agent.context.client;
    let target = &agent.context.target;
    let by_owner = crate::drain::drain(client, target, Initiator::Owner, TIMEOUT, &|_| {});
    by_owner.await.unwrap();
    drain(&agent).await;
    restart(&agent).await;
    assert!(is_cordoned(&cluster));
    assert_eq!(agent.kube.report().registration, Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn administrators_cordon_outlasts_a_restart() {
    let (cluster, agent) = start();
    let entry =
        json!({ "manager": "kubectl", "fieldsV1": { "f:spec": { "f:unschedulable": {} } } });
    let cordon =
        json!({ "metadata": { "managedFields": [entry] }, "spec": { "unschedulable": true } });
    cluster.patch("nodes/pluto", cordon);
    drain(&agent).await;
    restart(&agent).await;
    assert!(is_cordoned(&cluster));
    assert_eq!(initiator(agent.directory.path()), None);
}

#[tokio::test(start_paused = true)]
async fn disruption_budget_is_retried_until_the_deadline() {
    let (cluster, agent) = start();
    cluster.inject("db/eviction", reject(429));
    let start = Instant::now();
    let drained = drain(&agent).await;
    assert_eq!(start.elapsed().as_secs(), TIMEOUT.as_secs());
    assert_eq!(
        drained.remaining,
        [("n/db".into(), "error 429".into())].into()
    );
    assert_eq!(drained.evicted.into_iter().collect::<Vec<_>>(), ["n/web"]);
    assert_eq!(cluster.count("GET /api/v1/pods"), 2, "one list, one watch");
}

#[tokio::test(start_paused = true)]
async fn failing_eviction_does_not_hold_up_the_drain() {
    let (cluster, agent) = start();
    cluster.inject("db/eviction", reject(500));
    let start = Instant::now();
    assert_eq!(drain(&agent).await.remaining["n/db"], "error 500");
    assert!(start.elapsed() < Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn drain_survives_an_expired_watch() {
    let (cluster, agent) = start();
    cluster.inject("db/eviction", Fault::Respond(201, json!({})));
    let mut task = agent.kube.drain(TIMEOUT);
    pass(5).await;
    cluster.expire_watches();
    cluster.delete("pods/db");
    assert_eq!(task.recv().await.unwrap().unwrap().evicted.len(), 2);
    assert_eq!(cluster.count("db/eviction"), 1);
}

#[tokio::test(start_paused = true)]
async fn agent_finds_its_volumes_without_listing_them() {
    let (cluster, agent) = start();
    let source = json!({ "persistentVolumeClaim": { "claimName": "data" } });
    cluster.patch("pods/db", json!({ "spec": { "volumes": [source] } }));
    let claim = json!({ "spec": { "volumeName": "pvc-1" } });
    cluster.put("persistentvolumeclaims/data", claim);
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["pluto"] }] });
    let volume = json!({ "spec": {
        "claimRef": { "namespace": "n", "name": "data" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
    } });
    cluster.put("persistentvolumes/pvc-1", volume);
    let query = |role| node_local_volumes::query(&agent.context.client, role, "pluto");
    let volumes = query(Role::Agent).await.unwrap();
    assert_eq!(volumes["n/data"].pods, ["n/db".into()].into());
    assert_eq!(cluster.count("persistentvolumes?"), 0);
    assert_eq!(query(Role::Master).await.unwrap(), volumes);
}

#[tokio::test(start_paused = true)]
async fn late_eviction_spares_a_new_pod_of_the_same_name() {
    let (cluster, agent) = start();
    cluster.inject("db/eviction", Fault::Delay(Duration::from_secs(5)));
    let mut task = agent.kube.drain(TIMEOUT);
    pass(1).await;
    cluster.delete("pods/db");
    cluster.put("pods/db", json!({ "spec": { "nodeName": "mars" } }));
    assert_eq!(task.recv().await.unwrap().unwrap().evicted.len(), 2);
    assert!(cluster.get("pods/db").is_object());
}

#[tokio::test(start_paused = true)]
async fn drain_resumes_its_watch_when_the_master_is_lost() {
    let (cluster, agent) = start();
    cluster.inject("db/eviction", Fault::Respond(201, json!({})));
    let mut task = agent.kube.drain(TIMEOUT);
    pass(5).await;
    cluster.freeze(api("mars"));
    agent.set_live("mars", false);
    cluster.delete("pods/db");
    assert_eq!(task.recv().await.unwrap().unwrap().evicted.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn slow_cordon_does_not_extend_the_drain() {
    let (cluster, agent) = start();
    cluster.inject("PATCH", Fault::Delay(TIMEOUT));
    let start = Instant::now();
    let mut task = agent.kube.drain(Duration::from_secs(15));
    assert!(task.recv().await.unwrap().is_err());
    assert_eq!(start.elapsed().as_secs(), 15);
}

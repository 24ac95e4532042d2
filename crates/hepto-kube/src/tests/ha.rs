//! The restart lock, former masters and version skew.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::fixture::{THREE_MASTERS, TestNode, api, cluster, label, names, pass};
use super::mock::{Cluster, Fault};
use crate::Task;
use crate::ha::{EtcdClient, LockStatus};
use crate::node::{CONTROL_PLANE_LABEL, ETCD_LABEL};

const LEASE: &str = "leases/hepto-masters";

fn member(name: &str) -> Value {
    let url = format!("https://{}:2380", api(name).ip());
    json!({ "name": format!("{name}-1a2b3c4d"), "peerURLs": [url] })
}

fn set_members(cluster: &Cluster, members: &[Value]) {
    let list = json!({ "members": members });
    cluster.inject("member/list", Fault::Respond(200, list));
}

fn etcd_cluster() -> Cluster {
    let cluster = cluster(THREE_MASTERS);
    let members: Vec<_> = THREE_MASTERS.split(' ').map(member).collect();
    set_members(&cluster, &members);
    cluster
}

/// In the mock, a node's etcd has the address of its API server.
fn lock_restart(node: &TestNode) -> Task<LockStatus> {
    let etcd = node.context.client_for([node.context.target.local_api]);
    node.kube.lock_restart(EtcdClient(etcd))
}

async fn assert_waits_for(lock: &mut Task<LockStatus>, prefix: &str) {
    let status = lock.recv().await.unwrap();
    let is_expected = matches!(&status, LockStatus::Waiting(reason) if reason.starts_with(prefix));
    assert!(is_expected, "{status:?}");
}

/// Returns the seconds until the next update, which must be `Acquired`.
async fn time_to_acquire(lock: &mut Task<LockStatus>) -> u64 {
    let start = Instant::now();
    assert_eq!(lock.recv().await, Some(LockStatus::Acquired));
    start.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn masters_restart_one_at_a_time() {
    let cluster = etcd_cluster();
    let [mars, venus] =
        ["mars", "venus"].map(|name| TestNode::start(&cluster, name, THREE_MASTERS));
    let mut first = lock_restart(&mars);
    assert_eq!(time_to_acquire(&mut first).await, 0);
    let mut second = lock_restart(&venus);
    assert_waits_for(&mut second, "mars has finished").await;
    // mars renews the Lease through the other masters while its k3s is down.
    cluster.stop(api("mars"));
    pass(300).await;
    assert_eq!(cluster.get(LEASE)["spec"]["holderIdentity"], "mars");
    drop(first);
    assert_waits_for(&mut second, "mars serves").await;
    cluster.clear(api("mars"));
    assert!(time_to_acquire(&mut second).await <= 2);
}

/// Earlier releases write the Lease in this form every 10 s, and take it after 60 s unchanged.
#[tokio::test(start_paused = true)]
async fn lock_interoperates_with_an_earlier_release() {
    let cluster = etcd_cluster();
    let renew = || {
        let time = "2026-01-01T00:00:00.000000Z";
        let spec =
            json!({ "holderIdentity": "venus", "leaseDurationSeconds": 60, "renewTime": time });
        cluster.put(LEASE, json!({ "spec": spec }));
    };
    renew();
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    let mut lock = lock_restart(&mars);
    assert_waits_for(&mut lock, "venus has finished").await;
    for _ in 0..20 {
        pass(10).await;
        renew();
    }
    assert!((60..=64).contains(&time_to_acquire(&mut lock).await));
    assert_eq!(cluster.get(LEASE)["spec"]["leaseDurationSeconds"], 60);
    cluster.lock().log.clear();
    pass(61).await;
    assert_eq!(cluster.count("leases/hepto-masters?"), 6, "renewals");
    drop(lock);
    pass(1).await;
    assert!(cluster.get(LEASE)["spec"]["holderIdentity"].is_null());
}

#[tokio::test(start_paused = true)]
async fn waits_for_the_lock_are_bounded() {
    let cluster = etcd_cluster();
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    cluster.stop(api("ceres"));
    let mut lock = lock_restart(&mars);
    assert_waits_for(&mut lock, "ceres serves").await;
    assert_eq!(time_to_acquire(&mut lock).await, 900);
    cluster.stop(api("mars"));
    let mut lock = lock_restart(&mars);
    assert_waits_for(&mut lock, "it serves again").await;
    assert_eq!(time_to_acquire(&mut lock).await, 180);
    cluster.stop(api("venus"));
    let mut lock = lock_restart(&mars);
    assert_waits_for(&mut lock, "it serves again").await;
    assert_eq!(time_to_acquire(&mut lock).await, 180);
}

#[tokio::test(start_paused = true)]
async fn briefly_unready_master_does_not_restart_beside_the_holder() {
    let cluster = etcd_cluster();
    let [mars, venus] =
        ["mars", "venus"].map(|name| TestNode::start(&cluster, name, THREE_MASTERS));
    let mut first = lock_restart(&mars);
    assert_eq!(time_to_acquire(&mut first).await, 0);
    cluster.stop(api("mars"));
    cluster.stop(api("venus"));
    let mut second = lock_restart(&venus);
    assert_waits_for(&mut second, "it serves again").await;
    pass(30).await;
    cluster.clear(api("venus"));
    assert_waits_for(&mut second, "mars has finished").await;
}

#[tokio::test(start_paused = true)]
async fn broken_master_restarts_while_the_holder_waits_for_it() {
    let cluster = etcd_cluster();
    let [mars, venus] =
        ["mars", "venus"].map(|name| TestNode::start(&cluster, name, THREE_MASTERS));
    cluster.stop(api("venus"));
    let mut first = lock_restart(&mars);
    assert_waits_for(&mut first, "venus serves").await;
    let mut second = lock_restart(&venus);
    assert_waits_for(&mut second, "it serves again").await;
    assert_eq!(time_to_acquire(&mut second).await, 10);
}

#[tokio::test(start_paused = true)]
async fn lock_waits_for_a_joining_master() {
    let cluster = etcd_cluster();
    let mut learner = member("venus");
    learner["isLearner"] = true.into();
    set_members(&cluster, &[member("mars"), learner]);
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    assert_waits_for(&mut lock_restart(&mars), "venus serves").await;
}

#[tokio::test(start_paused = true)]
async fn lock_does_not_wait_for_a_master_that_is_no_member() {
    let cluster = etcd_cluster();
    set_members(&cluster, &[member("mars"), member("venus")]);
    cluster.put(LEASE, json!({ "spec": { "holderIdentity": "ceres" } }));
    cluster.stop(api("ceres"));
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    assert_eq!(time_to_acquire(&mut lock_restart(&mars)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn former_master_loses_its_labels_and_pods_once_it_has_left_etcd() {
    let cluster = cluster(THREE_MASTERS);
    let labels = json!({ ETCD_LABEL: "true", CONTROL_PLANE_LABEL: "true" });
    for name in THREE_MASTERS.split(' ') {
        cluster.set(&format!("nodes/{name}"), "metadata.labels", labels.clone());
    }
    let spec = json!({
        "nodeName": "ceres", "nodeSelector": { CONTROL_PLANE_LABEL: "true" }, "containers": [],
    });
    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "a", "uid": "a", "controller": true });
    let metadata = json!({ "namespace": "kube-system", "ownerReferences": [owner] });
    cluster.put(
        "pods/operator",
        json!({ "metadata": metadata, "spec": spec }),
    );
    let metadata = json!({ "namespace": "kube-system" });
    cluster.put("pods/bare", json!({ "metadata": metadata, "spec": spec }));
    let mars = TestNode::start(&cluster, "mars", "mars");
    for members in [None, Some(names(THREE_MASTERS))] {
        mars.kube.set_etcd_members(members);
        pass(60).await;
        assert_eq!(label(&cluster, "ceres", CONTROL_PLANE_LABEL), "true");
    }

    mars.kube.set_etcd_members(Some(names("mars venus")));
    pass(60).await;
    assert!(label(&cluster, "ceres", CONTROL_PLANE_LABEL).is_null());
    assert_eq!(label(&cluster, "venus", ETCD_LABEL), "true");
    assert!(cluster.count("operator/eviction") > 0);
    assert_eq!(cluster.count("bare/eviction"), 0);
    let problems = mars.kube.report().problems;
    assert!(problems[0].message().contains("kube-system/bare"));

    cluster.delete("pods/bare");
    pass(120).await;
    assert_eq!(mars.kube.report().problems, []);
    let annotations = &cluster.get("nodes/ceres")["metadata"]["annotations"];
    assert!(annotations["hepto-node/demoted-at"].is_null());
}

#[tokio::test(start_paused = true)]
async fn agent_waits_for_the_last_master_to_be_upgraded() {
    let cluster = etcd_cluster();
    let agent = TestNode::start(&cluster, "pluto", THREE_MASTERS);
    let old = format!("{} GET /version", api("ceres"));
    cluster.inject(
        &old,
        Fault::Respond(200, json!({ "gitVersion": "v1.35.9+k3s1" })),
    );
    let mut task = agent.kube.wait_for_masters(async { 36 });
    assert_waits_for(&mut task, "ceres has Kubernetes 1.36 too").await;
    cluster.clear(&old);
    assert_eq!(time_to_acquire(&mut task).await, 5);
}

#[tokio::test(start_paused = true)]
async fn agent_keeps_waiting_while_an_older_master_is_offline() {
    let (cluster, agent) = TestNode::in_cluster("mars pluto", "pluto", "mars");
    let mut task = agent.kube.wait_for_masters(async { 99 });
    assert_waits_for(&mut task, "mars has Kubernetes 1.99 too").await;
    cluster.stop(api("mars"));
    let update = timeout(Duration::from_secs(3600), task.recv()).await;
    assert!(update.is_err(), "{update:?}");
}

/// `reload --wait` would return at `Waiting`, before the upgrade has been tried.
#[tokio::test(start_paused = true)]
async fn agent_reports_no_wait_before_a_master_has_responded() {
    let (cluster, agent) = TestNode::in_cluster("mars pluto", "pluto", "mars");
    cluster.stop(api("mars"));
    let mut task = agent.kube.wait_for_masters(async { 36 });
    assert_eq!(time_to_acquire(&mut task).await, 180);
    let mut task = agent.kube.wait_for_masters(async { 36 });
    pass(10).await;
    cluster.clear(api("mars"));
    assert!(time_to_acquire(&mut task).await <= 1);
}

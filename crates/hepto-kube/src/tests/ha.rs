//! The restart lock, leaving etcd, learner promotion and version skew.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hepto_diagnostic::text;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::fixture::{THREE_MASTERS, TestNode, api, cluster, label, names, pass};
use super::mock::{Cluster, Fault};
use crate::ha::{Datastore, LocalMember, LockStatus, Progress, learner};
use crate::{Role, Task};

const LEASE: &str = "leases/hepto-masters";
const ETCD_LABEL: &str = "node-role.kubernetes.io/etcd";

fn etcd_cluster() -> Cluster {
    let cluster = cluster(THREE_MASTERS);
    for name in THREE_MASTERS.split(' ') {
        let member = json!({
            "metadata": {
                "labels": { ETCD_LABEL: "true" },
                "annotations": { "etcd.k3s.cattle.io/node-name": format!("{name}-1a2b3c4d") },
            },
            "status": { "conditions": [{ "type": "EtcdIsVoter", "status": "True" }] },
        });
        cluster.patch(&format!("nodes/{name}"), member);
    }
    cluster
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
    let mut first = mars.kube.lock_restart();
    assert_eq!(time_to_acquire(&mut first).await, 0);
    let mut second = venus.kube.lock_restart();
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
    let mut lock = mars.kube.lock_restart();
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
    let mut lock = mars.kube.lock_restart();
    assert_waits_for(&mut lock, "ceres serves").await;
    assert_eq!(time_to_acquire(&mut lock).await, 900);
    cluster.stop(api("mars"));
    let mut lock = mars.kube.lock_restart();
    assert_waits_for(&mut lock, "it serves again").await;
    assert_eq!(time_to_acquire(&mut lock).await, 180);
    cluster.stop(api("venus"));
    let mut lock = mars.kube.lock_restart();
    assert_waits_for(&mut lock, "the cluster's API responds").await;
    assert_eq!(time_to_acquire(&mut lock).await, 180);
}

#[tokio::test(start_paused = true)]
async fn briefly_unready_master_does_not_restart_beside_the_holder() {
    let cluster = etcd_cluster();
    let [mars, venus] =
        ["mars", "venus"].map(|name| TestNode::start(&cluster, name, THREE_MASTERS));
    let mut first = mars.kube.lock_restart();
    assert_eq!(time_to_acquire(&mut first).await, 0);
    cluster.stop(api("mars"));
    cluster.stop(api("venus"));
    let mut second = venus.kube.lock_restart();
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
    let mut first = mars.kube.lock_restart();
    assert_waits_for(&mut first, "venus serves").await;
    let mut second = venus.kube.lock_restart();
    assert_waits_for(&mut second, "it serves again").await;
    assert_eq!(time_to_acquire(&mut second).await, 10);
}

#[tokio::test(start_paused = true)]
async fn lock_waits_for_a_joining_master() {
    let cluster = etcd_cluster();
    let members = json!({ "members": [{ "name": "mars-1a2b3c4d" }, { "name": "pluto-1a2b3c4d" }] });
    cluster.inject("/db/info", Fault::Respond(200, members));
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    assert_waits_for(&mut mars.kube.lock_restart(), "pluto serves").await;
}

#[tokio::test(start_paused = true)]
async fn master_leaves_once_another_confirms_its_removal() {
    let cluster = etcd_cluster();
    let ceres = TestNode::start_as(Role::Master, &cluster, "ceres", "mars venus");
    let has_left = Arc::new(AtomicBool::new(false));
    let marker = has_left.clone();
    let mut task = ceres.kube.leave_etcd(Datastore {
        member: Box::new(|| LocalMember {
            name: "ceres-1a2b3c4d".into(),
            is_removed: false,
        }),
        record_left: Box::new(move || {
            marker.store(true, Ordering::Relaxed);
            Ok(())
        }),
    });
    let waiting = Progress::Waiting(text!(k3s_leaving_removal));
    assert_eq!(task.recv().await, Some(waiting));
    let annotations = &cluster.get("nodes/ceres")["metadata"]["annotations"];
    assert_eq!(annotations["etcd.k3s.cattle.io/remove"], "true");
    assert_eq!(cluster.get(LEASE)["spec"]["holderIdentity"], "ceres");
    assert!(!has_left.load(Ordering::Relaxed));
    let removed = json!({ "etcd.k3s.cattle.io/removed-node-name": "ceres-1a2b3c4d" });
    cluster.set("nodes/ceres", "metadata.annotations", removed);
    cluster.stop(api("ceres"));
    assert_eq!(task.recv().await, Some(Progress::Left));
    assert!(has_left.load(Ordering::Relaxed));
    assert!(label(&cluster, "ceres", ETCD_LABEL).is_null());
    assert!(cluster.get(LEASE)["spec"]["holderIdentity"].is_null());
}

#[tokio::test(start_paused = true)]
async fn learner_is_promoted_and_the_job_exits() {
    let cluster = etcd_cluster();
    let mars = TestNode::start(&cluster, "mars", THREE_MASTERS);
    let list = json!({ "members": [{ "ID": "7", "name": "pluto-1a2b3c4d", "isLearner": true }] });
    cluster.inject("member/list", Fault::Respond(200, list));
    cluster.inject("member/promote", Fault::Respond(200, json!({})));
    let etcd = mars.context.client_for([api("mars")]);
    let joining = names("pluto");
    let becomes_voter = async {
        pass(2).await;
        cluster.inject("member/list", Fault::Respond(200, json!({})));
    };
    tokio::join!(learner::run(&etcd, &joining), becomes_voter);
    assert!((1..=2).contains(&cluster.count("POST /v3/cluster/member/promote")));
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

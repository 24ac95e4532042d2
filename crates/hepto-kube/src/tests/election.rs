//! The election of the master that runs the cluster-wide controllers.

use std::time::Duration;

use super::fixture::{THREE_MASTERS, TestNode, api, cluster, label, pass, reject};
use super::mock::{Cluster, Fault};
use crate::K3sState;
use crate::node::ZONE;

const LEASE: &str = "leases/hepto-controllers";

fn start_masters(cluster: &Cluster) -> [TestNode; 3] {
    ["mars", "venus", "ceres"].map(|name| TestNode::start(cluster, name, THREE_MASTERS))
}

fn leaders(masters: &[TestNode]) -> Vec<&str> {
    let leaders = masters.iter().filter(|master| master.is_leader());
    leaders
        .map(|leader| leader.context.target.node.as_str())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn single_master_leads_without_a_lease() {
    let (cluster, master) = TestNode::in_cluster("mars", "mars", "mars");
    pass(600).await;
    assert!(master.is_leader());
    assert_eq!(cluster.count("leases"), 0);
}

#[tokio::test(start_paused = true)]
async fn leader_renews_twice_a_minute_and_standbys_read_once() {
    let cluster = cluster(THREE_MASTERS);
    let masters = start_masters(&cluster);
    pass(601).await;
    assert_eq!(leaders(&masters), ["mars"]);
    assert_eq!(cluster.count("PATCH /apis/coordination"), 20);
    let reads = |name| cluster.count(&format!("{} GET /apis/coordination", api(name)));
    assert_eq!(["mars", "venus", "ceres"].map(reads), [21, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn lease_excludes_a_master_that_does_not_see_the_leader() {
    let cluster = cluster(THREE_MASTERS);
    let masters = start_masters(&cluster);
    pass(1).await;
    masters[1].set_live("mars", false);
    pass(600).await;
    assert_eq!(leaders(&masters), ["mars"]);
    masters[0].kube.set_k3s_state(K3sState::Stopping);
    pass(6).await;
    assert_eq!(leaders(&masters), ["venus"], "the Lease was released");
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_before_its_successor_takes_over() {
    let cluster = cluster(THREE_MASTERS);
    let mut masters = start_masters(&cluster);
    pass(1).await;
    // mars can reach only its own API server, which has no quorum.
    cluster.freeze(api("mars"));
    masters[0].set_live("venus", false);
    masters[0].set_live("ceres", false);
    for master in &mut masters[1..] {
        master.set_live("mars", false);
    }
    for _ in 0..100 {
        pass(1).await;
        assert!(leaders(&masters).len() <= 1);
    }
    assert_eq!(leaders(&masters), ["venus"]);
}

/// mars runs an earlier release: it assigns zones while it is ready, and never takes the Lease.
#[tokio::test(start_paused = true)]
async fn later_master_defers_to_an_earlier_release() {
    let (cluster, venus) = TestNode::in_cluster(THREE_MASTERS, "venus", THREE_MASTERS);
    venus.set_homes(&[THREE_MASTERS]);
    pass(600).await;
    assert_eq!(
        cluster.get(LEASE)["spec"]["holderIdentity"],
        "venus/standby"
    );
    assert_eq!(cluster.count("PATCH /api/v1/nodes"), 0);
    venus.set_live("mars", false);
    pass(1).await;
    assert_eq!(label(&cluster, "venus", ZONE), "ceres");
    venus.set_live("mars", true);
    pass(1).await;
    assert!(!venus.is_leader());
    assert!(cluster.get(LEASE)["spec"]["holderIdentity"].is_null());
}

#[tokio::test(start_paused = true)]
async fn standby_leads_until_the_first_master_campaigns() {
    let cluster = cluster("mars venus ceres pluto");
    let masters = start_masters(&cluster);
    pass(1).await;
    masters[0].kube.set_k3s_state(K3sState::Running);
    for master in &masters {
        master.set_removed("pluto");
    }
    pass(100).await;
    assert!(leaders(&masters).is_empty());
    pass(100).await;
    assert_eq!(leaders(&masters).len(), 1);
    assert!(cluster.get("nodes/pluto").is_null());
    masters[0].kube.set_k3s_state(K3sState::Healthy);
    for _ in 0..10 {
        pass(31).await;
        assert_eq!(leaders(&masters), ["mars"]);
    }
}

#[tokio::test(start_paused = true)]
async fn losing_the_lease_cancels_a_running_reconcile() {
    let (cluster, mars) = TestNode::in_cluster(THREE_MASTERS, "mars", THREE_MASTERS);
    pass(18).await;
    cluster.inject("PATCH /api/v1/nodes", Fault::Delay(Duration::from_secs(8)));
    mars.set_homes(&["mars", "venus", "ceres"]);
    // The renewal at 30 s finds the new holder, during the second of three patches.
    cluster.set(LEASE, "spec.holderIdentity", "venus");
    pass(60).await;
    assert!(!mars.is_leader());
    assert_eq!(cluster.count("PATCH /api/v1/nodes"), 2);
    assert!(label(&cluster, "venus", ZONE).is_null());
    // The other holder never renews the Lease, so mars takes it back and completes the work.
    pass(90).await;
    assert_eq!(label(&cluster, "venus", ZONE), "venus");
}

#[tokio::test(start_paused = true)]
async fn short_api_outage_keeps_the_leader() {
    let (cluster, mars) = TestNode::in_cluster(THREE_MASTERS, "mars", THREE_MASTERS);
    pass(25).await;
    cluster.inject("leases", reject(500));
    pass(30).await;
    assert!(mars.is_leader());
    cluster.clear("leases");
    pass(20).await;
    assert!(mars.is_leader());
}

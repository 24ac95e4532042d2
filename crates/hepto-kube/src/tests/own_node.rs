//! The jobs that each node runs for its own Node object.

use std::future::ready;
use std::time::{Duration, SystemTime};

use serde_json::json;

use super::fixture::{TestNode, api, cluster, label, name, pass};
use crate::{K3sState, PathMetrics, startup_heartbeat};

#[tokio::test(start_paused = true)]
async fn path_labels_are_written_only_when_they_change() {
    let (cluster, agent) = TestNode::in_cluster("pluto", "pluto", "mars");
    for millis in [13, 14] {
        let metrics = PathMetrics {
            rtt: Some(Duration::from_millis(millis)),
            peak_receive_rate: 0,
        };
        let peers = Some([(name("mars"), metrics)].into());
        agent.view.send_modify(|view| view.path_metrics = peers);
        pass(3600).await;
    }
    let rtt = label(&cluster, "pluto", "round-trip-ms.hepto-node/mars");
    assert_eq!(rtt, "20");
    assert_eq!(cluster.count("PATCH"), 1);
}

#[tokio::test(start_paused = true)]
async fn master_sees_a_pause_until_the_node_is_healthy() {
    let cluster = cluster("mars pluto");
    let [master, agent] = ["mars", "pluto"].map(|name| TestNode::start(&cluster, name, "mars"));
    let since = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    cluster.stop(api("pluto"));
    agent.set_live("mars", false);
    pass(1).await;
    agent.kube.set_k3s_state(K3sState::Paused(since));
    pass(600).await;
    agent.set_live("mars", true);
    pass(1).await;
    agent.kube.set_k3s_state(K3sState::Running);
    pass(60).await;
    assert_eq!(
        master.kube.report().paused,
        [("pluto".into(), since)].into()
    );
    agent.kube.set_k3s_state(K3sState::Healthy);
    pass(1).await;
    assert!(master.kube.report().paused.is_empty());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_need_a_pod_network_and_a_live_kubelet() {
    let (cluster, agent) = TestNode::in_cluster("pluto", "pluto", "mars");
    let run = async |is_alive| {
        let heartbeats = startup_heartbeat::run(&agent.context, || ready(is_alive));
        let _ = tokio::time::timeout(Duration::from_secs(600), heartbeats).await;
        cluster.count("PATCH /api/v1/nodes/pluto/status")
    };
    assert_eq!(run(true).await, 0);
    let spec = json!({ "spec": { "podCIDR": "10.42.0.0/24" } });
    cluster.patch("nodes/pluto", spec);
    assert_eq!(run(false).await, 0);
    assert_eq!(run(true).await, 7);
}

#[tokio::test(start_paused = true)]
async fn feature_starts_once_and_its_exit_is_a_failure() {
    let agent = TestNode::start(&cluster("pluto"), "pluto", "mars");
    agent.kube.start_feature(1_u8, |_| pass(10));
    let state = agent.kube.start_feature(2_u8, |_| ready(()));
    pass(5).await;
    assert_eq!(state.read(|state| *state.feature::<u8>()), 1);
    assert!(!agent.kube.has_failed());
    pass(10).await;
    assert!(agent.kube.has_failed());
}

//! The Node cache and the choice of the API server.

use std::net::SocketAddr;

use serde_json::json;

use super::fixture::{THREE_MASTERS, TestNode, api, cluster, pass, reject, set_ready, set_zone};
use crate::{K3sState, Registration};

fn own_zone(node: &TestNode) -> Option<String> {
    node.kube.report().zones.remove(&node.context.target.node)
}

fn endpoint(node: &TestNode) -> Option<SocketAddr> {
    node.context.state.read(|state| state.endpoint)
}

#[tokio::test(start_paused = true)]
async fn master_reports_all_zones_and_agent_its_own() {
    let cluster = cluster("mars pluto");
    let [master, agent] = ["mars", "pluto"].map(|name| TestNode::start(&cluster, name, "mars"));
    master.set_homes(&["mars", "pluto"]);
    pass(1).await;
    let zones = |node: &TestNode| node.kube.report().zones.into_values().collect::<Vec<_>>();
    assert_eq!(zones(&master), ["mars", "pluto"]);
    assert_eq!(zones(&agent), ["pluto"]);
}

#[tokio::test(start_paused = true)]
async fn registration_follows_the_node_object() {
    let (cluster, agent) = TestNode::in_cluster("", "pluto", "mars");
    let first = agent.kube.report();
    assert_eq!(first.registration, Registration::Unknown(None));
    let listed = agent.kube.report_changed(&first).await;
    assert_eq!(listed.registration, Registration::Unregistered);
    cluster.put("nodes/pluto", json!({}));
    let registered = agent.kube.report_changed(&listed).await;
    assert_eq!(registered.registration, Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn large_fields_are_not_cached() {
    let cluster = cluster("");
    let node = json!({ "metadata": { "managedFields": [{}] }, "status": { "images": [{}] } });
    cluster.put("nodes/pluto", node);
    let agent = TestNode::start(&cluster, "pluto", "mars");
    pass(1).await;
    let state = &agent.context.state;
    let node = state.read(|state| state.own_node().cloned()).unwrap();
    assert_eq!(node.metadata.managed_fields, None);
    assert_eq!(node.status.as_ref().unwrap().images, None);
}

#[tokio::test(start_paused = true)]
async fn idle_agent_only_checks_health_and_renews_its_watch() {
    let (cluster, agent) = TestNode::in_cluster("mars pluto", "pluto", THREE_MASTERS);
    pass(1).await;
    cluster.lock().log.clear();
    pass(3600).await;
    assert_eq!(cluster.count("/readyz"), 120);
    assert_eq!(cluster.count("&fieldSelector=metadata.name%3Dpluto"), 12);
    assert_eq!(cluster.count(""), 132);
    agent.kube.set_k3s_state(K3sState::Stopped);
    pass(3600).await;
    assert_eq!(cluster.count(""), 132);
}

#[tokio::test(start_paused = true)]
async fn idle_agent_of_a_single_master_only_renews_its_watch() {
    let (cluster, _agent) = TestNode::in_cluster("mars pluto", "pluto", "mars");
    pass(1).await;
    cluster.lock().log.clear();
    pass(3600).await;
    assert_eq!(cluster.count("watch=true"), 12);
    assert_eq!(cluster.count("allowWatchBookmarks"), 0);
    assert_eq!(cluster.count(""), 12);
}

#[tokio::test(start_paused = true)]
async fn agent_leaves_its_frozen_single_master_and_returns_to_it() {
    let (cluster, agent) = TestNode::in_cluster("pluto", "pluto", "mars");
    pass(1).await;
    cluster.freeze(api("mars"));
    pass(320).await;
    assert_eq!(endpoint(&agent), Some(agent.context.target.local_api));
    cluster.clear(api("mars"));
    pass(40).await;
    assert_eq!(endpoint(&agent), Some(api("mars")));
}

#[tokio::test(start_paused = true)]
async fn expired_watch_is_replaced_without_losing_readiness() {
    let (cluster, master) = TestNode::in_cluster("mars pluto", "mars", "mars");
    set_zone(&cluster, "pluto", "attic");
    pass(60).await;
    let before = master.kube.report();
    cluster.expire_watches();
    cluster.delete("nodes/pluto");
    let after = master.kube.report_changed(&before).await;
    assert_eq!(after.registration, Registration::Registered);
    assert!(after.zones.is_empty(), "the deletion was missed");
}

#[tokio::test(start_paused = true)]
async fn cache_recovers_from_api_server_restart() {
    let (cluster, master) = TestNode::in_cluster("mars", "mars", "mars");
    pass(5).await;
    cluster.stop(api("mars"));
    pass(1).await;
    let Registration::Unknown(Some(error)) = master.kube.report().registration else {
        panic!("the failure was not noticed");
    };
    assert_eq!(error.to_string(), "127.0.1.1:6443 refuses connections");
    set_zone(&cluster, "mars", "attic");
    pass(20).await;
    cluster.clear(api("mars"));
    pass(3).await;
    assert_eq!(own_zone(&master).unwrap(), "attic");
}

#[tokio::test(start_paused = true)]
async fn restart_of_k3s_discards_the_cache() {
    let (_cluster, master) = TestNode::in_cluster("mars", "mars", "mars");
    pass(1).await;
    // The jobs do not run in between, so they see no change of the state.
    master.kube.set_k3s_state(K3sState::Stopped);
    master.kube.set_k3s_state(K3sState::Healthy);
    let registration = || master.kube.report().registration;
    assert_eq!(registration(), Registration::Unknown(None));
    pass(1).await;
    assert_eq!(registration(), Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn registration_returns_promptly_after_a_long_outage() {
    let cluster = cluster("mars");
    cluster.stop(api("mars"));
    let master = TestNode::start(&cluster, "mars", "mars");
    pass(3600).await;
    cluster.clear(api("mars"));
    pass(3).await;
    assert_eq!(master.kube.report().registration, Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn rejected_watch_degrades_to_polling_with_backoff() {
    let cluster = cluster("pluto");
    cluster.inject("watch=true", reject(504));
    let agent = TestNode::start(&cluster, "pluto", "mars");
    pass(600).await;
    set_zone(&cluster, "pluto", "attic");
    pass(31).await;
    assert_eq!(own_zone(&agent).unwrap(), "attic");
    assert!(cluster.count("watch=true") < 70);
}

#[tokio::test(start_paused = true)]
async fn agent_leaves_a_master_that_the_mesh_has_lost() {
    let (cluster, agent) = TestNode::in_cluster("pluto", "pluto", THREE_MASTERS);
    pass(1).await;
    cluster.freeze(api("mars"));
    set_zone(&cluster, "pluto", "attic");
    agent.set_live("mars", false);
    pass(1).await;
    assert_eq!(own_zone(&agent).unwrap(), "attic");
}

#[tokio::test(start_paused = true)]
async fn master_leaves_its_frozen_api_server_and_returns_to_it() {
    let (cluster, master) = TestNode::in_cluster("venus", "venus", THREE_MASTERS);
    pass(1).await;
    cluster.freeze(api("venus"));
    set_zone(&cluster, "venus", "attic");
    pass(40).await;
    assert_eq!(own_zone(&master).unwrap(), "attic");
    cluster.clear(api("venus"));
    pass(40).await;
    assert_eq!(endpoint(&master), Some(api("venus")));
}

#[tokio::test(start_paused = true)]
async fn agent_falls_back_to_the_proxy_of_its_k3s() {
    let cluster = cluster("pluto");
    cluster.stop(api("mars"));
    let agent = TestNode::start(&cluster, "pluto", "mars");
    pass(1).await;
    assert_eq!(agent.kube.report().registration, Registration::Registered);
}

#[tokio::test(start_paused = true)]
async fn ready_server_that_cannot_list_is_avoided_until_it_recovers() {
    let cluster = cluster("pluto");
    let list = format!("{} GET /api/v1/nodes", api("mars"));
    cluster.inject(&list, reject(403));
    let agent = TestNode::start(&cluster, "pluto", THREE_MASTERS);
    pass(20).await;
    for _ in 0..200 {
        assert_eq!(agent.kube.report().registration, Registration::Registered);
        pass(7).await;
    }
    assert!(cluster.count(&list) < 25);
    cluster.clear(&list);
    pass(660).await;
    assert_eq!(endpoint(&agent), Some(api("mars")));
}

#[tokio::test(start_paused = true)]
async fn agent_is_not_ready_while_its_kubelet_is_unreachable() {
    let (cluster, agent) = TestNode::in_cluster("pluto", "pluto", "mars");
    for (status, expected) in [
        ("Unknown", Registration::NoHeartbeat),
        ("False", Registration::Registered),
    ] {
        set_ready(&cluster, "pluto", status);
        pass(1).await;
        assert_eq!(agent.kube.report().registration, expected);
    }
}

//! The watched cache: its cost, and how it recovers.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::fixture::{TestNode, pass, reject};
use super::mock::{Cluster, Fault};
use crate::field::text;
use crate::{Error, K3sState};

const WIDGETS: &str = "/apis/example.org/v1/widgets";

async fn start(node: &str) -> (Cluster, TestNode) {
    let (cluster, node) = TestNode::in_cluster("mars venus", node, "mars");
    cluster.put("widgets/a", json!({}));
    pass(1).await;
    (cluster, node)
}

async fn names(node: &TestNode) -> String {
    let widgets = node
        .kube
        .storage()
        .cache
        .list(WIDGETS)
        .await
        .expect("a list");
    widgets
        .iter()
        .map(|widget| text(&widget["metadata"]["name"]))
        .collect()
}

fn lists(cluster: &Cluster, plural: &str) -> usize {
    cluster.count(&format!("/{plural}?")) - cluster.count(&format!("/{plural}?&watch"))
}

fn open_watches(cluster: &Cluster) -> usize {
    let servers = cluster.lock();
    let watchers = servers.store.watchers.iter();
    watchers
        .filter(|watcher| watcher.selector.resource == "widgets" && !watcher.events.is_closed())
        .count()
}

#[tokio::test(start_paused = true)]
async fn readers_share_one_watch_until_it_is_unused() {
    let (cluster, master) = start("mars").await;
    assert_eq!(names(&master).await, "a");
    cluster.put("widgets/c", json!({}));
    cluster.put("widgets/b", json!({}));
    cluster.delete("widgets/a");
    for _ in 0..2 {
        pass(600).await;
        assert_eq!(names(&master).await, "bc");
        assert_eq!(
            master
                .kube
                .storage()
                .cache
                .versions(WIDGETS)
                .await
                .unwrap()
                .len(),
            2
        );
    }
    assert_eq!(lists(&cluster, "widgets"), 1);
    assert_eq!(open_watches(&cluster), 1);
    pass(901).await;
    assert_eq!(open_watches(&cluster), 0);
    cluster.delete("widgets/b");
    assert_eq!(names(&master).await, "c");
}

#[tokio::test(start_paused = true)]
async fn agent_and_dropped_client_have_no_watch() {
    for (name, watches) in [("venus", 0), ("mars", 1)] {
        let (cluster, node) = start(name).await;
        assert_eq!(names(&node).await, "a");
        pass(1).await;
        assert_eq!(open_watches(&cluster), watches);
        let cache = node.kube.storage().cache;
        drop(node);
        pass(1).await;
        assert_eq!(cache.list(WIDGETS).await, Err(Error::NoMaster));
        assert_eq!(open_watches(&cluster), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn selectors_apply_and_redundant_metadata_is_dropped() {
    let (cluster, master) = start("mars").await;
    let cache = master.kube.storage().cache;
    let path = format!("{WIDGETS}?labelSelector=app=blog");
    assert!(cache.list(&path).await.unwrap().is_empty());
    let annotations =
        json!({ "note": "kept", "kubectl.kubernetes.io/last-applied-configuration": "{}" });
    let metadata =
        json!({ "labels": { "app": "blog" }, "annotations": annotations, "managedFields": [{}] });
    cluster.put("widgets/b", json!({ "metadata": metadata }));
    cluster.put("widgets/c", json!({}));
    pass(1).await;
    let widgets = cache.list(&path).await.unwrap();
    assert_eq!(widgets.len(), 1);
    assert_eq!(
        widgets[0]["metadata"]["annotations"],
        json!({ "note": "kept" })
    );
    assert!(widgets[0]["metadata"]["managedFields"].is_null());
}

#[tokio::test(start_paused = true)]
async fn stalled_watch_resumes_and_a_lost_event_is_repaired() {
    let (cluster, master) = start("mars").await;
    names(&master).await;
    pass(1).await;
    cluster.stall_watches();
    cluster.put("widgets/b", json!({}));
    pass(65).await;
    assert_eq!(names(&master).await, "ab");
    assert_eq!(lists(&cluster, "widgets"), 1);

    cluster.lock().store.objects.remove("widgets/a");
    for expected in ["ab", "ab", "b"] {
        pass(600).await;
        assert_eq!(names(&master).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn restored_datastore_replaces_the_content() {
    let (cluster, master) = start("mars").await;
    names(&master).await;
    master.kube.set_k3s_state(K3sState::Stopped);
    cluster.lock().store = Default::default();
    cluster.put("widgets/old", json!({}));
    master.kube.set_k3s_state(K3sState::Healthy);
    for _ in 0..2 {
        assert_eq!(names(&master).await, "old");
        pass(1).await;
    }

    // Another master's restore shows only as an error. The name and the resource version are reused.
    cluster.expire_watches();
    cluster.lock().store = Default::default();
    cluster.put("widgets/old", json!({ "spec": 2 }));
    pass(2).await;
    assert_eq!(
        master.kube.storage().cache.list(WIDGETS).await.unwrap()[0]["spec"],
        2
    );
}

#[tokio::test(start_paused = true)]
async fn hanging_kinds_fail_only_their_own_reads() {
    let (cluster, master) = start("mars").await;
    let cache = master.kube.storage().cache;
    cluster.inject("/broken", Fault::Delay(Duration::from_secs(3600)));
    let broken = |index: u8| format!("/apis/example.org/v1/broken{index}");
    for index in 0..6 {
        timeout(Duration::from_millis(1), cache.versions(&broken(index)))
            .await
            .unwrap_err();
    }
    let start = Instant::now();
    assert_eq!(names(&master).await, "a");
    assert!(start.elapsed() < Duration::from_secs(1));
    cache.versions(&broken(0)).await.unwrap_err();
    cluster.clear("/broken");
    pass(15).await;
    cache.versions(&broken(0)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn content_is_withdrawn_when_it_cannot_be_kept_current() {
    let (cluster, master) = start("mars").await;
    names(&master).await;
    pass(1).await;
    cluster.inject("/widgets", reject(500));
    cluster.expire_watches();
    pass(2).await;
    assert_eq!(
        master
            .kube
            .storage()
            .cache
            .list(WIDGETS)
            .await
            .unwrap_err()
            .status(),
        Some(500)
    );
}

#[tokio::test(start_paused = true)]
async fn missing_kind_is_empty_until_it_is_defined() {
    let (cluster, master) = start("mars").await;
    cluster.inject("/widgets", reject(404));
    assert_eq!(names(&master).await, "");
    pass(200).await;
    assert!(lists(&cluster, "widgets") <= 2);
    cluster.clear("/widgets");
    cluster.put("customresourcedefinitions/widgets.example.org", json!({}));
    pass(3).await;
    assert_eq!(names(&master).await, "a");
}

#[tokio::test(start_paused = true)]
async fn deeply_nested_object_does_not_hide_the_others() {
    let (cluster, master) = start("mars").await;
    let nested = (0..140).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
    for (name, expected) in [("widgets/listed", 2), ("widgets/watched", 3)] {
        cluster.put(name, json!({ "spec": nested }));
        pass(5).await;
        let mut objects = Vec::new();
        master
            .kube
            .storage()
            .cache
            .visit(WIDGETS, &mut |object| objects.push(object))
            .await
            .unwrap();
        assert_eq!(objects.len(), expected);
        assert_eq!(objects[0]["metadata"]["name"], "a");
    }
    assert_eq!(lists(&cluster, "widgets"), 1);
}

#[tokio::test(start_paused = true)]
async fn oversized_collection_is_listed_in_small_pages_and_not_kept() {
    let (cluster, master) = start("mars").await;
    names(&master).await;
    for name in 'b'..='q' {
        cluster.put(
            &format!("widgets/{name}"),
            json!({ "spec": "x".repeat(1 << 20) }),
        );
    }
    pass(5).await;
    assert_eq!(open_watches(&cluster), 0);
    assert_eq!(names(&master).await, "abcdefghijklmnopq");
}

#[tokio::test(start_paused = true)]
async fn workloads_cost_no_list_and_current_pods_cost_one() {
    let (cluster, master) = start("mars").await;
    for namespace in ["blog", "blog-2", "shop"] {
        let metadata = json!({ "namespace": namespace });
        cluster.put(
            &format!("pods/{namespace}"),
            json!({ "metadata": metadata, "spec": {} }),
        );
        cluster.put(
            &format!("deployments/{namespace}"),
            json!({ "metadata": metadata }),
        );
    }
    let storage = master.kube.storage();
    let first = storage.cached_scheduler().await.unwrap();
    assert!(Arc::ptr_eq(
        &first.pods,
        &storage.cached_scheduler().await.unwrap().pods
    ));
    let blog = storage.cached_workloads("blog").await.unwrap();
    assert_eq!(blog.pods.len(), 1);
    let several = storage
        .workloads_by_namespace(vec!["blog".into(), "empty".into()])
        .await
        .unwrap();
    assert_eq!(several["blog"], blog);
    assert!(several["empty"].pods.is_empty());
    assert_eq!(blog.replicas, [("Deployment/blog".to_owned(), 1)].into());
    assert_eq!(cluster.count("/namespaces/blog/"), 0);

    for (finished, remaining) in [("pods/blog", "blog-2"), ("pods/blog-2", "shop")] {
        cluster.set(finished, "status.phase", "Succeeded");
        pass(1).await;
        let pods = storage.cached_scheduler().await.unwrap().pods;
        assert_eq!(pods[0].metadata.name.as_deref(), Some(remaining));
    }
    assert!(
        storage
            .cached_workloads("blog")
            .await
            .unwrap()
            .pods
            .is_empty()
    );
    cluster.stall_watches();
    cluster.delete("pods/shop");
    assert!(storage.workloads("shop").await.unwrap().pods.is_empty());
    assert_eq!(cluster.count("/namespaces/shop/"), 1);
}

#[tokio::test(start_paused = true)]
async fn record_versions_bypass_every_cache() {
    let (cluster, master) = start("mars").await;
    let storage = master.kube.storage();
    cluster.inject("resourceVersion=", reject(500));
    storage
        .write_record("blog", None, Some("{}".into()))
        .await
        .unwrap();
    let version = storage.record("blog").await.unwrap().unwrap().version;
    assert_eq!(
        storage.record_versions().await.unwrap(),
        [("blog".to_owned(), version)].into()
    );
}

//! The requests of the volume controller.

use serde_json::{Value, json};

use super::fixture::{TestNode, cluster, pass, reject};
use super::mock::Cluster;
use crate::storage::{NewClaim, Offer, Readiness};

const VOLUME: &str = "persistentvolumes/pvc-1";
const NODE_OF_VOLUME: &str =
    "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0";

async fn start(cluster: &Cluster) -> TestNode {
    let master = TestNode::start(cluster, "mars", "mars");
    pass(1).await;
    master
}

fn affinity(operator: &str, node: &str) -> Value {
    let requirement =
        json!({ "key": "kubernetes.io/hostname", "operator": operator, "values": [node] });
    json!({ "nodeSelectorTerms": [{ "matchExpressions": [requirement] }] })
}

fn provision(cluster: &Cluster) {
    let annotations = json!({
        "pv.kubernetes.io/provisioned-by": "rancher.io/local-path",
        "local.path.provisioner/selected-node": "mars",
    });
    let spec = json!({
        "claimRef": { "namespace": "blog", "name": "data", "uid": "claim-1" },
        "local": { "path": "/storage/pvc-1" },
        "nodeAffinity": { "required": affinity("In", "mars") },
        "persistentVolumeReclaimPolicy": "Delete",
    });
    let metadata = json!({ "annotations": annotations });
    cluster.put(VOLUME, json!({ "metadata": metadata, "spec": spec }));
}

#[tokio::test(start_paused = true)]
async fn offer_is_published_once_and_withdrawn() {
    let cluster = cluster("mars");
    let master = start(&cluster).await;
    let view = master.kube.storage().watch();
    let directories = vec!["/srv/photos".to_owned()];
    for offer in [
        Offer {
            space: 7,
            directories,
        },
        Offer::default(),
    ] {
        let patches = cluster.count("PATCH /api/v1/nodes");
        master.kube.set_volume_offer(offer.clone());
        pass(600).await;
        assert_eq!(view.borrow().as_ref().unwrap().nodes["mars"].offer, offer);
        assert_eq!(cluster.count("PATCH /api/v1/nodes"), patches + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_replacement_retains_the_data_and_resumes() {
    for failing in [
        "DELETE /api/v1/persistentvolumes",
        "POST /api/v1/persistentvolumes",
    ] {
        let cluster = cluster("mars venus");
        provision(&cluster);
        let master = start(&cluster).await;
        let storage = master.kube.storage();
        let volume = async || storage.cluster().await.unwrap().volumes.remove("claim-1");
        let policy = || cluster.get(VOLUME)["spec"]["persistentVolumeReclaimPolicy"].clone();
        let manifest = volume().await.unwrap().manifest;

        cluster.inject(failing, reject(500));
        storage.place_volume(&manifest, None).await.unwrap_err();
        assert_ne!(policy(), "Delete");
        cluster.clear(failing);
        storage.place_volume(&manifest, None).await.unwrap();
        assert_eq!(policy(), "Retain");
        let detached = volume().await.unwrap();
        assert_eq!((detached.node, &detached.manifest), (None, &manifest));

        storage
            .place_volume(&manifest, Some("venus"))
            .await
            .unwrap();
        let moved = cluster.get(VOLUME);
        assert_eq!(policy(), "Delete");
        assert_eq!(moved.pointer(NODE_OF_VOLUME).unwrap(), "venus");
        let annotations = &moved["metadata"]["annotations"];
        assert_eq!(annotations["local.path.provisioner/selected-node"], "venus");
        storage
            .place_volume(&manifest, Some("venus"))
            .await
            .unwrap();
        assert_eq!(cluster.get(VOLUME), moved);
    }
}

#[tokio::test(start_paused = true)]
async fn record_is_written_only_if_unchanged() {
    let cluster = cluster("mars");
    let master = start(&cluster).await;
    let storage = master.kube.storage();
    let write = async |version: Option<&String>, json: &str| {
        let version = version.cloned();
        let json = Some(json.to_owned());
        storage.write_record("blog", version, json).await.unwrap()
    };
    assert!(write(None, "1").await);
    assert!(!write(None, "2").await);
    let first = storage.record("blog").await.unwrap().unwrap();
    assert!(write(Some(&first.version), "3").await);
    assert!(!write(Some(&first.version), "4").await);
    assert_eq!(storage.cluster().await.unwrap().records["blog"].json, "3");
}

#[tokio::test(start_paused = true)]
async fn new_claim_names_its_volume_and_leaves_an_existing_claim_alone() {
    let cluster = cluster("mars");
    let master = start(&cluster).await;
    for volume_name in ["pvc-1", "pvc-2"] {
        let claim = NewClaim {
            namespace: "blog".into(),
            name: "old".into(),
            volume_name: volume_name.into(),
            node: "mars".into(),
            ..NewClaim::default()
        };
        master.kube.storage().create_claim(claim).await.unwrap();
    }
    assert_eq!(
        cluster.get("persistentvolumeclaims/old")["spec"]["volumeName"],
        "pvc-1"
    );
    assert_eq!(cluster.get(VOLUME).pointer(NODE_OF_VOLUME).unwrap(), "mars");
    assert!(cluster.get("persistentvolumes/pvc-2").is_null());
}

#[tokio::test(start_paused = true)]
async fn retained_volume_is_deleted_only_if_its_restore_fails() {
    let cluster = cluster("mars");
    let master = start(&cluster).await;
    let storage = master.kube.storage();
    let claim = NewClaim {
        namespace: "blog".into(),
        name: "back".into(),
        volume_name: "pvc-1".into(),
        is_retained: true,
        ..NewClaim::default()
    };
    let policy = || cluster.get(VOLUME)["spec"]["persistentVolumeReclaimPolicy"].clone();
    storage.create_claim(claim.clone()).await.unwrap();
    assert_eq!(policy(), "Retain");
    cluster.delete("persistentvolumeclaims/back");
    storage.release_directory(claim).await.unwrap();
    assert_eq!(policy(), "Delete");
}

#[tokio::test(start_paused = true)]
async fn claim_that_a_pod_owns_is_ephemeral() {
    let cluster = cluster("mars");
    for (api_version, kind) in [("v1", "Pod"), ("apps/v1", "StatefulSet")] {
        let owner = json!({ "apiVersion": api_version, "kind": kind, "name": "web", "uid": "1" });
        let claim = json!({ "metadata": { "uid": kind, "ownerReferences": [owner] } });
        cluster.put(&format!("persistentvolumeclaims/{kind}"), claim);
    }
    let master = start(&cluster).await;
    let claims = master.kube.storage().cluster().await.unwrap().claims;
    assert!(claims["Pod"].is_ephemeral && !claims["StatefulSet"].is_ephemeral);
}

#[tokio::test(start_paused = true)]
async fn restored_claim_keeps_what_helm_needs_to_adopt_it() {
    let cluster = cluster("mars");
    let labels = json!({ "app.kubernetes.io/managed-by": "Helm" });
    let kept = json!({ "meta.helm.sh/release-name": "blog", "hepto-node/failover": "automatic" });
    let mut annotations = kept.clone();
    annotations["pv.kubernetes.io/bind-completed"] = "yes".into();
    annotations["a-long-one"] = "x".repeat(4000).into();
    let metadata = json!({ "labels": labels, "annotations": annotations });
    let spec = json!({ "accessModes": ["ReadWriteOncePod"] });
    cluster.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": metadata, "spec": spec }),
    );
    let master = start(&cluster).await;
    let storage = master.kube.storage();
    let template = storage
        .cluster()
        .await
        .unwrap()
        .claims
        .pop_first()
        .unwrap()
        .1
        .template;
    let copy = template.clone().for_copy();
    assert!(copy.labels.is_empty());
    assert_eq!(
        copy.annotations.keys().collect::<Vec<_>>(),
        ["hepto-node/failover"]
    );

    let claim = NewClaim {
        namespace: "blog".into(),
        name: "back".into(),
        volume_name: "pvc-1".into(),
        template,
        ..NewClaim::default()
    };
    storage.create_claim(claim).await.unwrap();
    let restored = cluster.get("persistentvolumeclaims/back");
    assert_eq!(restored["metadata"]["labels"], labels);
    assert_eq!(restored["metadata"]["annotations"], kept);
    for object in [restored, cluster.get(VOLUME)] {
        assert_eq!(object["spec"]["accessModes"], spec["accessModes"]);
    }
}

#[tokio::test(start_paused = true)]
async fn pod_has_its_deployment_and_the_reason_for_not_being_ready() {
    let cluster = cluster("mars");
    let owned = |kind: &str, name: &str| json!({ "ownerReferences": [{ "kind": kind, "name": name, "controller": true }] });
    let spec = json!({ "replicas": 2, "template": { "spec": { "nodeName": "mars" } } });
    cluster.put("deployments/web", json!({ "spec": spec }));
    cluster.put(
        "replicasets/web-1",
        json!({ "metadata": owned("Deployment", "web"), "spec": spec }),
    );
    let condition = |kind: &str, status: &str| json!({ "conditions": [{ "type": kind, "status": status, "message": "no node. preemption" }] });
    let waiting = |reason: &str| {
        let state = json!({ "reason": reason });
        let last = json!({ "exitCode": 3 });
        let status = json!({ "name": "db", "state": { "waiting": state }, "lastState": { "terminated": last } });
        json!({ "initContainerStatuses": [status] })
    };
    let master = start(&cluster).await;
    for (status, readiness, reason) in [
        (condition("Ready", "True"), Readiness::Ready, ""),
        (
            condition("Ready", "False"),
            Readiness::Starting,
            "not started",
        ),
        (
            condition("PodScheduled", "False"),
            Readiness::Blocked,
            "no node",
        ),
        (
            waiting("ImagePullBackOff"),
            Readiness::Blocked,
            "ImagePullBackOff: ",
        ),
        (
            waiting("CrashLoopBackOff"),
            Readiness::Crashing,
            "db has exited with code 3",
        ),
    ] {
        let metadata = owned("ReplicaSet", "web-1");
        cluster.put(
            "pods/web-1-a",
            json!({ "metadata": metadata, "spec": {}, "status": status }),
        );
        let workloads = master.kube.storage().workloads("blog").await.unwrap();
        let pod = workloads.pods_of("Deployment/web").next().unwrap();
        assert_eq!(
            (pod.readiness, pod.pinned_to.as_deref()),
            (readiness, Some("mars"))
        );
        assert!(pod.reason.ends_with(reason), "{}", pod.reason);
        let desired = ["Deployment/web", "Deployment/gone", "DaemonSet/log"];
        assert_eq!(
            desired.map(|name| workloads.desired(name)),
            [Some(2), Some(0), None]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn finished_pod_is_listed_only_while_it_is_being_deleted() {
    let cluster = cluster("mars");
    let deleted = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" });
    for (name, metadata, phase) in [
        ("job", &json!({}), "Succeeded"),
        ("stopping", &deleted, "Running"),
        ("stopped", &deleted, "Succeeded"),
    ] {
        let pod = json!({ "metadata": metadata, "spec": {}, "status": { "phase": phase } });
        cluster.put(&format!("pods/{name}"), pod);
    }
    let master = start(&cluster).await;
    let workloads = master.kube.storage().workloads("blog").await.unwrap();
    let names = [workloads.pods, workloads.awaiting_removal]
        .map(|pods| pods.into_iter().map(|pod| pod.name).collect::<Vec<_>>());
    assert_eq!(names, [["stopping"], ["stopped"]]);
}

#[tokio::test(start_paused = true)]
async fn nodes_of_a_foreign_volume_follow_their_labels() {
    let cluster = cluster("mars");
    let master = start(&cluster).await;
    let view = master.kube.storage().watch();
    let term = json!({ "matchExpressions": [{ "key": "disk", "operator": "Exists" }] });
    let spec = json!({
        "claimRef": { "uid": "claim-1" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
    });
    cluster.put(VOLUME, json!({ "spec": spec }));
    let watched = || view.borrow().as_ref().unwrap().foreign_volumes.clone();
    pass(5).await;
    assert_eq!(watched()["claim-1"].nodes, Some([].into()));
    cluster.patch(
        "nodes/mars",
        json!({ "metadata": { "labels": { "disk": "usb" } } }),
    );
    pass(5).await;
    assert_eq!(watched()["claim-1"].nodes, Some(["mars".into()].into()));
    let listed = master.kube.storage().cluster().await.unwrap();
    assert_eq!(listed.foreign_volumes, watched());
}

#[tokio::test(start_paused = true)]
async fn only_templates_that_may_yet_use_data_are_kept() {
    let cluster = cluster("mars");
    let pod = json!({ "volumes": [{ "hostPath": { "path": "/mnt/dumps" } }] });
    let mut job = json!({ "spec": { "template": { "spec": pod } } });
    cluster.put("cronjobs/dump", json!({ "spec": { "jobTemplate": job } }));
    cluster.put("jobs/suspended", job.clone());
    job["status"]["conditions"] = json!([{ "type": "Complete", "status": "True" }]);
    cluster.put("jobs/finished", job);
    cluster.put(
        "deployments/stateless",
        json!({ "spec": { "template": { "spec": {} } } }),
    );
    let master = start(&cluster).await;
    let templates = master.kube.storage().scheduler().await.unwrap().templates;
    let names: Vec<_> = templates
        .iter()
        .map(|template| &template.pod.workload)
        .collect();
    assert_eq!(names, ["CronJob/dump", "Job/suspended"]);
}

//! What a person has set comes back, or is named.

use hepto_kube::storage::FIELD_MANAGER;

use super::restore::{Fixture, group};
use super::*;
use crate::addresses::remove_rejected;
use crate::explicit::LAST_APPLIED;

const CLAIM: &str = "persistentvolumeclaims/media";
const VOLUME: &str = "persistentvolumes/nas";

fn fixture() -> Fixture {
    let fixture = Fixture::new();
    let mut core = group(
        "",
        &[
            "Namespace",
            "ConfigMap",
            "PersistentVolumeClaim",
            "Pod",
            "Secret",
            "Service",
        ],
    );
    core["versions"][0]["resources"][0]["scope"] = "Cluster".into();
    fixture
        .cluster
        .put("discovery/api", json!({ "items": [core] }));
    fixture
}

fn managed(manager: &str, fields: Value, mut object: Value) -> Value {
    object["metadata"]["managedFields"] = json!([{ "manager": manager, "fieldsV1": fields }]);
    object
}

fn service(address: &str, ports: [u16; 2]) -> Value {
    let ports = ports.map(|port| json!({ "nodePort": port }));
    json!({ "kind": "Service", "spec": { "clusterIP": address, "clusterIPs": [address], "ports": ports } })
}

fn static_service(address: &str) -> Value {
    managed(
        "helm",
        json!({ "f:spec": { "f:clusterIP": {} } }),
        service(address, [30080, 30443]),
    )
}

#[tokio::test(start_paused = true)]
async fn service_loses_only_what_another_one_has_taken() {
    let fixture = fixture();
    let original = static_service("10.43.0.9");
    fixture.put("services/web", original.clone());
    let export = fixture.export().await;
    fixture.uninstall();
    assert!(
        fixture
            .restore(&export, false)
            .await
            .unwrap()
            .losses
            .is_empty()
    );
    assert_eq!(
        fixture.cluster.get("services/web")["spec"],
        original["spec"]
    );

    fixture.uninstall();
    let mut other = service("10.43.0.9", [30080, 30081]);
    other["metadata"]["namespace"] = "shop".into();
    fixture.cluster.put("services/other", other);
    assert_eq!(
        fixture.restore(&export, false).await.unwrap().losses,
        [
            "Service/web: clusterIP 10.43.0.9 is in use by the Service shop/other",
            "Service/web: nodePort 30080 is in use by the Service shop/other",
        ]
    );
    assert_eq!(
        fixture.cluster.get("services/web")["spec"],
        json!({ "ports": [{}, { "nodePort": 30443 }] })
    );
}

#[tokio::test(start_paused = true)]
async fn export_without_cluster_ips_uses_the_applied_manifest_or_names_the_loss() {
    let fixture = fixture();
    let mut applied = service("10.43.0.8", [30001, 30002]);
    applied["metadata"]["annotations"][LAST_APPLIED] = applied.to_string().into();
    fixture.put("services/applied", applied);
    fixture.put("services/chart", static_service("10.43.0.9"));
    let mut export = fixture.export().await;
    export.cluster_ips.clear();
    fixture.uninstall();
    let preview = fixture.restore(&export, false).await.unwrap();
    assert_eq!(
        preview.losses,
        ["Service/chart: its clusterIP is not in this backup"]
    );
    assert_eq!(
        fixture.cluster.get("services/applied")["spec"]["clusterIP"],
        "10.43.0.8"
    );
}

#[test]
fn only_a_static_cluster_ip_is_reverted() {
    let changes = |saved| {
        let now = live(&[("v1 Service web", service("10.43.0.7", [30080, 30443]))]);
        let export = export_of(&[("v1 Service web", saved)]);
        plan(&export, &now, rules(true)).len()
    };
    assert_eq!(changes(static_service("10.43.0.9")), 1);
    assert_eq!(changes(static_service("10.43.0.7")), 0);
    assert_eq!(changes(service("10.43.0.9", [30080, 30443])), 0);
}

#[test]
fn rejection_removes_only_the_field_that_it_names() {
    let mut service = service("10.43.0.9", [30080, 80]);
    assert!(!remove_rejected(
        &mut service,
        "spec.selector: Invalid value"
    ));
    for error in [
        "spec.clusterIPs: Invalid value",
        "spec.ports[1].nodePort: Invalid value",
    ] {
        assert!(remove_rejected(&mut service, error));
        assert!(!remove_rejected(&mut service, error));
    }
    assert_eq!(
        service["spec"],
        json!({ "ports": [{ "nodePort": 30080 }, {}] })
    );
}

fn volume(namespace: &str) -> Value {
    let reference = json!({ "namespace": namespace, "name": "media", "uid": "old" });
    json!({ "kind": "PersistentVolume", "spec": { "claimRef": reference, "persistentVolumeReclaimPolicy": "Retain" } })
}

fn claim(volume: &str) -> Value {
    json!({ "metadata": { "uid": "old" }, "spec": { "volumeName": volume } })
}

#[tokio::test(start_paused = true)]
async fn static_volume_is_bound_again_or_recreated_but_never_taken_from_another_claim() {
    let fixture = fixture();
    fixture.put(CLAIM, claim("nas"));
    fixture.cluster.put(VOLUME, volume("blog"));
    let export = fixture.export().await;
    for state in ["released", "deleted"] {
        fixture.uninstall();
        let preview = fixture.restore(&export, false).await.unwrap();
        assert_eq!(preview.rebound_claims, ["media (nas)"], "{state}");
        assert!(preview.empty_claims.is_empty() && preview.unresolved.is_empty());
        assert_eq!(
            fixture.cluster.get(VOLUME)["spec"]["claimRef"],
            json!({ "namespace": "blog", "name": "media" })
        );
        fixture.cluster.delete(VOLUME);
    }
    fixture.uninstall();
    fixture.cluster.put(VOLUME, volume("shop"));
    let preview = fixture.restore(&export, false).await.unwrap();
    assert!(preview.losses[0].contains("stays Pending"));
    assert_eq!(fixture.cluster.get(VOLUME)["spec"], volume("shop")["spec"]);
}

#[tokio::test(start_paused = true)]
async fn provisioned_volume_is_bound_again_only_if_it_is_retained() {
    for (policy, expected) in [("Retain", "pvc-1"), ("Delete", "")] {
        let fixture = fixture();
        let mut volume = volume("blog");
        volume["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        fixture.cluster.put("persistentvolumes/pvc-1", volume);
        fixture.put(CLAIM, claim("pvc-1"));
        let export = fixture.export().await;
        fixture.uninstall();
        fixture.restore(&export, false).await.unwrap();
        assert_eq!(
            fixture.cluster.get(CLAIM).text("/spec/volumeName"),
            expected
        );
    }
}

#[tokio::test(start_paused = true)]
async fn owners_and_finalizers_of_a_manifest_come_back() {
    let fixture = fixture();
    let owners = json!([
        { "apiVersion": "apps/v1", "kind": "Deployment", "name": "web" },
        { "apiVersion": "v1", "kind": "Namespace", "name": "blog" },
        { "apiVersion": "v1", "kind": "Pod", "name": "gone" },
    ]);
    let owned = json!({ "metadata": { "ownerReferences": owners } });
    let fields = json!({ "f:metadata": {
        "f:finalizers": { ".": {}, "v:\"example.org/keep\"": {} },
        "f:ownerReferences": { ".": {}, "k:{\"uid\":\"old\"}": {} },
    } });
    fixture.put(
        "configmaps/authored",
        managed("kubectl-create", fields.clone(), owned.clone()),
    );
    fixture.put(
        "configmaps/generated",
        managed("operator", fields, owned.clone()),
    );
    fixture.put(
        "configmaps/edited",
        managed("kubectl-edit", json!({ "f:data": {} }), owned),
    );
    let export = fixture.export().await;
    fixture.uninstall();
    let preview = fixture.restore(&export, false).await.unwrap();
    assert_eq!(preview.losses.len(), 2, "{preview:?}");
    assert_eq!(
        preview.losses[0],
        "ConfigMap/authored: it is no longer owned by Pod/gone"
    );
    assert!(preview.losses[1].starts_with("ConfigMap/edited: "));
    assert!(!fixture.exists("configmaps/generated"));

    // The mock records no field managers.
    let created = fixture.cluster.get("configmaps/authored");
    fixture.put(
        "configmaps/authored",
        managed(FIELD_MANAGER, json!({}), created),
    );
    fixture.restore(&export, false).await.unwrap();
    let restored = fixture.cluster.get("configmaps/authored");
    assert_eq!(
        restored["metadata"]["finalizers"],
        json!(["example.org/keep"])
    );
    let uids: Vec<_> = restored
        .owners()
        .iter()
        .map(|owner| owner["uid"].clone())
        .collect();
    assert_eq!(
        uids,
        ["deployments/web", "namespaces/blog"]
            .map(|key| fixture.cluster.get(key)["metadata"]["uid"].take())
    );
}

#[tokio::test(start_paused = true)]
async fn chosen_node_and_extra_keys_come_back_and_a_new_token_is_named() {
    let fixture = fixture();
    let pod = json!({ "spec": { "nodeName": "ceres" } });
    fixture.put("pods/scheduled", pod.clone());
    fixture.put(
        "pods/pinned",
        managed("kubectl", json!({ "f:spec": { "f:nodeName": {} } }), pod),
    );
    let data = json!({ "token": "old", "extra": "kept" });
    fixture.put(
        "secrets/ci",
        json!({ "type": "kubernetes.io/service-account-token", "data": data }),
    );
    let export = fixture.export().await;
    fixture.uninstall();
    let preview = fixture.restore(&export, false).await.unwrap();
    assert_eq!(preview.unresolved, ["nodes/ceres"]);
    assert!(preview.losses[0].starts_with("Secret/ci: it gets a new token"));
    assert_eq!(
        fixture.cluster.get("secrets/ci")["data"],
        json!({ "extra": "kept" })
    );
    assert_eq!(
        fixture.cluster.get("pods/pinned")["spec"]["nodeName"],
        "ceres"
    );
    assert_eq!(fixture.cluster.get("pods/scheduled")["spec"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn undo_spares_the_owner_of_an_existing_claim() {
    let fixture = fixture();
    let owner = json!({ "apiVersion": "example.org/v1", "kind": "Widget", "name": "one" });
    fixture.put(CLAIM, json!({ "metadata": { "ownerReferences": [owner] } }));
    let export = fixture.export().await;
    fixture.cluster.delete("widgets/one");
    fixture.cluster.delete("secrets/login");
    let created = fixture
        .preview(&export, false)
        .await
        .unwrap()
        .created_objects;
    let created: Vec<_> = created
        .iter()
        .map(|object| (object.resource.as_str(), object.holds_claim))
        .collect();
    assert_eq!(
        created,
        [("secret/login", false), ("widget.example.org/one", true)]
    );
}

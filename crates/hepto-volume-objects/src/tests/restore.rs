//! Exports and restores against a mock API server.

use std::collections::BTreeSet;

use hepto_diagnostic::{Code, Diagnostic};
use hepto_kube::storage::{FIELD_MANAGER, Storage};
use hepto_kube::testing::fixture::{TestNode, reject};
use hepto_kube::testing::mock::{Cluster, Fault, status};

use super::*;
use crate::Preview;
use crate::apply::Restore;
use crate::discovery::Resources;
use crate::live::Purpose;

const CUSTOM_GROUP: &str = "example.org";
const LIST_WIDGETS: &str = "GET /apis/example.org/v1/namespaces/blog/widgets";
const CREATE_WIDGET: &str = "POST /apis/example.org/v1/namespaces/blog/widgets";

/// The namespace `blog`, with a Deployment, a Secret and a custom resource.
pub struct Fixture {
    pub cluster: Cluster,
    pub storage: Storage,
    _node: TestNode,
}

/// Returns a group of a discovery document.
pub fn group(name: &str, kinds: &[&str]) -> Value {
    let resources = kinds.iter().map(|kind| {
        json!({
            "resource": kind.to_lowercase() + "s", "responseKind": { "kind": kind },
            "scope": "Namespaced", "verbs": ["create", "list"],
        })
    });
    let version = json!({ "version": "v1", "resources": resources.collect::<Vec<_>>() });
    json!({ "metadata": { "name": name }, "versions": [version] })
}

fn stale_group(name: &str) -> Value {
    json!({ "metadata": { "name": name }, "versions": [{ "version": "v1", "freshness": "Stale" }] })
}

fn titles(export: &Export) -> String {
    export
        .objects
        .iter()
        .map(Object::title)
        .collect::<Vec<_>>()
        .join(" ")
}

fn owned_by_widget() -> Value {
    let owner = json!({ "apiVersion": "example.org/v1", "kind": "Widget", "name": "one" });
    json!({ "metadata": { "ownerReferences": [owner] } })
}

fn revision(state: &str) -> Value {
    let labels = json!({ "name": "web", "status": state });
    json!({ "type": "helm.sh/release.v1", "metadata": { "labels": labels } })
}

impl Fixture {
    pub fn new() -> Fixture {
        let (cluster, node) = TestNode::in_cluster("mars", "mars", "mars");
        let core = group("", &["PersistentVolumeClaim", "Pod", "Secret"]);
        cluster.put("discovery/api", json!({ "items": [core] }));
        cluster.put("namespaces/blog", json!({ "kind": "Namespace" }));
        let fixture = Fixture {
            cluster,
            storage: node.kube.storage(),
            _node: node,
        };
        fixture.serve(group(CUSTOM_GROUP, &["Widget"]));
        fixture.put("deployments/web", json!({}));
        fixture.put("secrets/login", json!({}));
        fixture.put("widgets/one", json!({}));
        fixture
    }

    /// Serves the built-in kinds and this group.
    pub fn serve(&self, custom: Value) {
        let groups = [
            group("apps", &["Deployment"]),
            group("batch", &["Job"]),
            custom,
        ];
        self.cluster
            .put("discovery/apis", json!({ "items": groups }));
    }

    pub fn put(&self, key: &str, mut object: Value) {
        object["metadata"]["namespace"] = "blog".into();
        self.cluster.put(key, object);
    }

    pub fn exists(&self, key: &str) -> bool {
        !self.cluster.get(key).is_null()
    }

    /// Deletes the objects of the namespace.
    pub fn uninstall(&self) {
        let objects = &mut self.cluster.lock().store.objects;
        objects.retain(|_, object| object["metadata"]["namespace"] != "blog");
    }

    async fn read(&self) -> Result<Live, Diagnostic> {
        let resources = Resources::discover(&self.storage).await?;
        Live::read(&self.storage, &resources, "blog", Purpose::Export).await
    }

    pub async fn export(&self) -> Export {
        let export = Export::of(&self.read().await.unwrap());
        serde_json::from_value(json!(export)).unwrap()
    }

    pub async fn preview(&self, export: &Export, reverts: bool) -> Result<Preview, Diagnostic> {
        let restore = Restore::new(&self.storage, export, rules(reverts)).await?;
        restore.preview(&[]).await
    }

    pub async fn restore(&self, export: &Export, reverts: bool) -> Result<Preview, Diagnostic> {
        let preview = self.preview(export, reverts).await?;
        let restore = Restore::new(&self.storage, export, rules(reverts)).await?;
        restore.apply(&preview.skipped_kinds).await?;
        Ok(preview)
    }

    fn stop_webhook_in(&self, namespace: &str) {
        let mut body = status(500);
        body["message"] = format!(
            "Internal error occurred: failed calling webhook \"check.example.org\": failed to call \
             webhook: Post \"https://hook.{namespace}.svc:443/?timeout=10s\": service \"hook\" not found"
        )
        .into();
        self.cluster
            .inject(CREATE_WIDGET, Fault::Respond(500, body));
    }
}

#[tokio::test(start_paused = true)]
async fn object_that_needs_the_applications_own_webhook_follows_the_workloads() {
    let fixture = Fixture::new();
    fixture.put("secrets/login", owned_by_widget());
    let export = fixture.export().await;
    fixture.uninstall();
    fixture.stop_webhook_in("other");
    let error = fixture.restore(&export, false).await.unwrap_err();
    assert_eq!(error.code(), Code::E_OBJECTS_REFUSED);
    assert!(!fixture.exists("secrets/login"));

    fixture.stop_webhook_in("blog");
    // The mock records no field managers, and only an object of ours gets its owners back.
    let managers = json!([{ "manager": FIELD_MANAGER }]);
    let secret = json!({ "apiVersion": "v1", "metadata": { "managedFields": managers } });
    fixture.put("secrets/login", secret);
    let error = fixture.restore(&export, false).await.unwrap_err();
    assert_eq!(error.code(), Code::E_OBJECTS_WEBHOOK);
    assert!(fixture.exists("deployments/web"));
    fixture.cluster.clear(CREATE_WIDGET);
    fixture.restore(&export, false).await.unwrap();
    let widget = fixture.cluster.get("widgets/one");
    let secret = fixture.cluster.get("secrets/login");
    assert_eq!(secret.owners()[0]["uid"], widget.text("/metadata/uid"));
}

#[tokio::test(start_paused = true)]
async fn object_of_a_removed_kind_is_skipped_only_if_the_preview_names_it() {
    let fixture = Fixture::new();
    let export = fixture.export().await;
    fixture.uninstall();
    fixture.serve(group(CUSTOM_GROUP, &[]));
    let preview = fixture.restore(&export, false).await.unwrap();
    assert_eq!(preview.skipped, ["Widget/one"]);
    assert!(fixture.exists("secrets/login") && fixture.exists("deployments/web"));

    let restore = Restore::new(&fixture.storage, &export, rules(false))
        .await
        .unwrap();
    let error = restore.apply(&BTreeSet::new()).await.unwrap_err();
    assert_eq!(error.code(), Code::E_OBJECTS_REFUSED);
}

#[tokio::test(start_paused = true)]
async fn removed_kind_that_owns_a_claim_is_refused() {
    let fixture = Fixture::new();
    fixture.put("persistentvolumeclaims/data", owned_by_widget());
    let export = fixture.export().await;
    fixture.uninstall();
    fixture.serve(group(CUSTOM_GROUP, &[]));
    let error = fixture.preview(&export, false).await.unwrap_err();
    assert!(
        error.message().contains("Widget (example.org/v1)"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn unfinished_helm_revision_is_dropped() {
    for state in ["pending-upgrade", "uninstalling"] {
        check_that_revision_is_dropped(state).await;
    }
}

async fn check_that_revision_is_dropped(state: &str) {
    let fixture = Fixture::new();
    fixture.put("secrets/v1", revision("deployed"));
    fixture.put("secrets/v2", revision(state));
    let export = fixture.export().await;
    fixture.put("secrets/v1", revision("superseded"));
    fixture.put("secrets/v2", revision("deployed"));
    for reverts in [true, false] {
        let preview = fixture.restore(&export, reverts).await.unwrap();
        assert_eq!(preview.pending_releases, ["web"]);
        let labels = &fixture.cluster.get("secrets/v1")["metadata"]["labels"];
        assert_eq!(labels["status"], "deployed");
        assert!(!fixture.exists("secrets/v2"));
        fixture.uninstall();
    }
}

#[tokio::test(start_paused = true)]
async fn finished_jobs_and_cluster_scoped_objects_are_named_once_they_are_gone() {
    let fixture = Fixture::new();
    let complete = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
    fixture.put("jobs/migrate", json!({ "status": complete }));
    let release = json!({ "annotations": { "meta.helm.sh/release-namespace": "blog" } });
    let cluster_objects = [
        (
            "clusterrolebindings/web",
            json!({ "subjects": [{ "namespace": "blog" }] }),
        ),
        (
            "clusterrolebindings/shop",
            json!({ "subjects": [{ "namespace": "shop" }] }),
        ),
        ("clusterroles/web", json!({ "metadata": release })),
    ];
    for (key, object) in &cluster_objects {
        fixture.cluster.put(key, object.clone());
    }
    let export = fixture.export().await;
    fixture.cluster.delete("secrets/login");
    let preview = fixture.preview(&export, false).await.unwrap();
    assert_eq!(preview.created, ["Secret/login"]);
    assert!(preview.finished_jobs.is_empty() && preview.unresolved.is_empty());

    fixture.uninstall();
    for (key, _) in &cluster_objects {
        fixture.cluster.delete(key);
    }
    let preview = fixture.restore(&export, false).await.unwrap();
    assert_eq!(preview.finished_jobs, ["Job/migrate"]);
    assert_eq!(
        preview.unresolved,
        ["clusterrolebindings/web", "clusterroles/web"]
    );
    assert!(!fixture.exists("jobs/migrate"));
}

#[tokio::test(start_paused = true)]
async fn evicted_pods_are_not_counted_against_the_limit() {
    let fixture = Fixture::new();
    let mut owned = owned_by("web-1");
    owned["status"]["phase"] = "Failed".into();
    fixture.put("pods/evicted", owned);
    fixture.put("pods/bare", json!({ "status": { "phase": "Failed" } }));
    fixture.put("widgets/report", owned_by("web"));
    let live = fixture.read().await.unwrap();
    // The limit applies to what is kept in memory.
    let kept: Vec<_> = live.all().map(Object::title).collect();
    assert_eq!(kept, ["Secret/login", "Deployment/web", "Widget/one"]);
}

#[tokio::test(start_paused = true)]
async fn kind_that_cannot_be_listed_keeps_its_previous_objects() {
    let fixture = Fixture::new();
    let previous = fixture.export().await;
    fixture.put("secrets/new", json!({}));
    fixture.cluster.inject(LIST_WIDGETS, reject(500));
    for custom in [group(CUSTOM_GROUP, &["Widget"]), stale_group(CUSTOM_GROUP)] {
        fixture.serve(custom);
        let live = fixture.read().await.unwrap();
        let mut export = Export::of(&live);
        assert!(export.carry_over(&live, Some(previous.clone())).is_some());
        assert_eq!(
            titles(&export),
            "Secret/login Secret/new Widget/one Deployment/web"
        );

        fixture.cluster.delete("secrets/new");
        let preview = fixture.restore(&export, false).await.unwrap();
        assert_eq!(preview.created, ["Secret/new"]);
        assert_eq!(preview.skipped, ["Widget/one"]);
        assert_eq!(preview.unreadable_kinds.len(), 1);
        let error = fixture.preview(&export, true).await.unwrap_err();
        assert_eq!(error.code(), Code::E_OBJECTS_EXPORT);
    }
}

#[tokio::test(start_paused = true)]
async fn unused_kind_is_reported_if_its_list_fails_but_not_if_its_api_service_is_down() {
    let fixture = Fixture::new();
    fixture.cluster.delete("widgets/one");
    let complete = fixture.export().await;
    fixture.cluster.inject(LIST_WIDGETS, reject(500));
    let live = fixture.read().await.unwrap();
    let error = Export::of(&live).carry_over(&live, Some(complete.clone()));
    assert!(error.unwrap().message().contains("Widget.example.org"));

    fixture.serve(stale_group(CUSTOM_GROUP));
    let live = fixture.read().await.unwrap();
    let mut export = Export::of(&live);
    assert_eq!(export.carry_over(&live, None), None);
    assert_eq!(export, complete);

    fixture.serve(stale_group("metrics.k8s.io"));
    assert!(fixture.read().await.unwrap().unreadable.is_empty());
    fixture.cluster.inject("/blog/secrets", reject(500));
    assert!(fixture.read().await.is_err());
}

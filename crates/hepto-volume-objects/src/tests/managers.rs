//! Rollbacks of objects that Flux, Argo CD or k3s have applied, against a mock API server.

use std::collections::BTreeSet;

use hepto_diagnostic::Code;
use hepto_volume::model::Scope;

use super::restore::{Fixture, group};
use super::*;
use crate::apply::Restore;
use crate::suspension::{ARGO_GROUP, HELM_GROUP, KUSTOMIZE_GROUP, SKIP_RECONCILE};

const WEB: &str = "deployments/web";

fn web(version: &str, metadata: Value) -> Value {
    let template = json!({ "spec": { "containers": [{ "image": version }] } });
    json!({ "metadata": metadata, "spec": { "template": template } })
}

fn version(fixture: &Fixture) -> Value {
    fixture.cluster.get(WEB)["spec"]["template"]["spec"]["containers"][0]["image"].clone()
}

fn applied_by(group: &str, name: &str) -> Value {
    json!({ "labels": { format!("{group}/name"): name, format!("{group}/namespace"): "blog" } })
}

/// Exports version 1 beside the object `site` of this kind, and then upgrades to version 2.
async fn upgraded(
    api_group: &str,
    kind: &str,
    manager: Value,
    metadata: Value,
) -> (Fixture, Export) {
    let fixture = Fixture::new();
    fixture.serve(group(api_group, &[kind]));
    fixture.put(&format!("{}s/site", kind.to_lowercase()), manager);
    fixture.put(WEB, web("1", metadata.clone()));
    let export = fixture.export().await;
    fixture.put(WEB, web("2", metadata));
    (fixture, export)
}

/// Returns the message and the fix.
async fn refusal(fixture: &Fixture, export: &Export) -> String {
    let error = fixture.restore(export, true).await.unwrap_err();
    assert_eq!(error.code(), Code::E_OBJECTS_MANAGED);
    assert_eq!(version(fixture), "2");
    error.message() + &error.fix_or_default()
}

async fn verify(fixture: &Fixture, export: &Export, preview: &crate::Preview) -> Option<Code> {
    let restore = Restore::new(&fixture.storage, export, rules(true))
        .await
        .unwrap();
    restore
        .verify(preview)
        .await
        .err()
        .map(|error| error.code())
}

#[tokio::test(start_paused = true)]
async fn rollback_needs_flux_suspended_and_keeps_it_so() {
    for (api_group, kind) in [
        (KUSTOMIZE_GROUP, "Kustomization"),
        (HELM_GROUP, "HelmRelease"),
    ] {
        let key = &format!("{}s/site", kind.to_lowercase());
        let manager = json!({ "spec": { "values": 1 } });
        let (fixture, export) =
            upgraded(api_group, kind, manager, applied_by(api_group, "site")).await;
        let text = refusal(&fixture, &export).await;
        assert!(text.contains(&format!("{kind} blog/site")), "{text}");
        // The data alone can be restored while Flux runs.
        assert_eq!(
            fixture.preview(&export, false).await.unwrap().kept,
            ["Deployment/web"]
        );

        fixture.put(key, json!({ "spec": { "values": 2, "suspend": true } }));
        let preview = fixture.restore(&export, true).await.unwrap();
        assert_eq!(version(&fixture), "1");
        assert_eq!(
            fixture.cluster.get(key)["spec"],
            json!({ "values": 1, "suspend": true })
        );
        assert!(
            preview
                .managers
                .first()
                .unwrap()
                .advice
                .contains(r#""suspend":null"#)
        );
        assert_eq!(verify(&fixture, &export, &preview).await, None);

        fixture.put(key, json!({ "spec": { "values": 1 } }));
        assert_eq!(
            verify(&fixture, &export, &preview).await,
            Some(Code::E_OBJECTS_MANAGED)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn parent_that_sets_suspend_must_be_suspended_too() {
    let mut metadata = applied_by(KUSTOMIZE_GROUP, "root");
    metadata["managedFields"] = json!([{ "manager": "kustomize-controller", "fieldsV1": { "f:spec": { "f:suspend": {} } } }]);
    let manager = json!({ "metadata": metadata, "spec": { "suspend": false } });
    let labels = applied_by(KUSTOMIZE_GROUP, "site");
    let (fixture, export) = upgraded(KUSTOMIZE_GROUP, "Kustomization", manager, labels).await;
    fixture.put("kustomizations/root", json!({}));
    let before = fixture.cluster.get("kustomizations/site");
    let text = refusal(&fixture, &export).await;
    assert!(
        text.contains("blog/root") && text.contains("blog/site"),
        "{text}"
    );

    let metadata = json!({ "labels": before["metadata"]["labels"] });
    fixture.put(
        "kustomizations/site",
        json!({ "metadata": metadata, "spec": { "suspend": true } }),
    );
    assert!(refusal(&fixture, &export).await.contains("blog/root"));
    fixture.put(
        "kustomizations/root",
        json!({ "spec": { "suspend": true } }),
    );
    assert_eq!(
        fixture.preview(&export, true).await.unwrap().managers.len(),
        2
    );
}

#[tokio::test(start_paused = true)]
async fn deleted_manager_comes_back_suspended_only_in_a_rollback() {
    let labels = applied_by(KUSTOMIZE_GROUP, "site");
    let (fixture, export) = upgraded(KUSTOMIZE_GROUP, "Kustomization", json!({}), labels).await;
    for reverts in [true, false] {
        fixture.uninstall();
        let preview = fixture.restore(&export, reverts).await.unwrap();
        let is_suspended = fixture.cluster.get("kustomizations/site")["spec"]["suspend"] == true;
        assert_eq!([is_suspended, !preview.managers.is_empty()], [reverts; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_needs_argo_cd_not_to_sync_automatically() {
    let resource =
        json!({ "group": "apps", "kind": "Deployment", "namespace": "blog", "name": "web" });
    let application = json!({
        "spec": { "destination": { "name": "in-cluster" }, "syncPolicy": { "automated": {} } },
        "status": { "resources": [resource] },
    });
    let edits: [fn(&mut Value); 3] = [
        |object| object["metadata"]["annotations"][SKIP_RECONCILE] = "true".into(),
        |object| object["spec"]["syncPolicy"]["automated"]["enabled"] = false.into(),
        |object| object["spec"]["syncPolicy"] = json!({}),
    ];
    for edit in edits {
        let mut application = application.clone();
        let (fixture, export) =
            upgraded(ARGO_GROUP, "Application", application.clone(), json!({})).await;
        let text = refusal(&fixture, &export).await;
        assert!(text.contains(SKIP_RECONCILE), "{text}");
        edit(&mut application);
        fixture.put("applications/site", application);
        let preview = fixture.restore(&export, true).await.unwrap();
        assert_eq!(preview.reverted, ["Deployment/web"]);
        assert_eq!(preview.managers.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn application_set_must_preserve_the_suspension_first() {
    let resource =
        json!({ "group": "apps", "kind": "Deployment", "namespace": "blog", "name": "web" });
    let owner = json!({ "apiVersion": "argoproj.io/v1", "kind": "ApplicationSet", "name": "all" });
    let application = json!({
        "metadata": { "ownerReferences": [owner] }, "status": { "resources": [resource] },
        "spec": { "destination": { "name": "in-cluster" }, "syncPolicy": { "automated": {} } },
    });
    let (fixture, export) = upgraded(ARGO_GROUP, "Application", application, json!({})).await;
    fixture.serve(group(ARGO_GROUP, &["Application", "ApplicationSet"]));
    let preserved = json!({ "spec": { "preservedFields": { "annotations": ["other"] } } });
    fixture.put("applicationsets/all", preserved);
    let text = refusal(&fixture, &export).await;
    let expected =
        format!(r#"["other","{SKIP_RECONCILE}"]}}}}}}' && hepto-node kubectl -n blog annotate"#);
    assert!(text.contains(&expected), "{text}");
}

#[tokio::test(start_paused = true)]
async fn helm_chart_and_its_manifest_file_are_named() {
    let annotations = json!({
        "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
        "objectset.rio.cattle.io/owner-name": "site",
    });
    let chart = |version| json!({ "metadata": { "annotations": annotations }, "spec": { "version": version } });
    let release = json!({ "annotations": { "meta.helm.sh/release-name": "site" } });
    let (fixture, export) = upgraded("helm.cattle.io", "HelmChart", chart(1), release).await;
    fixture.put("helmcharts/site", chart(2));
    let managers = fixture.restore(&export, true).await.unwrap().managers;
    let names: Vec<_> = managers.iter().map(|manager| &manager.name).collect();
    assert_eq!(names, ["the HelmChart blog/site", "the k3s manifest site"]);
}

#[tokio::test(start_paused = true)]
async fn unknown_tool_that_undoes_a_rollback_is_named() {
    let (fixture, export) = upgraded("example.org", "Widget", json!({}), json!({})).await;
    let preview = fixture.restore(&export, true).await.unwrap();
    assert_eq!(verify(&fixture, &export, &preview).await, None);
    fixture.put(
        WEB,
        web("2", json!({ "managedFields": [{ "manager": "fleet" }] })),
    );
    assert_eq!(
        verify(&fixture, &export, &preview).await,
        Some(Code::E_OBJECTS_MANAGED)
    );
}

#[tokio::test(start_paused = true)]
async fn scope_spares_the_neighbours_and_ignores_their_managers() {
    let labels = applied_by(KUSTOMIZE_GROUP, "site");
    let (fixture, mut export) = upgraded(KUSTOMIZE_GROUP, "Kustomization", json!({}), labels).await;
    fixture.put("deployments/wiki", web("1", json!({})));
    fixture.put("secrets/smtp", json!({}));
    let added = fixture.export().await.objects;
    export.objects.extend(
        added
            .into_iter()
            .filter(|added| matches!(added.name(), "wiki" | "smtp")),
    );
    fixture.put("deployments/wiki", web("2", json!({})));
    for key in ["secrets/smtp", "secrets/wiki-new", "secrets/web-new"] {
        fixture.put(key, json!({ "data": { "version": "2" } }));
    }
    let own = BTreeSet::from(["Deployment/wiki", "Secret/wiki-new"].map(String::from));
    let scope = Scope {
        objects: Some(&own | &["Secret/smtp".into()].into()),
        reverted: own.clone(),
        restarted: own,
    };
    let rules = Rules {
        is_reverting: true,
        scope: Some(&scope),
    };
    let restore = Restore::new(&fixture.storage, &export, rules)
        .await
        .unwrap();
    let preview = restore.preview(&[]).await.unwrap();
    restore.apply(&BTreeSet::new()).await.unwrap();
    let lists = [preview.reverted, preview.deleted, preview.kept].concat();
    assert_eq!(lists, ["Deployment/wiki", "Secret/wiki-new", "Secret/smtp"]);
    assert_eq!(version(&fixture), "2");
    assert!(fixture.exists("secrets/web-new") && !fixture.exists("secrets/wiki-new"));
}

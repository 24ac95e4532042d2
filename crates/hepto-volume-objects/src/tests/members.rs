//! One application of a shared namespace.

use super::*;
use crate::Filter;
use crate::members::Graph;

fn item(kind: &str, name: &str, mut fields: Value) -> Value {
    let (version, kind) = kind.split_once(' ').unwrap();
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

fn workload(kind: &str, name: &str, spec: Value) -> Value {
    let template = json!({ "metadata": { "labels": { "run": name } }, "spec": spec });
    item(kind, name, json!({ "spec": { "template": template } }))
}

fn in_release(mut object: Value) -> Value {
    object["metadata"]["annotations"]["meta.helm.sh/release-name"] = "forge".into();
    object
}

fn mount(claim: &str) -> Value {
    json!({ "persistentVolumeClaim": { "claimName": claim } })
}

fn ingress(name: &str, services: &[&str]) -> Value {
    let paths = services
        .iter()
        .map(|name| json!({ "backend": { "service": { "name": name } } }));
    let spec = json!({ "rules": [{ "http": { "paths": paths.collect::<Vec<_>>() } }] });
    item(
        "networking.k8s.io/v1 Ingress",
        name,
        json!({ "spec": spec }),
    )
}

/// The Helm release `forge` and the plain manifests of `wiki`, which share a claim and a Secret.
fn namespace() -> Vec<Value> {
    let smtp = json!({ "secretRef": { "name": "smtp" } });
    let forge =
        json!({ "volumes": [mount("git"), mount("media")], "containers": [{ "envFrom": [smtp] }] });
    let wiki = json!({
        "serviceAccountName": "wiki", "containers": [{ "envFrom": [smtp] }],
        "volumes": [mount("pages"), mount("media"), { "configMap": { "name": "settings" } }],
    });
    let mut database = workload("apps/v1 StatefulSet", "db", json!({}));
    database["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" } }]);
    let service = |name| {
        item(
            "v1 Service",
            name,
            json!({ "spec": { "selector": { "run": name } } }),
        )
    };
    let record =
        json!({ "type": "helm.sh/release.v1", "metadata": { "labels": { "name": "forge" } } });
    let binding = json!({
        "roleRef": { "kind": "Role", "name": "reader" },
        "subjects": [{ "kind": "ServiceAccount", "name": "wiki" }],
    });
    let mut objects = vec![
        in_release(workload("apps/v1 Deployment", "forge", forge)),
        in_release(database),
        in_release(service("forge")),
        item("v1 Secret", "forge.v1", record),
        item("helm.toolkit.fluxcd.io/v2 HelmRelease", "forge", json!({})),
        workload("apps/v1 Deployment", "wiki", wiki),
        service("wiki"),
        ingress("wiki", &["wiki"]),
        ingress("both", &["wiki", "forge"]),
        item("rbac.authorization.k8s.io/v1 RoleBinding", "wiki", binding),
    ];
    let claims = ["git", "media", "pages", "data-db-0", "data-db-copy"];
    objects.extend(claims.map(|name| item("v1 PersistentVolumeClaim", name, json!({}))));
    objects
}

fn members(objects: &[Value], filter: &Filter) -> [String; 2] {
    let members = Graph::new(objects.iter()).members(filter);
    let text = |titles: std::collections::BTreeSet<String>| {
        titles
            .into_iter()
            .collect::<Vec<_>>()
            .join(" ")
            .replace("PersistentVolumeClaim", "Claim")
    };
    [text(members.own), text(members.shared)]
}

fn labels(selector: &str) -> Filter {
    Filter::Labels(selector.parse().unwrap())
}

#[test]
fn claim_stands_for_its_release_without_what_the_neighbours_use() {
    let own = "Deployment/forge HelmRelease/forge Claim/data-db-0 Claim/git Secret/forge.v1 \
               Service/forge StatefulSet/db";
    for filter in [
        Filter::Claim("git".into()),
        Filter::Claim("data-db-0".into()),
        labels("run in (forge,db)"),
    ] {
        assert_eq!(
            members(&namespace(), &filter),
            [own, "Claim/media Secret/smtp"],
            "{filter}"
        );
    }
}

#[test]
fn objects_without_labels_follow_from_references() {
    let own = "ConfigMap/settings Deployment/wiki Ingress/wiki Claim/pages Role/reader \
               RoleBinding/wiki Service/wiki ServiceAccount/wiki";
    for filter in [Filter::Claim("pages".into()), labels("run=wiki")] {
        assert_eq!(
            members(&namespace(), &filter),
            [own, "Claim/media Secret/smtp"],
            "{filter}"
        );
    }
}

#[test]
fn part_of_a_release_leaves_its_helm_records_alone() {
    let expected = ["Claim/data-db-0 StatefulSet/db", ""];
    assert_eq!(members(&namespace(), &labels("run=db")), expected);
    assert_eq!(members(&namespace(), &labels("run=typo")), ["", ""]);
}

#[test]
fn claim_of_an_operator_brings_its_owner_and_that_owners_secrets() {
    let owned = json!({ "metadata": { "ownerReferences": [{ "kind": "Cluster", "name": "pg" }] } });
    let mut objects = namespace();
    objects.extend([
        item("db.example.org/v1 Cluster", "pg", json!({})),
        item("v1 Secret", "pg-app", owned.clone()),
        item("v1 PersistentVolumeClaim", "pg-1", owned.clone()),
        item("v1 PersistentVolumeClaim", "pg-2", owned),
    ]);
    let expected = ["Cluster/pg Claim/pg-1 Claim/pg-2 Secret/pg-app", ""];
    assert_eq!(members(&objects, &Filter::Claim("pg-1".into())), expected);
}

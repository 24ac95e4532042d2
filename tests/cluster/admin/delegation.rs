//! A namespace's administrator stays in it, whatever is installed or restored later.

use hepto_tests::{Laptop, ensure};
use serde_json::json;

use super::tools::prints;
use crate::check::{time_until, wait_for};
use crate::report::Report;

/// Installs a kind as an add-on does, and adds it to the role `edit`.
fn install_kind(alice: &Laptop, group: &str, kind: &str) {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}"), "annotations": { "api-approved.kubernetes.io": "unapproved" } },
        "spec": {
            "group": group, "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    });
    alice.shell(&format!(
        "echo '{definition}' | kubectl create -f -
        kubectl wait --for=condition=Established crd/{plural}.{group}
        kubectl create clusterrole {plural} --verb='*' --resource={plural}.{group}
        kubectl label clusterrole {plural} rbac.authorization.k8s.io/aggregate-to-edit=true"
    ));
}

fn create(version: &str, kind: &str, namespace: &str, spec: &str) -> String {
    let metadata = json!({ "name": "test", "namespace": namespace });
    let object = format!(
        r#"{{"apiVersion":"{version}","kind":"{kind}","metadata":{metadata},"spec":{spec}}}"#
    );
    format!("echo '{object}' | kubectl create -f -")
}

fn chart(namespace: &str, target: &str) -> String {
    let spec = json!({ "chart": "absent", "targetNamespace": target });
    create(
        "helm.cattle.io/v1",
        "HelmChart",
        namespace,
        &spec.to_string(),
    )
}

fn bind_wildcard_role(namespace: &str) -> String {
    format!(
        "kubectl -n {namespace} create role all --verb='*' --resource='*.*'
        kubectl -n {namespace} create rolebinding all --role=all --serviceaccount={namespace}:default"
    )
}

fn can(laptop: &Laptop, action: &str) -> bool {
    laptop
        .try_shell(&format!("kubectl auth can-i {action}"))
        .code
        == 0
}

/// Bob administers the namespace blog.
pub fn check(alice: &Laptop, bob: &Laptop, report: &mut Report) {
    alice.shell(&format!(
        "kubectl create namespace wild; {}",
        bind_wildcard_role("wild")
    ));
    alice.shell(&chart("kube-system", "charted"));
    for (namespace, cause) in [
        ("wild", "role binding all"),
        ("charted", "HelmChart kube-system/test"),
    ] {
        report.check(
            &format!("the namespace {namespace} is not delegated"),
            || {
                let command = format!("hepto-node admin add eve --namespace {namespace}");
                prints(alice, &command, cause)
            },
        );
    }
    install_kind(alice, "kustomize.toolkit.fluxcd.io", "Kustomization");
    install_kind(alice, "traefik.io", "Middleware");
    install_kind(alice, "gateway.networking.k8s.io", "HTTPRoute");
    report.check(
        "a namespace's administrator gets no Flux kind from the role edit",
        || {
            let is_refused = !can(bob, "create kustomizations") && !can(bob, "create helmcharts");
            ensure(is_refused, "can-i says yes").map(|()| "can-i says no".into())
        },
    );
    for (version, kind) in [
        ("traefik.io/v1", "Middleware"),
        ("gateway.networking.k8s.io/v1", "HTTPRoute"),
    ] {
        report.check(&format!("but can create a {kind}"), || {
            prints(bob, &create(version, kind, "blog", "{}"), "created")
        });
    }
    check_admission(alice, report);
    check_repairs(alice, bob, report);
}

fn check_admission(alice: &Laptop, report: &mut Report) {
    let kustomization = |spec| {
        create(
            "kustomize.toolkit.fluxcd.io/v1",
            "Kustomization",
            "blog",
            spec,
        )
    };
    let binding =
        "kubectl create clusterrolebinding wide --clusterrole=view --serviceaccount=blog:default";
    // A Service from before the delegation, as `volume restore` creates it.
    let restored =
        "kubectl -n blog create service nodeport old --tcp=80 --field-manager=hepto-node";
    for (what, script, expected) in [
        (
            "a HelmChart in it",
            chart("blog", "shop"),
            "cannot have this kind",
        ),
        (
            "a HelmChart that targets it",
            chart("default", "blog"),
            "cannot target the delegated",
        ),
        (
            "a Kustomization",
            kustomization("{}"),
            "needs spec.serviceAccountName",
        ),
        (
            "one with an account",
            kustomization(r#"{"serviceAccountName":"default"}"#),
            "created",
        ),
        ("a binding for everyone", "kubectl -n blog create rolebinding any --clusterrole=edit --group=system:serviceaccounts".into(), "all ServiceAccounts"),
        (
            "a wider binding",
            binding.into(),
            "cannot have permissions outside",
        ),
        ("a restored node port", restored.into(), "created"),
    ] {
        report.check(
            &format!("admission in a delegated namespace: {what}"),
            || prints(alice, &script, expected),
        );
    }
}

fn check_repairs(alice: &Laptop, bob: &Laptop, report: &mut Report) {
    let has_access = |expected| ensure(can(bob, "create pods") == expected, "not yet");
    report.check(
        "a later wildcard Role suspends the access, and is reported",
        || {
            alice.shell(&bind_wildcard_role("blog"));
            let time = time_until(|| has_access(false))?;
            wait_for(|| {
                prints(
                    alice,
                    "hepto-node cluster status",
                    "administrators of blog have no access",
                )
            })?;
            Ok(time)
        },
    );
    report.check("the access returns without that Role", || {
        alice.shell("kubectl -n blog delete rolebinding all");
        time_until(|| has_access(true))
    });
    report.check("the limits return after an old snapshot has lost them", || {
        alice.shell(
            "kubectl delete clusterrole hepto-delegate; kubectl delete validatingadmissionpolicies,validatingadmissionpolicybindings --all
            kubectl -n blog create rolebinding hepto-admin --clusterrole=edit --group=hepto:namespace:blog",
        );
        time_until(|| {
            prints(alice, "kubectl -n blog get rolebinding hepto-admin", "NotFound")?;
            prints(bob, "kubectl create service nodeport open --tcp=80 --dry-run=server", "delegated namespace")
        })
    });
}

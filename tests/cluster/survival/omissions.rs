//! Restores of Gitea's release that meet what Helm and Kubernetes really do to a namespace.

use std::thread;

use anyhow::{Error, Result, ensure};
use serde_json::{Value, json};

use super::application::Application;
use crate::check::eventually;
use crate::pods;

fn apply(application: &Application<'_>, objects: &[Value]) -> Result<()> {
    eventually(|| pods::apply(application.cluster.master(), objects).map_err(Error::msg))?;
    Ok(())
}

/// A backup during `helm upgrade --wait` has Helm's lock.
pub fn pending_upgrade(application: &Application<'_>) -> Result<String> {
    let saved = application.save()?;
    thread::scope(|scope| {
        let upgrade = scope.spawn(|| application.script("slow_upgrade"));
        eventually(|| {
            let records = application.list("secrets --selector=status=pending-upgrade")?;
            ensure!(!records.is_empty(), "no upgrade is pending");
            Ok(())
        })?;
        application.back_up()?;
        upgrade.join().expect("the thread has not panicked")
    })?;
    let outcome = application.try_volume("restore", "--objects --yes")?;
    outcome.require(0, &["unfinished revision"])?;
    application.script("upgrade")?;
    application.check_items(&saved)?;
    Ok("helm upgrade works afterwards".into())
}

/// The namespace has a finished Job, a cluster role binding, a retained volume, and the Service of
/// an admission webhook for one of its objects.
pub fn named(application: &Application<'_>) -> Result<String> {
    let namespace = application.kind.namespace;
    let claim = application.kind.claims[0];
    application.kubectl("create job setup --image=hepto.test/gitea:1 -- bash --version")?;
    application.kubectl("wait --for=condition=Complete job/setup --timeout=3m")?;
    application.kubectl(&format!(
        "create clusterrolebinding forge --clusterrole=view --serviceaccount={namespace}:default"
    ))?;
    let volume = || {
        application.kubectl(&format!(
            "get pvc/{claim} --output=jsonpath={{.spec.volumeName}}"
        ))
    };
    let released = volume()?;
    let retain = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
    application.kubectl(&format!("patch pv/{released} --patch={retain}"))?;
    application.kubectl("create configmap checked")?;
    application.kubectl("label configmap/checked checked=true")?;
    let saved = application.save()?;
    application.delete_namespace()?;
    application.kubectl("delete clusterrolebinding/forge")?;

    apply(application, &[webhook(namespace)])?;
    let outcome = thread::scope(|scope| {
        let restore = scope.spawn(|| application.try_volume("restore", "--yes"));
        // This stands for the start of the webhook's pod.
        let workload = eventually(|| application.kubectl("get deployment/gitea"));
        let early = application.kubectl("get configmap/checked --ignore-not-found")?;
        application.kubectl("delete validatingwebhookconfiguration/forge")?;
        workload?;
        ensure!(early.is_empty(), "the webhook was not called");
        restore.join().expect("the thread has not panicked")
    })?;
    outcome.require(0, &["Job/setup", "clusterrolebindings/forge", &released])?;
    application.check(&saved)?;
    let policy = "--output=jsonpath={.spec.persistentVolumeReclaimPolicy}";
    let policy = application.kubectl(&format!("get pv/{} {policy}", volume()?))?;
    ensure!(policy == "Retain", "the reclaim policy is {policy}");
    Ok("all are named or restored".into())
}

fn webhook(namespace: &str) -> Value {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": { "name": "forge" },
        "webhooks": [{
            "name": "check.hepto.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": { "service": { "namespace": namespace, "name": "check" } },
            "objectSelector": { "matchLabels": { "checked": "true" } },
            "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"] }],
        }],
    })
}

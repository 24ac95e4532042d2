//! Updates the objects that a new master has inherited, and finds the Secrets that the thief knows.

use std::time::{Duration, Instant};

use hepto_config::Config;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection;
use hepto_diagnostic::diagnostic;
use hepto_k3s::{api_target, ha};
use hepto_kube::JsonClient;
use hepto_kube::feature::ETCD_LABEL;
use serde_json::{Value, json};

/// k3s may have to be downloaded first.
const API_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Without etcd, nothing removes it, and its Node could never be deleted.
const ETCD_FINALIZER: &str = "wrangler.cattle.io/managed-etcd-controller";
const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";

/// Waits for the API server. Returns a row for each Secret: its name, its keys, and what to do.
pub fn renew(config: &Config, run: &RunDirectory) -> anyhow::Result<Vec<[String; 3]>> {
    let attempt = || -> anyhow::Result<_> {
        let is_ready = hepto_status::query_status(run)?
            .k3s
            .is_some_and(|k3s| k3s.ready);
        anyhow::ensure!(is_ready, "k3s is not ready");
        let target = api_target::last_started(&config.node_directory());
        let target = target.ok_or_else(|| anyhow::anyhow!("k3s has not started"))?;
        node_selection::network_entry(run)?.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            anyhow::Ok(runtime.block_on(update(&target))?)
        })?
    };
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(rows) => return Ok(rows),
            Err(error) if start.elapsed() > API_TIMEOUT => {
                return Err(diagnostic!(E_NEW_KEYS_OBJECTS, error, master = run.node).into());
            }
            Err(_) => drop(node_selection::connect(run)?),
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

async fn update(target: &hepto_kube::Target) -> Result<Vec<[String; 3]>, hepto_kube::Error> {
    let client = JsonClient::connect(target);
    let mut patches = Vec::new();
    let mut rows = Vec::new();
    let mut visitor = |secret: Value| {
        let path = format!(
            "/api/v1/namespaces/{}/secrets/{}",
            text(&secret, "/metadata/namespace"),
            text(&secret, "/metadata/name")
        );
        // Any write stores it with the new encryption key. Kubernetes replaces a missing token.
        let patch = if secret["type"] == TOKEN_TYPE {
            json!({ "data": { "token": null } })
        } else {
            json!({})
        };
        patches.push((path, patch));
        rows.extend(row(&secret));
    };
    client.visit("/api/v1/secrets", &mut visitor).await?;
    if !ha::has_etcd(&target.directory) {
        for node in client.list("/api/v1/nodes").await? {
            let path = format!("/api/v1/nodes/{}", text(&node, "/metadata/name"));
            patches.extend(without_etcd(&node, &target.node).map(|patch| (path, patch)));
        }
    }
    for (path, patch) in patches {
        // An admission webhook may be down until its home has the new keys.
        if let Err(error) = client.patch(&path, &patch).await {
            eprintln!("warning: {}", diagnostic!(W_NEW_KEYS_OBJECT, path, error));
        }
    }
    Ok(rows)
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns `None` for the Secrets that k3s has just created, and for Helm's history.
fn row(secret: &Value) -> Option<[String; 3]> {
    let namespace = text(secret, "/metadata/namespace");
    let name = text(secret, "/metadata/name");
    if namespace == "kube-system" && (name == "k3s-serving" || name.ends_with(".node-password.k3s"))
    {
        return None;
    }
    let action = match text(secret, "/type") {
        "helm.sh/release.v1" => return None,
        TOKEN_TYPE => "replaced; give its users the new token",
        "kubernetes.io/tls" => "revoke the certificate, and replace its key",
        "kubernetes.io/dockerconfigjson" | "kubernetes.io/dockercfg" => "revoke it at the registry",
        _ => "change it",
    };
    let keys: Vec<_> = secret["data"]
        .as_object()?
        .keys()
        .map(String::as_str)
        .collect();
    Some([format!("{namespace}/{name}"), keys.join(","), action.into()])
}

/// Returns the patch for a Node of a cluster that had etcd.
fn without_etcd(node: &Value, master: &str) -> Option<Value> {
    let mut finalizers = node["metadata"]["finalizers"].as_array()?.clone();
    finalizers.remove(finalizers.iter().position(|name| name == ETCD_FINALIZER)?);
    let mut patch = if text(node, "/metadata/name") != master
        && !node["metadata"]["labels"][ETCD_LABEL].is_null()
    {
        hepto_kube::ha::demotion_patch()
    } else {
        json!({ "metadata": { "labels": { ETCD_LABEL: null } } })
    };
    patch["metadata"]["finalizers"] = finalizers.into();
    for (key, _) in node["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten()
    {
        if key.starts_with("etcd.k3s.cattle.io/") {
            patch["metadata"]["annotations"][key] = Value::Null;
        }
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_names_but_no_values() {
        let secret = |namespace: &str| json!({ "metadata": { "namespace": namespace, "name": "k3s-serving" }, "data": { "password": "c2VjcmV0" } });
        assert_eq!(
            row(&secret("blog")).unwrap(),
            ["blog/k3s-serving", "password", "change it"]
        );
        assert_eq!(row(&secret("kube-system")), None);
    }

    #[test]
    fn only_the_new_master_keeps_its_role() {
        let member = json!({ ETCD_LABEL: "true" });
        // k3s gives agents the finalizer too.
        let agent = json!({});
        for (labels, master, removed_labels) in [
            (&member, "mars", 1),
            (&member, "venus", 3),
            (&agent, "venus", 1),
        ] {
            let finalizers = ["other", ETCD_FINALIZER];
            let node = json!({
                "metadata": { "name": "mars", "labels": labels, "finalizers": finalizers }
            });
            let patch = without_etcd(&node, master).unwrap();
            assert_eq!(patch["metadata"]["finalizers"], json!(["other"]));
            assert_eq!(
                patch["metadata"]["labels"].as_object().unwrap().len(),
                removed_labels
            );
            assert_eq!(without_etcd(&patch, master), None);
        }
    }
}

//! `kubectl get nodes [-o json]`, `kubectl delete node NAME`, `kubectl cordon NAME`,
//! `kubectl label node NAME KEY=VALUE --overwrite`, and `kubectl raw METHOD PATH [BODY]` for any
//! other request, as an administrator on the server. The last one is not a command of the real
//! kubectl.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail};
use serde_json::{Value, json};

use crate::client::{self, Auth, LOCALHOST};

/// The path to which k3s writes the administrator's kubeconfig, and kubectl's default.
pub const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";

pub fn run(arguments: &[&str]) -> anyhow::Result<ExitCode> {
    let path =
        std::env::var_os("KUBECONFIG").map_or_else(|| PathBuf::from(KUBECONFIG), PathBuf::from);
    let text =
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let config: Value =
        serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))?;
    let file = |value: &Value| serde_json::from_value::<PathBuf>(value.clone());
    let ca = file(&config["clusters"][0]["cluster"]["certificate-authority"])?;
    let user = &config["users"][0]["user"];
    let certificate = file(&user["client-certificate"])?;
    let key = file(&user["client-key"])?;
    let auth = Auth::Mutual(&ca, &certificate, &key);
    let headers = [("Content-Type", "application/merge-patch+json")];
    let request = |method, path: &str, body: &str| {
        let path = format!("/api/v1/nodes{path}");
        client::request(LOCALHOST, &auth, method, &path, &headers, body)
    };
    let patch = |name: &str, patch: Value| {
        let path = format!("/{name}?fieldManager=kubectl");
        request("PATCH", &path, &patch.to_string()).map(drop)
    };
    match *arguments {
        ["get", "nodes"] => print_table(&serde_json::from_str(&request("GET", "", "")?)?),
        ["get", "nodes", "-o", "json"] => println!("{}", request("GET", "", "")?),
        ["delete", "node", name] => {
            request("DELETE", &format!("/{name}"), "")?;
            println!("node {name:?} deleted");
        }
        ["-n", namespace, "delete", "secret", name] => {
            let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
            client::request(LOCALHOST, &auth, "DELETE", &path, &headers, "")?;
            println!("secret {name:?} deleted");
        }
        ["cordon", name] => patch(name, json!({ "spec": { "unschedulable": true } }))?,
        ["label", "node", name, label, "--overwrite"] => {
            let (key, value) = label.split_once('=').context("a label is KEY=VALUE")?;
            patch(name, json!({ "metadata": { "labels": { key: value } } }))?;
        }
        ["raw", method, path, ref body @ ..] => {
            let body = body.concat();
            let response = client::request(LOCALHOST, &auth, method, path, &headers, &body)?;
            println!("{response}");
        }
        _ => bail!("the stand-in's kubectl does not support {arguments:?}"),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_table(nodes: &Value) {
    println!("{:<16} {:<9} VERSION", "NAME", "STATUS");
    for node in nodes["items"].as_array().into_iter().flatten() {
        let name = node["metadata"]["name"].as_str().unwrap_or_default();
        let ready = node["status"]["conditions"][0]["status"] == "True";
        let cordoned = node["spec"]["unschedulable"] == true;
        println!(
            "{name:<16} {}{:<9} {}",
            if ready { "Ready" } else { "NotReady" },
            if cordoned { ",SchedulingDisabled" } else { "" },
            crate::version::current()
        );
    }
}

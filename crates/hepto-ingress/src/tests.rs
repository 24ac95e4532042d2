//! Tests of whole nodes and commands against a mock API server, with simulated time.

mod approval;
mod charts;
mod commands;
mod delivery;
mod gateway;
mod hairpin;
mod issuance;
mod node_checks;
mod site_client;
mod solvers;

use std::time::Duration;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::feature::CONTROL_PLANE_LABEL;
use hepto_kube::field::text;
use hepto_kube::testing::fixture::*;
use hepto_kube::testing::mock::{Cluster, Fault};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::commands::{Admin, Overview, Pending};
use crate::controllers::state::{IngressState, set};
use crate::controllers::{self, Report};
use crate::model::node_status::NodeStatus;
use crate::model::object_names::{APPROVED_LABEL, NODE_LABEL};
use crate::model::setup::{Delivery, Dns, Settings, Setup, Token};
use crate::status::FamilyState::{self, *};
use crate::status::{CertificateState, DnsRole};

const TIMEOUT: Duration = Duration::from_secs(180);
const TRAEFIK: &str = "helmcharts/hepto-traefik";
const CERT_MANAGER: &str = "helmcharts/hepto-cert-manager";
const ISSUER: &str = "clusterissuers/hepto-acme";

fn admin(cluster: &Cluster, master: &str) -> Admin {
    let client = cluster.client(api(master));
    Admin { client }
}

/// Starts what Helm and cert-manager do: each step happens once its object exists.
fn run_controllers(cluster: &Cluster) {
    let cluster = cluster.clone();
    tokio::spawn(async move {
        let mut running = json!({
            "metadata": { "namespace": "hepto-ingress" },
            "status": { "numberReady": 9, "updatedNumberScheduled": 9, "availableReplicas": 1 },
        });
        loop {
            pass(3).await;
            if !cluster.get(ISSUER).is_null() {
                let ready = json!({ "type": "Ready", "status": "True" });
                cluster.patch(ISSUER, json!({ "status": { "conditions": [ready] } }));
            }
            for (chart, workload) in [
                (TRAEFIK, "daemonsets/hepto-traefik"),
                (CERT_MANAGER, "deployments/hepto-cert-manager"),
                (CERT_MANAGER, "deployments/hepto-cert-manager-webhook"),
            ] {
                let spec = &cluster.get(chart)["spec"];
                let label = format!("{}-{}", text(&spec["chart"]), text(&spec["version"]));
                running["metadata"]["labels"] = json!({ "helm.sh/chart": label });
                if spec.is_null() {
                    drop(cluster.lock().store.delete(workload, &Value::Null));
                } else if cluster.get(workload)["metadata"]["labels"]["helm.sh/chart"] != label {
                    cluster.put(workload, running.clone());
                }
            }
        }
    });
}

async fn enable_on(cluster: &Cluster, master: &str, token: &str) -> Result<bool, Diagnostic> {
    let admin = admin(cluster, master);
    let approvals = admin.approval_change(None).await?;
    let update = |current: Option<&Setup>| {
        let mut setup = current.cloned().unwrap_or_default();
        approvals.apply(&mut setup.settings.approved_nodes);
        if setup.settings.check_id.is_empty() {
            setup.settings.check_id = format!("{:032x}", master.len());
        }
        setup.settings.chart_repo = Some(format!("https://{}.example", token.len()));
        setup.token = Token::new(token);
        Ok(setup)
    };
    admin.enable(&update, TIMEOUT, &mut |_| {}).await
}

async fn enable(cluster: &Cluster, token: &str) -> Result<bool, Diagnostic> {
    enable_on(cluster, "mars", token).await
}

/// Runs `ingress enable` again. Returns whether the settings have changed.
async fn update(cluster: &Cluster, change: impl Fn(&mut Settings)) -> bool {
    let update = |current: Option<&Setup>| {
        let mut setup = current.unwrap().clone();
        change(&mut setup.settings);
        Ok(setup)
    };
    let admin = admin(cluster, "mars");
    admin.enable(&update, TIMEOUT, &mut |_| {}).await.unwrap()
}

async fn overview(cluster: &Cluster) -> Overview {
    admin(cluster, "mars").overview().await.unwrap()
}

async fn disable(cluster: &Cluster) -> Result<bool, Diagnostic> {
    admin(cluster, "mars").disable(TIMEOUT, &mut |_| {}).await
}

/// Starts the master mars and the agents ceres and pluto. None is an ingress node.
fn start() -> (Cluster, [TestNode; 3]) {
    let cluster = cluster("mars ceres pluto");
    set_label(&cluster, "mars", CONTROL_PLANE_LABEL, "true");
    run_controllers(&cluster);
    let nodes = ["mars", "ceres", "pluto"].map(|name| TestNode::start(&cluster, name, "mars"));
    for TestNode { kube, .. } in &nodes {
        kube.start_feature(IngressState::default(), controllers::run);
    }
    (cluster, nodes)
}

async fn start_with_ingress() -> (Cluster, [TestNode; 3]) {
    let (cluster, nodes) = start();
    opt_in(&[&nodes[0]]).await;
    enable(&cluster, "token").await.unwrap();
    pass(10).await;
    (cluster, nodes)
}

/// Opts the nodes in, and waits until their Nodes show it.
async fn opt_in(nodes: &[&TestNode]) {
    for node in nodes {
        publish(node, "", Unchecked);
    }
    pass(10).await;
}

fn publish(node: &TestNode, address: &str, state: FamilyState) {
    publish_as(DnsRole::Unknown, node, address, state);
}

fn publish_as(role: DnsRole, node: &TestNode, address: &str, state: FamilyState) {
    let mut status = NodeStatus {
        dns: role,
        ..NodeStatus::default()
    };
    status.ipv4.address = address.parse().ok();
    status.ipv4.state = state;
    set(&node.context.state, |state| &mut state.status, Some(status));
}

fn report(node: &TestNode) -> Report {
    node.context.state.read(Report::new)
}

fn token(node: &TestNode) -> Option<String> {
    match report(node).setup {
        Delivery::Enabled(setup) => Some(setup.token.expose().into()),
        Delivery::Unknown | Delivery::Disabled => None,
    }
}

fn traefik_values(cluster: &Cluster) -> Value {
    let chart = cluster.get(TRAEFIK);
    serde_json::from_str(chart["spec"]["valuesContent"].as_str().unwrap()).unwrap()
}

fn readers(cluster: &Cluster) -> Vec<Value> {
    let binding = cluster.get("rolebindings/hepto-ingress");
    let subjects = binding["subjects"].as_array().unwrap().iter();
    subjects.map(|subject| subject["name"].clone()).collect()
}

fn addresses(cluster: &Cluster, service: &str) -> Value {
    cluster.get(&format!("services/{service}"))["status"]["loadBalancer"]["ingress"].clone()
}

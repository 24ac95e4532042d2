//! Creates and deletes the objects of a setup, and reports what is not ready yet.
//!
//! Every function is idempotent and returns without waiting.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::feature::{NOT_FOUND, SYSTEM_NAMESPACE};
use hepto_kube::field::{is_terminating, text};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::failure_policy;
use super::helm::{self, FailedRelease};
use super::installed::chart_version;
use super::manifests::{self, CLUSTER_ISSUER, REMOVABLE};
use crate::model::chart::Chart;
use crate::model::node_status::IngressNode;
use crate::model::object_names::{CERT_MANAGER, NAMESPACE, TRAEFIK};
use crate::model::setup::Settings;
use crate::rest::{self, Object, is_managed};

/// The first step of an installation or removal that has not finished. Its text is phrased to follow
/// "waiting for".
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Pending {
    /// A request failed with this error.
    #[display("the API server: {_0}")]
    Api(String),
    /// This object does not exist.
    #[display("the creation of {_0}")]
    Missing(String),
    /// This object is being deleted.
    #[display("the removal of {_0}")]
    Removal(String),
    /// Helm is installing the HelmChart of this name.
    #[display("Helm to install {_0}")]
    Chart(&'static str),
    /// The Helm job has failed with this error before it changed anything. Kubernetes restarts it.
    #[display("Helm to install {}: {_1}", _0.release())]
    JobFailed(Chart, String),
    /// Helm has failed with this error while it applied the chart.
    #[display("Helm to install {}: {_1}", _0.release())]
    ReleaseFailed(Chart, String),
    /// Some of Traefik's pods are not ready, or not upgraded.
    #[display("Traefik, which is ready on {ready} of {wanted} nodes")]
    Traefik {
        /// The number of ready pods.
        ready: u64,
        /// The number of approved ingress nodes that are Ready.
        wanted: u64,
    },
    /// This node's last check of its ingress controller has failed.
    #[display("{_0} to check its ingress controller again")]
    NodeCheck(String),
    /// cert-manager's pods or its webhook are not ready.
    #[display("cert-manager to start")]
    CertManager,
    /// The ACME account is not registered. Holds cert-manager's message, which may be empty.
    #[display("the ACME account{}{_0}", if _0.is_empty() { "" } else { ": " })]
    Account(String),
}

impl Pending {
    /// Returns the warning for `ingress status`.
    pub fn diagnostic(&self) -> Diagnostic {
        if let Pending::JobFailed(chart, error) | Pending::ReleaseFailed(chart, error) = self {
            return diagnostic!(W_INGRESS_HELM::error, name = chart.release(), error);
        }
        let pending = self;
        let arguments = self.kubectl_arguments();
        diagnostic!(W_INGRESS_INCOMPLETE::pending, pending, arguments)
    }

    /// Returns the arguments of a kubectl command that shows the cause.
    pub fn kubectl_arguments(&self) -> String {
        match self {
            Pending::Api(_) => "get --raw /readyz".into(),
            Pending::Missing(_) | Pending::Removal(_) => {
                "-n kube-system get helmcharts,jobs".into()
            }
            Pending::Chart(name) => format!("-n kube-system logs job/helm-install-{name}"),
            Pending::JobFailed(chart, _) | Pending::ReleaseFailed(chart, _) => {
                Pending::Chart(chart.release()).kubectl_arguments()
            }
            Pending::Traefik { .. } | Pending::NodeCheck(_) => {
                format!("-n {NAMESPACE} describe pods")
            }
            Pending::CertManager => "get pods -A -l app.kubernetes.io/component=webhook".into(),
            Pending::Account(_) => format!("describe clusterissuer {}", CLUSTER_ISSUER.name),
        }
    }
}

pub fn api_error(error: Error) -> Diagnostic {
    diagnostic!(E_INGRESS_COMMAND::api, error)
}

/// Fails if an object of `settings` would overwrite one that hepto-node did not create.
pub async fn check_ownership(client: &Client, settings: &Settings) -> Result<(), Diagnostic> {
    for object in required_objects(settings) {
        let current = object.get(client).await.map_err(api_error)?;
        if current.is_some_and(|existing| !is_managed(&existing)) {
            return Err(diagnostic!(E_INGRESS_COMMAND::foreign, object));
        }
    }
    Ok(())
}

/// Applies the objects of `settings`, as far as their dependencies are ready.
pub async fn install(client: &Client, settings: &Settings) -> Result<Option<Pending>, Error> {
    let namespace = rest::NAMESPACE.object("", NAMESPACE);
    match namespace.get(client).await? {
        Some(existing) if is_terminating(&existing) => {
            return Ok(Some(Pending::Removal(namespace.to_string())));
        }
        Some(_) => {}
        None => drop(namespace.apply(client, json!({})).await?),
    }
    // Before the charts, whose upgrade may fail.
    if settings.manages_traefik() {
        failure_policy::apply_admission_policy(client).await?;
    }
    for chart in Chart::managed(settings) {
        failure_policy::correct(client, chart).await?;
    }
    for (object, fields) in manifests::desired(settings) {
        // A changed spec would disturb the Helm job that uninstalls the chart.
        let current = object.get(client).await?;
        if !current.as_ref().is_some_and(is_terminating) {
            object.apply(client, fields).await?;
        }
    }
    if settings.manages_traefik() && pending_cert_manager(client, settings).await?.is_none() {
        let issuer = manifests::cluster_issuer(settings);
        match CLUSTER_ISSUER.apply(client, issuer).await {
            // The CRD is not served yet, or the webhook does not respond yet.
            Err(error) if matches!(error.status(), Some(NOT_FOUND | 500..)) => {
                return Ok(Some(Pending::CertManager));
            }
            result => drop(result?),
        }
    }
    pending(client, settings).await
}

/// Deletes the objects that hepto-node created. The namespace stays, because it holds the ACME
/// account's key. No certificate's Secret depends on a deleted object.
pub async fn uninstall(client: &Client) -> Result<Option<Pending>, Error> {
    let mut pending = None;
    for object in REMOVABLE {
        let Some(current) = object.get(client).await?.filter(is_managed) else {
            continue;
        };
        if !is_terminating(&current) {
            object.delete(client, &current).await?;
        }
        if pending.is_none() && object.get(client).await?.is_some() {
            pending = Some(Pending::Removal(object.to_string()));
        }
    }
    Ok(pending)
}

/// Returns the first thing that keeps `settings` from working. Changes nothing.
pub async fn pending(client: &Client, settings: &Settings) -> Result<Option<Pending>, Error> {
    for (object, _) in manifests::desired(settings) {
        match object.get(client).await? {
            None => return Ok(Some(Pending::Missing(object.to_string()))),
            Some(existing) if is_terminating(&existing) => {
                return Ok(Some(Pending::Removal(object.to_string())));
            }
            Some(_) => {}
        }
    }
    if !settings.manages_traefik() {
        return Ok(None);
    }
    if let Some(pending) = pending_traefik(client, settings).await? {
        return Ok(Some(pending));
    }
    if let Some(pending) = pending_cert_manager(client, settings).await? {
        return Ok(Some(pending));
    }
    Ok(match CLUSTER_ISSUER.get(client).await? {
        Some(issuer) => pending_account(&issuer),
        None => Some(Pending::Missing(CLUSTER_ISSUER.to_string())),
    })
}

/// Lists all Nodes, sorted by name.
pub async fn list_nodes(client: &Client) -> Result<Vec<Node>, Error> {
    let api = Api::<Node>::all(client.clone());
    Ok(api.list(&ListParams::default()).await?.items)
}

fn required_objects(settings: &Settings) -> Vec<Object<'static>> {
    let desired = manifests::desired(settings).into_iter();
    let issuer = settings.manages_traefik().then_some(CLUSTER_ISSUER);
    let access = [manifests::SECRET, manifests::ROLE, manifests::ROLE_BINDING];
    let objects = desired.map(|(object, _)| object);
    objects.chain(issuer).chain(access).collect()
}

async fn pending_traefik(client: &Client, settings: &Settings) -> Result<Option<Pending>, Error> {
    let daemon_set = rest::DAEMON_SET.object(NAMESPACE, TRAEFIK);
    let daemon_set = daemon_set.get(client).await?.unwrap_or_default();
    if let Some(pending) = pending_chart(client, Chart::Traefik, &daemon_set).await? {
        return Ok(Some(pending));
    }
    let nodes = list_nodes(client).await?;
    let opted_in = nodes.iter().filter_map(IngressNode::of);
    let approved = opted_in.filter(|node| node.is_approved(&settings.approved_nodes));
    // An offline home must not block the command, although it may block the rollout.
    let (online, offline): (Vec<_>, Vec<_>) = approved.partition(|node| node.is_ready);
    let wanted = online.len() as u64;
    let mut ready = count(&daemon_set, "numberReady");
    if offline.is_empty() {
        ready = ready.min(count(&daemon_set, "updatedNumberScheduled"));
    }
    Ok((ready < wanted).then_some(Pending::Traefik { ready, wanted }))
}

async fn pending_cert_manager(
    client: &Client,
    settings: &Settings,
) -> Result<Option<Pending>, Error> {
    if !settings.manages_cert_manager() {
        return Ok(None);
    }
    for suffix in ["", "-webhook"] {
        let name = format!("{CERT_MANAGER}{suffix}");
        let deployment = rest::DEPLOYMENT.object(NAMESPACE, &name);
        let deployment = deployment.get(client).await?.unwrap_or_default();
        if let Some(pending) = pending_chart(client, Chart::CertManager, &deployment).await? {
            return Ok(Some(pending));
        }
        let has_old_pods = count(&deployment, "replicas") > count(&deployment, "updatedReplicas");
        if has_old_pods || count(&deployment, "availableReplicas") == 0 {
            return Ok(Some(Pending::CertManager));
        }
    }
    Ok(None)
}

/// Checks that Helm has applied the HelmChart's version to `workload`, which is null if missing.
async fn pending_chart(
    client: &Client,
    chart: Chart,
    workload: &Value,
) -> Result<Option<Pending>, Error> {
    if let Some(release) = FailedRelease::find(client, chart).await? {
        return Ok(Some(Pending::ReleaseFailed(chart, release.error())));
    }
    let installing = Pending::Chart(chart.release());
    if helm::is_installing(client, chart).await? {
        let error = helm::logged_error(client, chart).await;
        let failed = error.map(|error| Pending::JobFailed(chart, error));
        return Ok(failed.or(Some(installing)));
    }
    // The Job may still be that of the previous version.
    let object = rest::HELM_CHART.object(SYSTEM_NAMESPACE, chart.release());
    let wanted = object.get(client).await?.unwrap_or_default();
    let is_current = chart_version(chart, workload) == Some(text(&wanted["spec"]["version"]))
        && workload["status"]["observedGeneration"] == workload["metadata"]["generation"];
    Ok((!is_current).then_some(installing))
}

fn count(workload: &Value, field: &str) -> u64 {
    workload["status"][field].as_u64().unwrap_or(0)
}

fn pending_account(issuer: &Value) -> Option<Pending> {
    match manifests::account_condition(issuer) {
        Some(ready) if ready["status"] == "True" => None,
        Some(ready) => Some(Pending::Account(text(&ready["message"]).into())),
        None => Some(Pending::Account(String::new())),
    }
}

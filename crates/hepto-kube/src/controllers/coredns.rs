//! Runs CoreDNS on every node, so that DNS works in each home.
//!
//! k3s runs a single CoreDNS replica. If its home goes offline, DNS fails cluster-wide for minutes;
//! with two replicas, every other lookup is slow. So a master scales CoreDNS to one replica per
//! node and makes pods prefer the local one. This does not conflict with k3s, whose manifest sets
//! neither field.
//!
//! Nothing is changed if CoreDNS is not k3s's own, or if an administrator has set a different
//! `trafficDistribution` on the `kube-dns` Service.

mod placement;
mod scaling;

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::ListParams;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio::time::Instant;

use self::placement::Placement;
use self::scaling::Scaler;
use crate::Error;
use crate::addon::is_from_k3s;
use crate::client::{minor_version, patch};
use crate::context::{Change, Context};
use crate::error::{CONFLICT, NOT_FOUND, TOO_MANY_REQUESTS, tolerate};
use crate::node::NodeExt;
use crate::pod::evict_params;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;

/// The objects are polled instead of watched, which saves three connections and caches.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Interval while k3s may still be deploying CoreDNS.
const STARTUP_INTERVAL: Duration = Duration::from_secs(5);
const STARTUP_PERIOD: Duration = Duration::from_secs(60);
/// The `trafficDistribution` that prefers an endpoint on the client's node.
const SAME_NODE: &str = "PreferSameNode";
/// The first minor version of Kubernetes that accepts it by default.
const SAME_NODE_SINCE: u32 = 34;
const SERVICE: &str = "kube-dns";
const DEPLOYMENT: &str = "coredns";
const POD_SELECTOR: &str = "k8s-app=kube-dns";
const ADDON: &str = "coredns";

/// Scales CoreDNS, and moves its pods to the nodes that have none.
#[derive(Default)]
pub struct CoreDns {
    /// The time of the first run.
    since: Option<Instant>,
    scaler: Scaler,
    placement: Placement,
}

impl Reconciler for CoreDns {
    const NAME: &'static str = "coredns";
    /// The nodes that can run CoreDNS.
    type Input = BTreeSet<String>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading()
    }

    fn input(state: &State) -> Self::Input {
        let nodes = state.cached_nodes().iter();
        let eligible = nodes.filter(|node| scaling::can_run_dns(node));
        eligible.map(|node| node.name().to_owned()).collect()
    }

    async fn reconcile(&mut self, context: &Context, nodes: &Self::Input) -> Outcome {
        let since = *self.since.get_or_insert_with(Instant::now);
        let client = &context.client;
        let services = Api::<Service>::default_namespaced(client.clone());
        let deployments = Api::<Deployment>::default_namespaced(client.clone());
        let resync = Ok(Requeue::After(RESYNC_INTERVAL));
        if minor_version(client).await? < Some(SAME_NODE_SINCE) {
            return resync;
        }
        let service = services
            .get_opt(SERVICE)
            .await?
            .filter(|object| is_from_k3s(object, ADDON));
        let deployment = deployments
            .get_opt(DEPLOYMENT)
            .await?
            .filter(|object| is_from_k3s(object, ADDON));
        let (Some(service), Some(deployment)) = (service, deployment) else {
            return if since.elapsed() < STARTUP_PERIOD {
                Ok(Requeue::After(STARTUP_INTERVAL))
            } else {
                resync
            };
        };
        match service
            .spec
            .and_then(|spec| spec.traffic_distribution)
            .as_deref()
        {
            Some(SAME_NODE) => {}
            Some(_) => return resync,
            None => {
                let same_node = json!({ "spec": { "trafficDistribution": SAME_NODE } });
                patch(&services, SERVICE, &same_node).await?;
            }
        }
        let replicas = deployment.spec.as_ref().and_then(|spec| spec.replicas);
        let current = usize::try_from(replicas.unwrap_or(1)).unwrap_or_default();
        let wanted = nodes.len();
        if self.scaler.should_scale(current, wanted, Instant::now()) {
            let replicas = json!({ "spec": { "replicas": wanted } });
            patch(&deployments, DEPLOYMENT, &replicas).await?;
            let note = format!("scaled to {wanted}: each node resolves names for its own pods");
            let change = Change::normal("ScaledToNodes", note);
            context.record(deployment.object_ref(&()), change).await;
        } else if placement::is_rolled_out(&deployment) {
            self.rebalance(context, &deployment, nodes).await?;
        }
        resync
    }

    fn diagnostic(_: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_K3S_DNS))
    }
}

impl CoreDns {
    async fn rebalance(
        &mut self,
        context: &Context,
        deployment: &Deployment,
        nodes: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let api = Api::<Pod>::default_namespaced(context.client.clone());
        let mut pods = api
            .list(&ListParams::default().labels(POD_SELECTOR))
            .await?;
        pods.items.retain(is_replica);
        let Some(plan) = self.placement.plan(&pods.items, nodes, Instant::now()) else {
            return Ok(());
        };
        let evicted = api.evict(&plan.pod, &evict_params(plan.uid.clone())).await;
        if tolerate(&[NOT_FOUND, CONFLICT, TOO_MANY_REQUESTS], evicted)?.is_some() {
            let without = plan
                .uncovered
                .iter()
                .cloned()
                .collect::<Vec<_>>()
                .join(", ");
            let note = format!("evicted {}, because {without} has no CoreDNS pod", plan.pod);
            self.placement.record(plan, Instant::now());
            let change = Change::normal("Rebalanced", note);
            context.record(deployment.object_ref(&()), change).await;
        }
        Ok(())
    }
}

/// Returns whether a ReplicaSet named `coredns-HASH` controls the pod. Others may have its label.
fn is_replica(pod: &Pod) -> bool {
    pod.owner_references().iter().any(|owner| {
        let deployment = owner.name.rsplit_once('-').map(|(name, _hash)| name);
        owner.controller == Some(true)
            && owner.kind == "ReplicaSet"
            && deployment == Some(DEPLOYMENT)
    })
}

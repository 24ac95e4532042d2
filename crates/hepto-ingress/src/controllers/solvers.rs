//! Deletes HTTP-01 solver pods that can no longer respond, so that cert-manager creates new ones.
//!
//! cert-manager 1.21 keeps a challenge's pod in any state. A pod on an offline node stays
//! terminating, and one that a node's shutdown has stopped stays completed. The certificate would
//! never be issued. A solver has no state, so it is safe to delete without its kubelet.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_kube::Error;
use hepto_kube::feature::{
    CONFLICT, Change, Context, NOT_FOUND, NodeExt, Outcome, Reconciler, Requeue, State,
    delete_params, has_finished, tolerate,
};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Resource, ResourceExt};

use super::state::StateExt;

/// Solver pods are rare, so they are polled instead of watched.
const POLL_INTERVAL: Duration = Duration::from_secs(120);
const SOLVER_SELECTOR: &str = "acme.cert-manager.io/http01-solver=true";

/// Runs on the leader while an ingress node is set up.
/// `W-INGRESS-CERTIFICATE` reports the effect of a failure.
#[derive(Default)]
pub struct IngressSolvers;

impl Reconciler for IngressSolvers {
    const NAME: &'static str = "ingress-solvers";
    /// The unreachable nodes.
    type Input = BTreeSet<String>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading() && state.is_ingress_set_up()
    }

    fn input(state: &State) -> Self::Input {
        let unreachable = state
            .cached_nodes()
            .iter()
            .filter(|node| node.is_unreachable());
        unreachable.map(|node| node.name().to_owned()).collect()
    }

    async fn reconcile(&mut self, context: &Context, unreachable: &Self::Input) -> Outcome {
        let api = Api::<Pod>::all(context.client.clone());
        let pods = api
            .list(&ListParams::default().labels(SOLVER_SELECTOR))
            .await?;
        for pod in pods.iter().filter(|pod| is_stuck(pod, unreachable)) {
            delete(context, pod).await?;
        }
        Ok(Requeue::After(POLL_INTERVAL))
    }
}

fn is_stuck(pod: &Pod, unreachable: &BTreeSet<String>) -> bool {
    let is_solver = pod
        .owner_references()
        .iter()
        .any(|owner| owner.kind == "Challenge");
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
    is_solver && (has_finished(pod) || node.is_some_and(|node| unreachable.contains(node)))
}

async fn delete(context: &Context, pod: &Pod) -> Result<(), Error> {
    let namespace = pod.namespace().unwrap_or_default();
    let api = Api::<Pod>::namespaced(context.client.clone(), &namespace);
    let params = delete_params(pod.uid()).grace_period(0);
    let deleted = api.delete(&pod.name_any(), &params).await;
    if tolerate(&[NOT_FOUND, CONFLICT], deleted)?.is_some() {
        let note = "deleted a solver pod that cannot respond, so that cert-manager replaces it";
        let change = Change::normal("SolverDeleted", note);
        context.record(pod.object_ref(&()), change).await;
    }
    Ok(())
}

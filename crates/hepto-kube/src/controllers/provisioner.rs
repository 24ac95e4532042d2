//! Keeps the credentials of k3s's local-path provisioner on the masters, and adds the class `bulk`.
//!
//! Its ServiceAccount may create pods in every namespace, and a node can get the token of any pod that
//! it runs. So the provisioner needs a master. Its helper pods, which must run beside the volume and
//! need no API, get an account without permissions. k3s's manifest sets neither field.

mod bulk_class;

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource};
use serde_json::json;
use tokio::time::Instant;

use crate::addon::is_from_k3s;
use crate::client::FIELD_MANAGER;
use crate::context::{Change, Context};
use crate::node::CONTROL_PLANE_LABEL;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Role};

const ADDON: &str = "local-storage";
/// The name of the Deployment and of its container.
const NAME: &str = "local-path-provisioner";
/// The provisioner uses it only for the helper pods.
const HELPER_ACCOUNT_VARIABLE: &str = "SERVICE_ACCOUNT_NAME";
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// While k3s may still be deploying it. An agent needs longer to become Ready.
const STARTUP_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_PERIOD: Duration = Duration::from_secs(60);

/// The object that a request has failed for.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Deployment(Error),
    #[error(transparent)]
    Class(Error),
}

/// Patches the Deployment, and creates the StorageClass.
#[derive(Default)]
pub struct Provisioner {
    /// When the API server first responded.
    since: Option<Instant>,
}

impl Reconciler for Provisioner {
    const NAME: &'static str = "provisioner";
    /// The number of Nodes, so that the first one ends a backoff.
    type Input = usize;
    type Error = Failure;

    /// It does not wait for an election.
    fn is_active(state: &State) -> bool {
        state.target.role == Role::Master && state.is_k3s_running() && state.endpoint.is_some()
    }

    fn input(state: &State) -> usize {
        state.cached_nodes().len()
    }

    async fn reconcile(&mut self, context: &Context, _: &usize) -> Outcome<Failure> {
        let api = Api::<Deployment>::default_namespaced(context.client.clone());
        let deployment = api.get_opt(NAME).await;
        let deployment = deployment.map_err(|error| Failure::Deployment(error.into()))?;
        let since = *self.since.get_or_insert_with(Instant::now);
        if deployment.is_none() && since.elapsed() < STARTUP_PERIOD {
            return Ok(Requeue::After(STARTUP_INTERVAL));
        }
        if let Some(deployment) = deployment.filter(|deployment| is_from_k3s(deployment, ADDON)) {
            let confined = confine(context, &api, &deployment).await;
            let created = bulk_class::ensure(context).await;
            confined.map_err(Failure::Deployment)?;
            created.map_err(Failure::Class)?;
        }
        Ok(Requeue::After(RESYNC_INTERVAL))
    }

    fn diagnostic(failure: &Failure) -> Option<Diagnostic> {
        let (Failure::Deployment(error) | Failure::Class(error)) = failure;
        // Other failures are outages of the API server, which have their own warning.
        matches!(error.status(), Some(400 | 403 | 422)).then(|| match failure {
            Failure::Deployment(_) => diagnostic!(W_K3S_PROVISIONER::not_confined, error),
            Failure::Class(_) => diagnostic!(W_VOLUME_CLASS, error),
        })
    }
}

async fn confine(
    context: &Context,
    api: &Api<Deployment>,
    deployment: &Deployment,
) -> Result<(), Error> {
    if is_confined(deployment) {
        return Ok(());
    }
    let variable = json!({ "name": HELPER_ACCOUNT_VARIABLE, "value": "default" });
    let patch = json!({ "spec": { "template": { "spec": {
        "nodeSelector": { CONTROL_PLANE_LABEL: "true" },
        "containers": [{ "name": NAME, "env": [variable] }],
    } } } });
    let params = PatchParams::apply(FIELD_MANAGER);
    api.patch(NAME, &params, &Patch::Strategic(patch)).await?;
    let note = "confined to the masters, since its credentials control the cluster";
    let change = Change::normal("ConfinedToMasters", note);
    context.record(deployment.object_ref(&()), change).await;
    Ok(())
}

fn is_confined(deployment: &Deployment) -> bool {
    let pod = deployment
        .spec
        .as_ref()
        .and_then(|spec| spec.template.spec.as_ref());
    pod.is_some_and(|pod| {
        let mut selectors = pod.node_selector.iter().flatten();
        let mut variables = pod
            .containers
            .iter()
            .flat_map(|container| container.env.iter().flatten());
        selectors.any(|(label, _)| label == CONTROL_PLANE_LABEL)
            && variables.any(|variable| variable.name == HELPER_ACCOUNT_VARIABLE)
    })
}

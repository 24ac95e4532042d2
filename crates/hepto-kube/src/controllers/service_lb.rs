//! Cleans up after k3s's load balancer (ServiceLB) when it is disabled.
//!
//! While enabled, it adds a finalizer to each Service of type LoadBalancer and removes it on
//! deletion. Once disabled, it no longer does: such a Service, for example Traefik's, is stuck
//! terminating and keeps its ports on every node. So a master removes the finalizer instead.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::FieldsV1;
use kube::api::ListParams;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use crate::client::{patch, patch_status};
use crate::context::{Change, Context};
use crate::error::{NOT_FOUND, tolerate};
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Master};

/// Shared by all cloud load balancers (`LoadBalancerCleanupFinalizer` in Kubernetes'
/// cloud-provider).
const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// k3s's field manager name. A finalizer set by another manager is kept.
const K3S_FIELD_MANAGER: &str = "k3s";
/// Covers a restart of another master that the mesh has missed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

/// Removes k3s's finalizer and load balancer addresses from all Services.
#[derive(Default)]
pub struct ServiceLbCleanup;

impl Reconciler for ServiceLbCleanup {
    const NAME: &'static str = "service-lb";
    /// Masters restart one at a time. Until the last has, its ServiceLB adds the finalizers again.
    type Input = Vec<Master>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading() && state.is_service_lb_disabled
    }

    fn input(state: &State) -> Vec<Master> {
        state.view.masters.clone()
    }

    async fn reconcile(&mut self, context: &Context, _: &Vec<Master>) -> Outcome {
        let api = Api::<Service>::all(context.client.clone());
        let services = api.list(&ListParams::default()).await?;
        let mut result = Ok(Requeue::After(RESYNC_INTERVAL));
        for service in services.iter().filter(|service| has_k3s_finalizer(service)) {
            // One Service that keeps failing must not block the others.
            if let Err(error) = release(context, service).await {
                result = Err(error);
            }
        }
        result
    }

    fn diagnostic(_: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_K3S_BALANCER))
    }
}

async fn release(context: &Context, service: &Service) -> Result<(), Error> {
    let name = service.name_any();
    let namespace = service.namespace().unwrap_or_default();
    let api = Api::<Service>::namespaced(context.client.clone(), &namespace);
    // Clear the addresses first: without its finalizer, the Service may be deleted.
    let status = json!({ "status": { "loadBalancer": null } });
    let Some(service) = tolerate(&[NOT_FOUND], patch_status(&api, &name, &status).await)? else {
        return Ok(());
    };
    let others = service
        .finalizers()
        .iter()
        .filter(|finalizer| *finalizer != FINALIZER);
    // Send the resource version, so that no concurrent update is lost.
    let finalizers = json!({ "metadata": {
        "finalizers": others.collect::<Vec<_>>(),
        "resourceVersion": service.metadata.resource_version,
    } });
    tolerate(&[NOT_FOUND], patch(&api, &name, &finalizers).await)?;
    let note = "released the Service from k3s's load balancer, which is disabled";
    let change = Change::normal("LoadBalancerReleased", note);
    context.record(service.object_ref(&()), change).await;
    Ok(())
}

fn has_k3s_finalizer(service: &Service) -> bool {
    let field = format!("v:\"{FINALIZER}\"");
    let has_field = |fields: &FieldsV1| !fields.0["f:metadata"]["f:finalizers"][&field].is_null();
    let entries = service.managed_fields().iter();
    let mut by_k3s = entries.filter(|entry| entry.manager.as_deref() == Some(K3S_FIELD_MANAGER));
    service
        .finalizers()
        .iter()
        .any(|finalizer| finalizer == FINALIZER)
        && by_k3s.any(|entry| entry.fields_v1.as_ref().is_some_and(has_field))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finalizer_set_by_k3s_counts() {
        let service = |manager: &str, finalizers: &[&str]| {
            let field = format!("v:\"{FINALIZER}\"");
            let service = json!({ "metadata": {
                "name": "traefik", "namespace": "kube-system", "finalizers": finalizers,
                "managedFields": [
                    { "manager": "helm", "fieldsV1": { "f:metadata": { "f:labels": {} } } },
                    { "manager": manager, "fieldsV1": { "f:metadata": { "f:finalizers": { field: {} } } } },
                ],
            }});
            serde_json::from_value::<Service>(service).expect("a service")
        };
        assert!(has_k3s_finalizer(&service("k3s", &["other", FINALIZER])));
        assert!(!has_k3s_finalizer(&service("k3s", &["other"])), "released");
        assert!(!has_k3s_finalizer(&service(
            "kube-vip-cloud-provider",
            &[FINALIZER]
        )));
    }
}

//! Keeps pods' requests to a public address inside the cluster, because many routers lack hairpin
//! NAT.
//!
//! Each ingress node has a Service that lists its addresses, and selects only its own Traefik. So a
//! pod follows the DNS name, which moves without a master. A Service for all nodes would keep an
//! offline one among its endpoints for as long as no master is online.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hepto_ingress_failover::DnsRole;
use hepto_kube::Error;
use hepto_kube::feature::{NOT_FOUND, tolerate};
use hepto_kube::field::text;
use kube::Client;
use serde_json::json;

use super::service_addresses::{self, IpMode};
use crate::cluster::manifests::{HAIRPIN_SERVICE, traefik_service};
use crate::model::node_status::IngressNode;
use crate::model::object_names::{HAIRPIN_NODE_LABEL, NAMESPACE, TRAEFIK};
use crate::rest::{self, Object, is_managed};

/// Gives each new Traefik pod the label with its node's name.
pub async fn label_pods(client: &Client) -> Result<(), Error> {
    let path = format!(
        "{}?resourceVersion=0&labelSelector=app.kubernetes.io/instance={TRAEFIK},!{HAIRPIN_NODE_LABEL}",
        rest::POD.path(NAMESPACE)
    );
    for pod in rest::collection(client, &path).await? {
        let node = text(&pod["spec"]["nodeName"]);
        if rest::label(&pod, HAIRPIN_NODE_LABEL) != node {
            let patch = json!({ "metadata": { "labels": { HAIRPIN_NODE_LABEL: node } } });
            let patched = Object::of(rest::POD, &pod).patch(client, "", &patch).await;
            tolerate(&[NOT_FOUND], patched)?;
        }
    }
    Ok(())
}

/// Keeps a Service for each of `nodes`, and for no other.
pub async fn apply_services(client: &Client, nodes: &[IngressNode]) -> Result<(), Error> {
    let owner = HAIRPIN_SERVICE.as_owner(&HAIRPIN_SERVICE.require(client).await?);
    let names: Vec<_> = nodes.iter().map(service_name).collect();
    for service in rest::collection(client, &rest::SERVICE.path(NAMESPACE)).await? {
        let object = Object::of(rest::SERVICE, &service);
        let is_for_a_node = service["spec"]["selector"][HAIRPIN_NODE_LABEL].is_string();
        if is_for_a_node && is_managed(&service) && !names.iter().any(|name| name == object.name) {
            object.delete(client, &service).await?;
        }
    }
    // In one home, two nodes have the same IPv4 address. It leads to the active one.
    let mut nodes: Vec<_> = nodes.iter().collect();
    nodes.sort_by_key(|node| node.status.dns != DnsRole::Active);
    let mut listed = BTreeSet::<IpAddr>::new();
    for node in nodes {
        let mut fields = traefik_service();
        fields["metadata"]["ownerReferences"] = owner.clone();
        fields["spec"]["selector"][HAIRPIN_NODE_LABEL] = node.name.as_str().into();
        let name = service_name(node);
        let service = rest::SERVICE.object(NAMESPACE, &name);
        service.apply(client, fields).await?;
        let mut addresses = node.status.usable_addresses();
        addresses.retain(|address| node.is_ready && listed.insert(*address));
        service_addresses::set(client, service, &addresses, IpMode::Vip).await?;
    }
    // The leader of an earlier release lists all addresses there.
    service_addresses::set(client, HAIRPIN_SERVICE, &[], IpMode::Vip).await
}

/// A node's name may be as long as a Service's.
fn service_name(node: &IngressNode) -> String {
    format!("hairpin-{}", node.uid)
}

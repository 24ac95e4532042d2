//! Keeps the objects that depend on the set of approved ingress nodes: their label and annotations,
//! their access to the setup, the check route's endpoints, and the Services with their public
//! addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress_failover::DnsRole;
use hepto_ingress_failover::FamilyState::Reachable;
use hepto_kube::Error;
use hepto_kube::feature::{
    Context, FIELD_MANAGER, NOT_FOUND, NodeExt, Outcome, Reconciler, Requeue, State, tolerate,
};
use hepto_kube::field::text;
use k8s_openapi::api::core::v1::Node;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::hairpin;
use super::own_node::parse_setup;
use super::service_addresses::{self, IpMode};
use super::state::{StateExt, set};
use crate::cluster::manifests::{
    CHECK_ENDPOINTS, CHECK_SERVICE, PUBLISHED_SERVICE, ROLE, ROLE_BINDING, SECRET,
};
use crate::model::node_status::{IngressNode, has_label, revision};
use crate::model::object_names::{
    APPROVED_LABEL, CHECK, HOSTS_ANNOTATION, RESPONDER_PORT, REVISION_ANNOTATION, SETUP,
};
use crate::model::site_hosts;
use crate::rest::is_managed;

/// How often the leader reads the Secret from its own API server.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often it repairs objects that were edited or deleted.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Active only in a cluster that has an ingress node, or has just lost its last one.
#[derive(Default)]
pub struct ApprovedNodes {
    /// The revision and the nodes of the last complete run, and its time.
    applied: Option<(String, Vec<IngressNode>, Instant)>,
}

#[derive(PartialEq)]
pub struct Input {
    /// The nodes that have opted in, whether or not they are approved.
    nodes: Vec<IngressNode>,
    /// By node name.
    marks: BTreeMap<String, Marks>,
    /// The wanted value of the hosts annotation.
    hosts: Option<String>,
}

/// The approved label and the leader's annotations on a Node.
#[derive(PartialEq)]
struct Marks {
    label: Option<String>,
    revision: Option<String>,
    hosts: Option<String>,
}

impl Marks {
    /// Returns `None` if the Node has neither the label nor a revision.
    fn of(node: &Node) -> Option<Marks> {
        let label = node.labels().get(APPROVED_LABEL).cloned();
        let revision = revision(node).cloned();
        let hosts = node.annotations().get(HOSTS_ANNOTATION).cloned();
        (label.is_some() || revision.is_some()).then_some(Marks {
            label,
            revision,
            hosts,
        })
    }
}

impl Reconciler for ApprovedNodes {
    const NAME: &'static str = "ingress-cluster";
    type Input = Input;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        let mut nodes = state.cached_nodes().iter();
        state.is_leading()
            && (state.ingress().has_grants
                || nodes.any(|node| has_label(node) || Marks::of(node).is_some()))
    }

    fn input(state: &State) -> Input {
        let nodes = state.cached_nodes().iter();
        let marks = nodes.filter_map(|node| Some((node.name().into(), Marks::of(node)?)));
        let sites = state.ingress().certificates.iter();
        Input {
            nodes: state.ingress_nodes(),
            marks: marks.collect(),
            hosts: site_hosts::encode(sites.map(|site| site.host.as_str())),
        }
    }

    async fn reconcile(&mut self, context: &Context, input: &Input) -> Outcome {
        let client = &context.client;
        let Some(secret) = SECRET.get(client).await?.filter(is_managed) else {
            unmark_others(context, input, &[]).await?;
            set(&context.state, |state| &mut state.has_grants, false);
            return Ok(Requeue::After(POLL_INTERVAL));
        };
        let settings = parse_setup(&secret)?.settings;
        let is_approved = |node: &&IngressNode| node.is_approved(&settings.approved_nodes);
        let nodes: &Vec<_> = &input.nodes.iter().filter(is_approved).cloned().collect();
        // A restored datastore may repeat a resource version.
        let metadata = &secret["metadata"];
        let uid = text(&metadata["uid"]);
        let version = text(&metadata["resourceVersion"]);
        let revision = format!("{uid}/{version}");
        let is_current = self.applied.as_ref().is_some_and(|applied| {
            (&applied.0, &applied.1) == (&revision, nodes) && applied.2.elapsed() < RESYNC_INTERVAL
        });
        if !is_current {
            self.applied = None;
            set(&context.state, |state| &mut state.has_grants, true);
            grant_access(client, &secret, nodes).await?;
        }
        unmark_others(context, input, nodes).await?;
        // Before the Services, so that DNS updates do not depend on them.
        mark(context, input, nodes, &revision).await?;
        if !is_current {
            apply_endpoints(client, nodes).await?;
        }
        if settings.manages_traefik() {
            hairpin::label_pods(client).await?;
        }
        if !is_current {
            if settings.manages_traefik() {
                publish_addresses(client, nodes).await?;
                hairpin::apply_services(client, nodes).await?;
            }
            self.applied = Some((revision, nodes.clone(), Instant::now()));
        }
        let has_grants = !nodes.is_empty();
        set(&context.state, |state| &mut state.has_grants, has_grants);
        Ok(Requeue::After(POLL_INTERVAL))
    }

    fn diagnostic(error: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_INGRESS_SYNC::cluster, error))
    }
}

/// Lets exactly `nodes` read the Secret. The owner reference removes what a run creates
/// concurrently with `ingress disable`.
async fn grant_access(client: &Client, secret: &Value, nodes: &[IngressNode]) -> Result<(), Error> {
    let metadata = json!({ "ownerReferences": SECRET.as_owner(secret) });
    let rule = json!({
        "apiGroups": [""], "resources": ["secrets"], "resourceNames": [SETUP], "verbs": ["get"],
    });
    let role = json!({ "metadata": metadata, "rules": [rule] });
    ROLE.apply(client, role).await?;
    let subject = |node: &IngressNode| {
        let name = format!("system:node:{}", node.name);
        json!({ "apiGroup": RBAC_GROUP, "kind": "User", "name": name })
    };
    let binding = json!({
        "metadata": metadata,
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": "Role", "name": SETUP },
        "subjects": nodes.iter().map(subject).collect::<Value>(),
    });
    ROLE_BINDING.apply(client, binding).await.map(drop)
}

/// Removes the approved label and the annotations from all Nodes but `approved`.
async fn unmark_others(
    context: &Context,
    input: &Input,
    approved: &[IngressNode],
) -> Result<(), Error> {
    let patch = json!({ "metadata": {
        "labels": { APPROVED_LABEL: null },
        "annotations": { REVISION_ANNOTATION: null, HOSTS_ANNOTATION: null },
    } });
    for name in input.marks.keys() {
        if !approved.iter().any(|node| node.name == *name) {
            tolerate(&[NOT_FOUND], context.patch_node(name, &patch).await)?;
        }
    }
    Ok(())
}

/// Sets the approved label and the annotations on `approved`.
async fn mark(
    context: &Context,
    input: &Input,
    approved: &[IngressNode],
    revision: &str,
) -> Result<(), Error> {
    let wanted = Marks {
        label: Some("true".into()),
        revision: Some(revision.into()),
        hosts: input.hosts.clone(),
    };
    for node in approved {
        if input.marks.get(&node.name) != Some(&wanted) {
            let patch = json!({ "metadata": {
                // The UID is immutable, so the patch fails on a later Node of the same name.
                "uid": node.uid,
                "labels": { APPROVED_LABEL: wanted.label },
                "annotations": {
                    REVISION_ANNOTATION: wanted.revision,
                    HOSTS_ANNOTATION: wanted.hosts,
                },
            } });
            tolerate(&[NOT_FOUND], context.patch_node(&node.name, &patch).await)?;
        }
    }
    Ok(())
}

async fn apply_endpoints(client: &Client, nodes: &[IngressNode]) -> Result<(), Error> {
    let service = CHECK_SERVICE.require(client).await?;
    // A node that has lost its master may still serve visitors, and then needs its own endpoint.
    let is_local = service["spec"]["internalTrafficPolicy"] == "Local";
    let endpoint = |node: &IngressNode| {
        Some(json!({
            "addresses": [node.overlay_address?],
            "nodeName": node.name,
            "conditions": { "ready": is_local || node.is_ready },
            "hints": { "forNodes": [{ "name": node.name }] },
        }))
    };
    let slice = json!({
        "metadata": {
            "ownerReferences": CHECK_SERVICE.as_owner(&service),
            "labels": {
                "kubernetes.io/service-name": CHECK,
                "endpointslice.kubernetes.io/managed-by": FIELD_MANAGER,
            },
        },
        "addressType": "IPv4",
        "ports": [{ "name": "http", "port": RESPONDER_PORT, "protocol": "TCP" }],
        "endpoints": nodes.iter().filter_map(endpoint).collect::<Value>(),
    });
    CHECK_ENDPOINTS.apply(client, slice).await.map(drop)
}

/// Sets the addresses that Traefik copies into the status of each Ingress, for external-dns.
async fn publish_addresses(client: &Client, nodes: &[IngressNode]) -> Result<(), Error> {
    let current = service_addresses::get(client, PUBLISHED_SERVICE).await?;
    let published = choose_published(nodes, &current);
    service_addresses::set(client, PUBLISHED_SERVICE, &published, IpMode::Proxy).await
}

/// Returns the addresses of one node, because many clients do not try a second A record in time.
fn choose_published(nodes: &[IngressNode], current: &[IpAddr]) -> Vec<IpAddr> {
    let rank = |node: &&IngressNode| {
        let status = &node.status;
        let is_current = status
            .usable_addresses()
            .iter()
            .any(|ip| current.contains(ip));
        let [ipv4, ipv6] = [status.ipv4.state, status.ipv6.state].map(|state| state == Reachable);
        (status.dns == DnsRole::Active, ipv4, is_current, ipv6)
    };
    let is_usable =
        |node: &&IngressNode| node.is_ready && !node.status.usable_addresses().is_empty();
    // Reversed, so that the first by name wins a tie.
    match nodes.iter().filter(is_usable).rev().max_by_key(rank) {
        Some(node) => node.status.usable_addresses(),
        None if nodes.is_empty() => Vec::new(),
        // external-dns would delete the records, and resolvers would cache their absence.
        None => current.to_vec(),
    }
}

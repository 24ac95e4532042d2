//! Finds the certificate of each host that an Ingress, an HTTPRoute or an IngressRoute serves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use hepto_kube::Error;
use hepto_kube::field::{items, text};
use hepto_kube::routes::{self, RouteKind};
use kube::Client;
use serde_json::Value;

use super::certificate_retry::{self, Managed};
use super::gateway;
use crate::model::certificate_expiry::{
    CertificateState, HostCertificate, Source, inspect, secret_pem,
};
use crate::model::node_status::IngressNode;
use crate::model::object_names::{NAMESPACE, TRAEFIK};
use crate::model::setup::Settings;
use crate::rest;

/// Where a route gets a certificate for a host.
enum Provision {
    Secret {
        namespace: String,
        name: String,
    },
    /// Nowhere, although hepto-node's Traefik serves it.
    NotRequested,
    /// By means that only its controller knows.
    Unknown,
}

/// Returns one entry per host, sorted. A controller picks a certificate by name among those of all
/// routes, so the best one counts if several have the same host.
pub async fn list(
    client: &Client,
    settings: &Settings,
    nodes: &[IngressNode],
) -> Result<Vec<HostCertificate>, Error> {
    let gateways = rest::collection(client, routes::GATEWAYS).await?;
    let managed = certificate_retry::list(client, settings, nodes).await?;
    let mut hosts = BTreeMap::<String, HostCertificate>::new();
    for kind in RouteKind::ALL {
        for object in rest::collection(client, kind.collection()).await? {
            let names = kind.routes(&object, &gateways).into_iter();
            let names: BTreeSet<_> = names.map(|route| route.host).collect();
            for host in names.iter().filter(|host| !host.is_empty()) {
                let provisions = match kind {
                    RouteKind::Ingress => vec![of_ingress(settings, &object, host)],
                    RouteKind::HttpRoute => of_http_route(&object, &gateways, host),
                    RouteKind::IngressRoute => vec![of_ingress_route(&object)],
                };
                for provision in provisions {
                    let new =
                        inspect_host(client, &managed, kind, &object, host, provision).await?;
                    if hosts.get(host).is_none_or(|old| new.state < old.state) {
                        hosts.insert(host.into(), new);
                    }
                }
            }
        }
    }
    Ok(hosts.into_values().collect())
}

fn secret(namespace: &str, name: &str) -> Provision {
    Provision::Secret {
        namespace: namespace.into(),
        name: name.into(),
    }
}

fn of_ingress(settings: &Settings, ingress: &Value, host: &str) -> Provision {
    let spec = &ingress["spec"];
    let class = spec["ingressClassName"].as_str().unwrap_or(TRAEFIK);
    match secret_name(spec, host) {
        Some(name) => secret(text(&ingress["metadata"]["namespace"]), name),
        None if settings.manages_traefik() && class == TRAEFIK => Provision::NotRequested,
        None => Provision::Unknown,
    }
}

fn of_ingress_route(route: &Value) -> Provision {
    match text(&route["spec"]["tls"]["secretName"]) {
        "" => Provision::Unknown,
        name => secret(text(&route["metadata"]["namespace"]), name),
    }
}

/// Returns at least one.
fn of_http_route(route: &Value, gateways: &[Value], host: &str) -> Vec<Provision> {
    let has_host = |listener: &&Value| match listener["hostname"].as_str() {
        Some(name) => {
            name == host
                || name
                    .strip_prefix('*')
                    .is_some_and(|suffix| host.ends_with(suffix))
        }
        None => true,
    };
    let mut provisions = vec![Provision::Unknown];
    for parent in routes::parents(route) {
        if gateway::is_own(&parent) {
            let name = gateway::certificate_name(host);
            provisions.push(name.map_or(Provision::NotRequested, |name| secret(NAMESPACE, &name)));
            continue;
        }
        for listener in parent.listeners(gateways).into_iter().filter(has_host) {
            for reference in items(&listener["tls"]["certificateRefs"]) {
                let namespace = reference["namespace"].as_str().unwrap_or(parent.namespace);
                provisions.push(secret(namespace, text(&reference["name"])));
            }
        }
    }
    provisions
}

async fn inspect_host(
    client: &Client,
    managed: &[Managed],
    kind: RouteKind,
    route: &Value,
    host: &str,
    provision: Provision,
) -> Result<HostCertificate, Error> {
    let metadata = &route["metadata"];
    let mut found = HostCertificate {
        host: host.into(),
        ingress: format!(
            "{}/{}",
            text(&metadata["namespace"]),
            text(&metadata["name"])
        ),
        state: CertificateState::Missing,
        not_after: None,
        issuance: Default::default(),
        source: Source {
            kind,
            secret_namespace: None,
        },
    };
    match provision {
        Provision::NotRequested => found.state = CertificateState::NotRequested,
        Provision::Unknown => found.state = CertificateState::Unknown,
        // The API server validates the name only loosely, and it becomes part of a URL.
        Provision::Secret { name, .. } if !is_object_name(&name) => {}
        Provision::Secret { namespace, name } => {
            if let Some(secret) = rest::SECRET.object(&namespace, &name).get(client).await? {
                (found.state, found.not_after) =
                    inspect(&secret_pem(&secret), host, SystemTime::now());
            }
            let managed = managed.iter().find(|Managed { certificate, .. }| {
                certificate["metadata"]["namespace"] == namespace
                    && certificate["spec"]["secretName"] == name
            });
            found.issuance = managed
                .map(|managed| managed.issuance.clone())
                .unwrap_or_default();
            found.source.secret_namespace = Some(namespace);
        }
    }
    Ok(found)
}

/// Returns the Secret that lists `host` or a wildcard for it, or else one without a list of hosts.
fn secret_name<'a>(spec: &'a Value, host: &str) -> Option<&'a str> {
    let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
    let entries = || items(&spec["tls"]).iter();
    let listing =
        |name: &str| entries().find(|tls| items(&tls["hosts"]).iter().any(|host| host == name));
    let entry = listing(host)
        .or_else(|| listing(&wildcard))
        .or_else(|| entries().find(|tls| items(&tls["hosts"]).is_empty()));
    entry?["secretName"]
        .as_str()
        .filter(|name| !name.is_empty())
}

fn is_object_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    name.chars().all(is_allowed) && !name.starts_with('.')
}

//! The Gateway that every HTTPRoute may use, with a certificate for each of their hosts.
//!
//! cert-manager issues certificates only for the hosts of listeners. With this Gateway, publishing
//! a site needs no change outside its namespace, as with an Ingress.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use hepto_ddns::is_valid_name;
use hepto_kube::field::{items, text};
use hepto_kube::routes::{Parent, RouteKind, parents};
use hepto_kube::{Cache, Error};
use kube::Client;
use serde_json::{Value, json};

use super::manifests::GATEWAY;
use crate::model::certificate_expiry::secret_pem;
use crate::model::object_names::{ISSUER, NAMESPACE, TRAEFIK};
use crate::rest::{self, Object};

/// The Gateway API's limit for one listener.
const LISTENER_CERTIFICATES: usize = 64;
/// A Gateway has at most 64 listeners.
const MAX_CERTIFICATES: usize = 64 * LISTENER_CERTIFICATES;
const MAX_NAME_BYTES: usize = 253;
/// A listener needs a reference. No such Secret exists.
const PLACEHOLDER: &str = "no-certificate-yet";
const CERTIFICATE_LABEL: &str = "hepto-node/gateway";

/// Whether an HTTPRoute refers to hepto-node's Gateway.
pub fn is_own(parent: &Parent) -> bool {
    parent.namespace == NAMESPACE && parent.name == TRAEFIK
}

/// Returns the name of a host's Certificate and Secret. HTTP-01 cannot validate a wildcard.
pub fn certificate_name(host: &str) -> Option<String> {
    // The prefix keeps a route from naming another Secret of the namespace.
    let name = format!("site-{host}");
    (is_valid_name(host) && name.len() <= MAX_NAME_BYTES).then_some(name)
}

/// Returns a value that changes with any object that [`reconcile`] reads.
pub async fn fingerprint(cache: &Cache) -> Result<u64, Error> {
    let mut hasher = DefaultHasher::new();
    for path in [
        rest::GATEWAY.path(""),
        RouteKind::HttpRoute.collection().to_owned(),
        rest::CERTIFICATE.path(""),
        rest::SECRET.path(NAMESPACE),
    ] {
        cache.versions(&path).await?.hash(&mut hasher);
    }
    Ok(hasher.finish())
}

/// Writes only what differs, because every write reaches the other masters.
pub async fn reconcile(client: &Client) -> Result<(), Error> {
    let Some(gateways) = rest::GATEWAY.list(client).await? else {
        return Ok(());
    };
    let is_gateway = |gateway: &&Value| Object::of(rest::GATEWAY, gateway) == GATEWAY;
    let current = gateways.iter().find(is_gateway);
    let hosts = wanted_hosts(rest::collection(client, RouteKind::HttpRoute.collection()).await?);
    let mut secrets = BTreeSet::new();
    for name in hosts.iter().filter_map(|host| certificate_name(host)) {
        // Traefik disables a listener if one of its Secrets is unusable.
        let secret = rest::SECRET.object(NAMESPACE, &name).get(client).await?;
        if secret.is_some_and(|secret| !secret_pem(&secret).is_empty()) {
            secrets.insert(name);
        }
    }
    if secrets.is_empty() {
        secrets.insert(PLACEHOLDER.into());
    }
    let gateway = match current.filter(|gateway| referenced_secrets(gateway) == secrets) {
        Some(gateway) => gateway.clone(),
        None => GATEWAY.apply(client, manifest(&secrets)).await?,
    };
    reconcile_certificates(client, hosts, &gateway).await
}

/// The oldest routes come first, so that no new one takes the certificate of a working site.
fn wanted_hosts(mut routes: Vec<Value>) -> BTreeSet<String> {
    routes.retain(|route| parents(route).iter().any(is_own));
    routes.sort_by_key(|route| text(&route["metadata"]["creationTimestamp"]).to_owned());
    let mut hosts = BTreeSet::new();
    let names = routes
        .iter()
        .flat_map(|route| items(&route["spec"]["hostnames"]));
    for host in names.map(text) {
        if hosts.len() < MAX_CERTIFICATES && certificate_name(host).is_some() {
            hosts.insert(host.to_owned());
        }
    }
    hosts
}

fn referenced_secrets(gateway: &Value) -> BTreeSet<String> {
    items(&gateway["spec"]["listeners"])
        .iter()
        .flat_map(|listener| items(&listener["tls"]["certificateRefs"]))
        .map(|reference| text(&reference["name"]).to_owned())
        .collect()
}

/// Port 80 has no listener: Traefik redirects it, except for ACME challenges.
///
/// All routes attach to `https`. Further listeners only load certificates: Traefik keeps those of all
/// listeners in one store, and selects by SNI.
fn manifest(secrets: &BTreeSet<String>) -> Value {
    let references: Vec<_> = secrets.iter().map(|name| json!({ "name": name })).collect();
    let mut listeners = Vec::new();
    for (number, references) in references.chunks(LISTENER_CERTIFICATES).enumerate() {
        let mut listener = json!({
            "name": "https",
            "port": 443,
            "protocol": "HTTPS",
            "allowedRoutes": { "namespaces": { "from": "All" } },
            "tls": { "certificateRefs": references },
        });
        if number > 0 {
            listener["name"] = format!("certificates-{number}").into();
            // The listeners of one port must differ in their host names.
            listener["hostname"] = format!("certificates-{number}.invalid").into();
            listener["allowedRoutes"]["namespaces"]["from"] = "Same".into();
        }
        listeners.push(listener);
    }
    json!({ "spec": { "gatewayClassName": TRAEFIK, "listeners": listeners } })
}

/// A Secret outlives its Certificate, so a route that returns needs no new certificate.
async fn reconcile_certificates(
    client: &Client,
    mut hosts: BTreeSet<String>,
    gateway: &Value,
) -> Result<(), Error> {
    let labels = [(CERTIFICATE_LABEL, TRAEFIK)];
    for certificate in rest::CERTIFICATE.select(client, NAMESPACE, &labels).await? {
        if !hosts.remove(text(&certificate["spec"]["dnsNames"][0])) {
            let object = Object::of(rest::CERTIFICATE, &certificate);
            object.delete(client, &certificate).await?;
        }
    }
    for host in hosts {
        let name = certificate_name(&host).unwrap_or_default();
        let certificate = json!({
            "metadata": {
                "labels": { CERTIFICATE_LABEL: TRAEFIK },
                "ownerReferences": GATEWAY.as_owner(gateway),
            },
            "spec": {
                "dnsNames": [host],
                "secretName": name,
                "issuerRef": { "kind": "ClusterIssuer", "name": ISSUER },
            },
        });
        let object = rest::CERTIFICATE.object(NAMESPACE, &name);
        object.apply(client, certificate).await?;
    }
    Ok(())
}

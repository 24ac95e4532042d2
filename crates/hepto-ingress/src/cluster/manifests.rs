//! The objects that `ingress enable` creates, other than the contents of the Helm charts.

use hepto_kube::feature::SYSTEM_NAMESPACE;
use hepto_kube::field::items;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::failure_policy::{ADMISSION_BINDING, ADMISSION_POLICY};
use super::helm_values;
use crate::model::object_names::{
    CERT_MANAGER, CHECK, HAIRPIN, ISSUER, NAMESPACE, RESPONDER_PORT, SETUP, TRAEFIK,
};
use crate::model::setup::Settings;
use crate::rest::{self, Object};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Other load balancer controllers ignore a Service of this class.
const LOAD_BALANCER_CLASS: &str = "hepto-node/ingress";

pub const SECRET: Object = rest::SECRET.object(SYSTEM_NAMESPACE, SETUP);
pub const ROLE: Object = rest::ROLE.object(SYSTEM_NAMESPACE, SETUP);
pub const ROLE_BINDING: Object = rest::ROLE_BINDING.object(SYSTEM_NAMESPACE, SETUP);
pub const TRAEFIK_CHART: Object = rest::HELM_CHART.object(SYSTEM_NAMESPACE, TRAEFIK);
pub const CERT_MANAGER_CHART: Object = rest::HELM_CHART.object(SYSTEM_NAMESPACE, CERT_MANAGER);
pub const PUBLISHED_SERVICE: Object = rest::SERVICE.object(NAMESPACE, TRAEFIK);
pub const HAIRPIN_SERVICE: Object = rest::SERVICE.object(NAMESPACE, HAIRPIN);
pub const CHECK_SERVICE: Object = rest::SERVICE.object(NAMESPACE, CHECK);
pub const CHECK_ENDPOINTS: Object = rest::ENDPOINT_SLICE.object(NAMESPACE, CHECK);
pub const CHECK_INGRESS: Object = rest::INGRESS.object(NAMESPACE, CHECK);
pub const GATEWAY: Object = rest::GATEWAY.object(NAMESPACE, TRAEFIK);
pub const CLUSTER_ISSUER: Object = rest::CLUSTER_ISSUER.object("", ISSUER);

/// Everything that `ingress disable` deletes after the Secret, in that order.
pub const REMOVABLE: [Object; 13] = [
    ROLE_BINDING,
    ROLE,
    GATEWAY,
    CLUSTER_ISSUER,
    CHECK_INGRESS,
    CHECK_ENDPOINTS,
    CHECK_SERVICE,
    HAIRPIN_SERVICE,
    PUBLISHED_SERVICE,
    TRAEFIK_CHART,
    CERT_MANAGER_CHART,
    ADMISSION_BINDING,
    ADMISSION_POLICY,
];

/// Returns the objects for `settings` with their fields, except those that need cert-manager or
/// depend on the Nodes.
pub fn desired(settings: &Settings) -> Vec<(Object<'static>, Value)> {
    let mut objects = vec![
        (CHECK_SERVICE, check_service(settings)),
        (CHECK_INGRESS, check_ingress(settings)),
    ];
    if settings.manages_traefik() {
        objects.push((PUBLISHED_SERVICE, traefik_service()));
        objects.push((HAIRPIN_SERVICE, traefik_service()));
        objects.push((TRAEFIK_CHART, helm_values::traefik(settings)));
    }
    if settings.manages_cert_manager() {
        objects.push((CERT_MANAGER_CHART, helm_values::cert_manager(settings)));
    }
    objects
}

pub fn cluster_issuer(settings: &Settings) -> Value {
    let solver = json!({
        "ingressClassName": TRAEFIK,
        // The default is a NodePort.
        "serviceType": "ClusterIP",
        "podTemplate": { "spec": { "affinity": helm_values::prefer_masters() } },
    });
    let mut acme = json!({
        "server": settings.acme.server.as_deref().unwrap_or(LETS_ENCRYPT),
        "privateKeySecretRef": { "name": format!("{ISSUER}-account") },
        "solvers": [{ "http01": { "ingress": solver } }],
    });
    if let Some(email) = &settings.acme.email {
        acme["email"] = email.as_str().into();
    }
    if let Some(ca) = &settings.acme.ca {
        acme["caBundle"] = json!(ByteString(ca.as_str().into()));
    }
    json!({ "spec": { "acme": acme } })
}

/// Returns the ClusterIssuer's `Ready` condition, once cert-manager has seen its current spec.
pub fn account_condition(issuer: &Value) -> Option<&Value> {
    let generation = &issuer["metadata"]["generation"];
    let mut conditions = items(&issuer["status"]["conditions"]).iter();
    conditions.find(|ready| ready["type"] == "Ready" && ready["observedGeneration"] == *generation)
}

pub fn traefik_service() -> Value {
    json!({ "spec": {
        "type": "LoadBalancer",
        "loadBalancerClass": LOAD_BALANCER_CLASS,
        "allocateLoadBalancerNodePorts": false,
        "ipFamilyPolicy": "PreferDualStack",
        // kube-proxy also handles visitors' packets if a listed address is the node's own. With
        // any other policy, it would masquerade them.
        "externalTrafficPolicy": "Local",
        "selector": helm_values::traefik_selector(),
        "ports": [
            { "name": "web", "port": 80, "targetPort": "web", "protocol": "TCP" },
            { "name": "websecure", "port": 443, "targetPort": "websecure", "protocol": "TCP" },
        ],
    } })
}

/// A check must not depend on another home. So the controller connects to the cluster IP, and
/// kube-proxy picks the responder on the same node.
fn check_service(settings: &Settings) -> Value {
    // Another controller may run on a node without a responder. The endpoints' hints express the
    // same as a preference.
    let policy = if settings.manages_traefik() {
        "Local"
    } else {
        "Cluster"
    };
    json!({
        "metadata": { "annotations": { "traefik.ingress.kubernetes.io/service.nativelb": "true" } },
        "spec": {
            "ipFamilies": ["IPv4"],
            "internalTrafficPolicy": policy,
            "ports": [{ "name": "http", "port": RESPONDER_PORT, "protocol": "TCP" }],
        },
    })
}

fn check_ingress(settings: &Settings) -> Value {
    let priority = (helm_values::REDIRECT_PRIORITY + 1).to_string();
    let mut ingress = json!({
        "metadata": { "annotations": {
            "traefik.ingress.kubernetes.io/router.priority": priority,
            "nginx.ingress.kubernetes.io/service-upstream": "true",
            "nginx.ingress.kubernetes.io/ssl-redirect": "false",
        } },
        "spec": { "rules": [{ "http": { "paths": [{
            "path": settings.check_path(),
            // ingress-nginx rejects a dot in a path of the other types.
            "pathType": "ImplementationSpecific",
            "backend": { "service": { "name": CHECK, "port": { "name": "http" } } },
        }] } }] },
    });
    let own_class = settings.manages_traefik().then_some(TRAEFIK);
    if let Some(class) = own_class.or(settings.ingress_class.as_deref()) {
        ingress["spec"]["ingressClassName"] = class.into();
    }
    ingress
}

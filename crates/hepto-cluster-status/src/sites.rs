//! Finds the hosts that the cluster publishes, and why they cannot be served.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::routes::{Route, RouteKind, parents};
use serde_json::Value;

use crate::object::{identifier, items, qualified, text};
use crate::site_checks::targets::TargetFinder;

/// What one poll shows of a host.
pub struct Host {
    pub namespace: String,
    /// Set if its objects show that it is down.
    pub problem: Option<Diagnostic>,
}

/// The pods that a Deployment or a StatefulSet creates.
struct Template {
    namespace: String,
    labels: Value,
    is_stopped: bool,
}

/// Takes the workloads first, and the routes last.
#[derive(Default)]
pub struct Sites {
    /// As `NAMESPACE/NAME`.
    ready_services: BTreeSet<String>,
    /// Those whose workloads are all scaled to 0.
    stopped_services: BTreeSet<String>,
    templates: Vec<Template>,
    gateways: Vec<Value>,
    pub hosts: BTreeMap<String, Host>,
    pub targets: TargetFinder,
}

impl Sites {
    pub fn add_workload(&mut self, workload: &Value) {
        self.templates.push(Template {
            namespace: text(workload, "/metadata/namespace").into(),
            labels: workload["spec"]["template"]["metadata"]["labels"].clone(),
            is_stopped: workload["spec"]["replicas"] == 0,
        });
    }

    pub fn add_service(&mut self, service: &Value) {
        self.targets.add_service(service);
        let name = qualified(service, text(service, "/metadata/name"));
        if service["spec"]["type"] == "ExternalName" {
            self.ready_services.insert(name);
        } else if let Some(selector) = service["spec"]["selector"].as_object() {
            let is_selected = |template: &&Template| {
                service["metadata"]["namespace"] == template.namespace
                    && selector
                        .iter()
                        .all(|(key, value)| template.labels[key] == *value)
            };
            let mut selected = self.templates.iter().filter(is_selected).peekable();
            if selected.peek().is_some() && selected.all(|template| template.is_stopped) {
                self.stopped_services.insert(name);
            }
        }
    }

    pub fn add_slice(&mut self, slice: &Value) {
        self.targets.add_slice(slice);
        // The API defines a missing condition as ready.
        if items(slice, "/endpoints").any(|endpoint| endpoint["conditions"]["ready"] != false) {
            let name = text(slice, "/metadata/labels/kubernetes.io~1service-name");
            self.ready_services.insert(qualified(slice, name));
        }
    }

    pub fn add_gateway(&mut self, gateway: &Value) {
        self.gateways.push(gateway.clone());
    }

    pub fn add_route(&mut self, kind: RouteKind, object: &Value) {
        for route in kind.routes(object, &self.gateways) {
            self.targets.add_route(kind, object, &route, &self.gateways);
            let problem = self.problem(kind, object, &route);
            let known = self.hosts.get(&route.host);
            let severity = |problem: &Option<Diagnostic>| {
                problem.as_ref().map(|problem| !problem.code().is_hint())
            };
            let is_worse = known.is_none_or(|known| severity(&known.problem) < severity(&problem));
            if is_worse && !route.host.is_empty() {
                let namespace = text(object, "/metadata/namespace").into();
                self.hosts.insert(route.host, Host { namespace, problem });
            }
        }
    }

    fn problem(&self, kind: RouteKind, object: &Value, route: &Route) -> Option<Diagnostic> {
        let host = &route.host;
        let own_namespace = text(object, "/metadata/namespace");
        let mut hint = None;
        for backend in &route.backends {
            let namespace = identifier(backend.namespace.as_deref().unwrap_or(own_namespace));
            let service = identifier(&backend.service);
            let name = format!("{namespace}/{service}");
            if self.ready_services.contains(&name) {
                continue;
            } else if !self.stopped_services.contains(&name) {
                let kind = kind.name();
                return Some(diagnostic!(
                    W_SITE_DOWN::no_pod,
                    host,
                    namespace,
                    service,
                    kind
                ));
            }
            hint = Some(diagnostic!(W_SITE_STOPPED, host, namespace, service));
        }
        if kind != RouteKind::HttpRoute || route.backends.is_empty() || hint.is_some() {
            return hint;
        }
        let reason = rejection(object, &self.gateways)?;
        let name = identifier(text(object, "/metadata/name"));
        let namespace = own_namespace;
        Some(diagnostic!(
            W_SITE_DOWN::not_routed,
            host,
            namespace,
            name,
            reason
        ))
    }
}

/// Returns why no Gateway serves an HTTPRoute, or `None` if one does.
fn rejection(route: &Value, gateways: &[Value]) -> Option<String> {
    // Traefik leaves the status of a route whose Gateway is gone as it was.
    let has_gateway = parents(route)
        .iter()
        .any(|parent| !parent.listeners(gateways).is_empty());
    let mut reason = "NoGateway";
    if !has_gateway {
        return Some(reason.into());
    }
    for parent in items(route, "/status/parents") {
        let is_failure = |condition: &&Value| {
            matches!(text(condition, "/type"), "Accepted" | "ResolvedRefs")
                && condition["status"] != "True"
        };
        reason = text(items(parent, "/conditions").find(is_failure)?, "/reason");
    }
    Some(identifier(reason))
}

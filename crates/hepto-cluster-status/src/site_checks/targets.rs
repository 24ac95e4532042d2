//! Finds the ingress nodes, and selects the request that checks each host.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Ready;
use hepto_kube::ingress_names::{APPROVED_LABEL, CHECK, NAMESPACE, STATUS_ANNOTATION};
use hepto_kube::routes::{Backend, Route, RouteKind, parents};
use serde_json::Value;

use super::protocol::SiteRequest;
use crate::object::{identifier, items, qualified, text};

/// The arguments of kubectl that print Traefik's log.
pub const TRAEFIK_LOG: &str = "-n hepto-ingress logs daemonset/hepto-traefik";
/// On a route: the path to request, or `off`.
const PATH_ANNOTATION: &str = "hepto-node/check-path";
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const MIDDLEWARES_ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.middlewares";
const MAX_PATH_BYTES: usize = 256;

/// An approved ingress node.
pub struct IngressNode {
    pub name: String,
    pub is_ready: bool,
    /// The DNS names point to it.
    is_active: bool,
    is_reachable: bool,
}

/// A likely reason if Traefik does not accept an Ingress.
#[derive(Clone)]
pub enum Mistake {
    UnknownClass { class: String, expected: String },
    MiddlewareName { expected: String },
}

/// A request, and what its messages need of the route that should serve it.
#[derive(Clone)]
pub struct Target {
    pub request: SiteRequest,
    pub kind: RouteKind,
    pub namespace: String,
    pub name: String,
    /// The arguments of kubectl that print the log of its backend.
    pub log: String,
    pub mistake: Option<Mistake>,
    /// The nodes of its application.
    pub nodes: BTreeSet<String>,
}

/// What a scan finds to check.
pub struct Targets {
    /// The node that visitors use comes first.
    pub nodes: Vec<IngressNode>,
    /// Changes when any node of the cluster stops or starts.
    pub nodes_revision: u64,
    /// By host.
    pub sites: BTreeMap<String, Target>,
    /// The invalid annotations.
    pub problems: Vec<Diagnostic>,
}

/// What a route's annotation selects. The first variant wins among the routes of a host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Selection {
    Off,
    Annotated,
    OwnPath,
    /// It matches only some requests, or its path is a pattern.
    Unknown,
}

struct Candidate {
    selection: Selection,
    /// Those of an Ingress, or of the Gateways of an HTTPRoute.
    classes: Vec<String>,
    target: Target,
}

/// Takes the routes last.
#[derive(Default)]
pub struct TargetFinder {
    nodes: Vec<IngressNode>,
    nodes_revision: u64,
    ingress_classes: BTreeSet<String>,
    /// The class of the controller on the ingress nodes.
    own_class: Option<String>,
    /// By Service, as `NAMESPACE/NAME`.
    revisions: BTreeMap<String, u64>,
    services_with_pods: BTreeSet<String>,
    /// By host.
    candidates: BTreeMap<String, Vec<Candidate>>,
    /// By host.
    invalid_annotations: BTreeMap<String, Diagnostic>,
}

impl TargetFinder {
    pub fn add_node(&mut self, node: &Value) {
        let name = text(node, "/metadata/name");
        let boot = text(node, "/status/nodeInfo/bootID");
        self.nodes_revision ^= digest((name, node.is_ready(), boot));
        if node["metadata"]["labels"][APPROVED_LABEL] == "true" {
            let status = annotation(node, STATUS_ANNOTATION).unwrap_or_default();
            let status: Value = serde_json::from_str(status).unwrap_or_default();
            self.nodes.push(IngressNode {
                name: name.into(),
                is_ready: node.is_ready(),
                is_active: status["dns"] == "active",
                is_reachable: status["ipv4"]["state"] == "reachable",
            });
        }
    }

    pub fn add_class(&mut self, class: &Value) {
        let name = text(class, "/metadata/name");
        self.ingress_classes.insert(name.into());
    }

    pub fn add_service(&mut self, service: &Value) {
        let name = qualified(service, text(service, "/metadata/name"));
        if service["spec"]["selector"].is_object() {
            self.services_with_pods.insert(name.clone());
        }
        *self.revisions.entry(name).or_default() ^= digest(&service["spec"]);
    }

    pub fn add_slice(&mut self, slice: &Value) {
        let name = text(slice, "/metadata/labels/kubernetes.io~1service-name");
        let revision = self.revisions.entry(qualified(slice, name)).or_default();
        for endpoint in items(slice, "/endpoints") {
            if endpoint["conditions"]["ready"] != false {
                *revision ^= digest((&endpoint["addresses"], &endpoint["targetRef"]["uid"]));
            }
        }
    }

    pub fn add_route(
        &mut self,
        kind: RouteKind,
        object: &Value,
        route: &Route,
        gateways: &[Value],
    ) {
        let namespace = text(object, "/metadata/namespace");
        let name = identifier(text(object, "/metadata/name"));
        if namespace == NAMESPACE && name == CHECK {
            self.own_class = object["spec"]["ingressClassName"].as_str().map(identifier);
        }
        if route.host.is_empty() || route.host.contains('*') {
            return;
        }
        let (selection, path) = self.select_path(object, route);
        let services = route.backends.iter().map(|backend| {
            let (namespace, service) = service_of(backend, namespace);
            self.revisions.get(&format!("{namespace}/{service}"))
        });
        let services: Vec<_> = services.collect();
        let annotations = &object["metadata"]["annotations"];
        let request = SiteRequest {
            host: route.host.clone(),
            path: path.strip_prefix('/').unwrap_or_default().into(),
            plain: kind != RouteKind::HttpRoute && object["spec"]["tls"].is_null(),
            revision: digest((&object["spec"], annotations, services)) as u32,
            ..SiteRequest::default()
        };
        let target = Target {
            request,
            kind,
            namespace: namespace.into(),
            name,
            log: self.log_arguments(route, namespace),
            mistake: middleware_mistake(object),
            nodes: BTreeSet::new(),
        };
        let candidates = self.candidates.entry(route.host.clone()).or_default();
        candidates.push(Candidate {
            selection,
            classes: classes(kind, object, gateways),
            target,
        });
    }

    fn select_path<'a>(&mut self, object: &'a Value, route: &'a Route) -> (Selection, &'a str) {
        match annotation(object, PATH_ANNOTATION) {
            Some("off") => return (Selection::Off, ""),
            Some(path) if is_path(path) => return (Selection::Annotated, path),
            Some(_) => {
                let host = &route.host;
                let namespace = text(object, "/metadata/namespace");
                let hint = diagnostic!(W_SITE_CHECK_PATH, host, namespace);
                self.invalid_annotations.insert(host.clone(), hint);
            }
            None => {}
        }
        if !route.has_conditions && (route.path.is_empty() || is_path(&route.path)) {
            (Selection::OwnPath, &route.path)
        } else {
            (Selection::Unknown, "")
        }
    }

    fn log_arguments(&self, route: &Route, own_namespace: &str) -> String {
        for backend in &route.backends {
            let (namespace, service) = service_of(backend, own_namespace);
            let name = format!("{namespace}/{service}");
            if self.services_with_pods.contains(&name) {
                return format!("-n {namespace} logs service/{service} --all-containers");
            }
        }
        TRAEFIK_LOG.into()
    }

    pub fn finish(mut self) -> Targets {
        let mut sites = BTreeMap::new();
        for (host, candidates) in std::mem::take(&mut self.candidates) {
            sites.extend(self.select(candidates).map(|target| (host, target)));
        }
        self.nodes
            .sort_by_key(|node| (!node.is_active, !node.is_reachable));
        Targets {
            nodes: self.nodes,
            nodes_revision: self.nodes_revision,
            sites,
            problems: self.invalid_annotations.into_values().collect(),
        }
    }

    /// Selects an annotated route, or else the one with the shortest path.
    fn select(&self, mut candidates: Vec<Candidate>) -> Option<Target> {
        candidates.retain(|candidate| !self.has_other_controller(candidate));
        let requests = || candidates.iter().map(|candidate| &candidate.target.request);
        let revisions: Vec<_> = requests().map(|request| request.revision).collect();
        let is_plain = requests().all(|request| request.plain);
        let best = candidates.into_iter().min_by_key(|candidate| {
            let target = &candidate.target;
            let lacks_pods = target.log == TRAEFIK_LOG;
            (candidate.selection, target.request.path.len(), lacks_pods)
        })?;
        if matches!(best.selection, Selection::Off | Selection::Unknown) {
            return None;
        }
        let mistake = self.class_mistake(&best);
        let mut target = best.target;
        target.request.revision = digest(revisions) as u32;
        target.request.plain = is_plain;
        target.mistake = mistake.or(target.mistake);
        Some(target)
    }

    /// An IngressClass that does not exist is a mistake, not another controller.
    fn has_other_controller(&self, candidate: &Candidate) -> bool {
        let is_other = |class: &String| {
            self.own_class.as_ref().is_some_and(|own| own != class)
                && (candidate.target.kind != RouteKind::Ingress
                    || self.ingress_classes.contains(class))
        };
        !candidate.classes.is_empty() && candidate.classes.iter().all(is_other)
    }

    fn class_mistake(&self, candidate: &Candidate) -> Option<Mistake> {
        let class = candidate.classes.first()?;
        if candidate.target.kind != RouteKind::Ingress || self.ingress_classes.contains(class) {
            return None;
        }
        Some(Mistake::UnknownClass {
            class: class.clone(),
            expected: self.own_class.clone()?,
        })
    }
}

fn classes(kind: RouteKind, object: &Value, gateways: &[Value]) -> Vec<String> {
    match kind {
        RouteKind::Ingress => {
            // Traefik accepts this value without an IngressClass.
            let legacy = annotation(object, CLASS_ANNOTATION).filter(|class| *class != "traefik");
            let class = object["spec"]["ingressClassName"].as_str().or(legacy);
            class.map(identifier).into_iter().collect()
        }
        RouteKind::HttpRoute => {
            let parents = parents(object).into_iter();
            let gateways = parents.filter_map(|parent| parent.gateway(gateways));
            let class = |gateway| identifier(text(gateway, "/spec/gatewayClassName"));
            gateways.map(class).collect()
        }
        RouteKind::IngressRoute => Vec::new(),
    }
}

/// An Ingress must refer to a Middleware as `NAMESPACE-NAME@kubernetescrd`.
fn middleware_mistake(object: &Value) -> Option<Mistake> {
    let prefix = format!("{}-", text(object, "/metadata/namespace"));
    let mut references = annotation(object, MIDDLEWARES_ANNOTATION)?.split(',');
    references.find_map(|reference| {
        let reference = reference.trim();
        let name = match reference.split_once('@') {
            Some((name, "kubernetescrd")) => name,
            Some(_) => return None,
            None => reference,
        };
        let name = identifier(name.rsplit('/').next().unwrap_or_default());
        let name = name.strip_prefix(&prefix).unwrap_or(&name);
        let expected = format!("{prefix}{name}@kubernetescrd");
        (reference != expected).then_some(Mistake::MiddlewareName { expected })
    })
}

fn service_of(backend: &Backend, own_namespace: &str) -> (String, String) {
    let namespace = backend.namespace.as_deref().unwrap_or(own_namespace);
    (identifier(namespace), identifier(&backend.service))
}

fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

/// Excludes the characters of patterns. The path may have a query.
fn is_path(path: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%?=&,:@".contains(&byte);
    path.starts_with('/') && path.len() <= MAX_PATH_BYTES && path.bytes().all(is_allowed)
}

/// All masters of one release compute the same value.
fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

//! The hosts and Services of the objects that publish websites.

use serde_json::Value;

use crate::field::{items, text};

/// The collection of all Gateways.
pub const GATEWAYS: &str = "/apis/gateway.networking.k8s.io/v1/gateways";

/// The matchers of Traefik's rules that need more than a host and a path.
const CONDITIONS: [&str; 7] = [
    "ClientIP",
    "Header",
    "HeaderRegexp",
    "Method",
    "PathRegexp",
    "Query",
    "QueryRegexp",
];

/// A kind of object that publishes websites.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RouteKind {
    /// Kubernetes' own.
    #[default]
    Ingress,
    /// The Gateway API's.
    HttpRoute,
    /// Traefik's.
    IngressRoute,
}

/// A host and a path, and where their requests go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// Empty if it matches every host. It may start with `*.`.
    pub host: String,
    /// The path or its prefix; empty if it has neither.
    pub path: String,
    /// Whether a plain GET of `path` may not match, as it also depends on a header or a pattern.
    pub has_conditions: bool,
    /// Empty if it only redirects, or leads to something other than a Service.
    pub backends: Vec<Backend>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// `None` for the route's own namespace.
    pub namespace: Option<String>,
    /// The Service's name.
    pub service: String,
    /// The port's number or name.
    pub port: Value,
}

/// A Gateway to which an HTTPRoute is attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parent<'a> {
    /// The Gateway's namespace.
    pub namespace: &'a str,
    /// The Gateway's name.
    pub name: &'a str,
    section: Option<&'a str>,
    port: Option<u64>,
}

impl RouteKind {
    /// Every kind.
    pub const ALL: [RouteKind; 3] = [Self::Ingress, Self::HttpRoute, Self::IngressRoute];

    /// Its name in Kubernetes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ingress => "Ingress",
            Self::HttpRoute => "HTTPRoute",
            Self::IngressRoute => "IngressRoute",
        }
    }

    /// The collection of its objects in all namespaces.
    pub const fn collection(self) -> &'static str {
        match self {
            Self::Ingress => "/apis/networking.k8s.io/v1/ingresses",
            Self::HttpRoute => "/apis/gateway.networking.k8s.io/v1/httproutes",
            Self::IngressRoute => "/apis/traefik.io/v1alpha1/ingressroutes",
        }
    }

    /// Returns the routes of an object. An HTTPRoute without host names has those of its listeners.
    /// The temporary objects of an ACME challenge have none.
    pub fn routes(self, object: &Value, gateways: &[Value]) -> Vec<Route> {
        match self {
            _ if is_acme_solver(object) => Vec::new(),
            Self::Ingress => of_ingress(&object["spec"]),
            Self::HttpRoute => of_http_route(object, gateways),
            Self::IngressRoute => of_ingress_route(&object["spec"]),
        }
    }
}

impl Parent<'_> {
    /// Returns the Gateway, if it exists.
    pub fn gateway<'a>(&self, gateways: &'a [Value]) -> Option<&'a Value> {
        gateways.iter().find(|gateway| {
            gateway["metadata"]["namespace"] == self.namespace
                && gateway["metadata"]["name"] == self.name
        })
    }

    /// Returns the listeners that the reference selects.
    pub fn listeners<'a>(&self, gateways: &'a [Value]) -> Vec<&'a Value> {
        let is_selected = |listener: &&Value| {
            self.section.is_none_or(|name| listener["name"] == name)
                && self.port.is_none_or(|port| listener["port"] == port)
        };
        let named = self.gateway(gateways).into_iter();
        let listeners = named.flat_map(|gateway| items(&gateway["spec"]["listeners"]));
        listeners.filter(is_selected).collect()
    }
}

/// Returns the Gateways of an HTTPRoute. Its other parents are the Services of a service mesh.
pub fn parents(route: &Value) -> Vec<Parent<'_>> {
    let own_namespace = text(&route["metadata"]["namespace"]);
    let references = items(&route["spec"]["parentRefs"]).iter();
    let gateways = references.filter(|reference| has_kind(reference, "Gateway"));
    gateways
        .map(|reference| Parent {
            namespace: reference["namespace"].as_str().unwrap_or(own_namespace),
            name: text(&reference["name"]),
            section: reference["sectionName"].as_str(),
            port: reference["port"].as_u64(),
        })
        .collect()
}

/// Whether a pod or a route exists only for an HTTP-01 challenge of cert-manager.
pub fn is_acme_solver(object: &Value) -> bool {
    object["metadata"]["labels"]["acme.cert-manager.io/http01-solver"].is_string()
}

fn of_ingress(spec: &Value) -> Vec<Route> {
    let mut routes = Vec::new();
    for rule in items(&spec["rules"]) {
        let route = |path: &str, backend: &Value| {
            let service = &backend["service"];
            let port = &service["port"];
            let backend = service["name"].as_str().map(|name| Backend {
                namespace: None,
                service: name.into(),
                port: port.get("name").unwrap_or(&port["number"]).clone(),
            });
            Route {
                host: text(&rule["host"]).into(),
                path: path.into(),
                has_conditions: false,
                backends: backend.into_iter().collect(),
            }
        };
        if rule["http"].is_null() {
            routes.push(route("", &spec["defaultBackend"]));
        }
        for path in items(&rule["http"]["paths"]) {
            routes.push(route(text(&path["path"]), &path["backend"]));
        }
    }
    routes
}

fn of_http_route(route: &Value, gateways: &[Value]) -> Vec<Route> {
    let parents = parents(route);
    let mut hosts: Vec<_> = items(&route["spec"]["hostnames"])
        .iter()
        .map(text)
        .collect();
    if parents.is_empty() {
        return Vec::new();
    } else if hosts.is_empty() {
        let listeners = parents.iter().flat_map(|parent| parent.listeners(gateways));
        hosts.extend(listeners.filter_map(|listener| listener["hostname"].as_str()));
        // Such listeners of hepto-node's Gateway only load certificates.
        hosts.retain(|host| !host.ends_with(".invalid"));
    }
    let mut routes = Vec::new();
    for rule in items(&route["spec"]["rules"]) {
        let matcher = &rule["matches"][0];
        let path = &matcher["path"];
        let is_pattern = path["type"] == "RegularExpression";
        let path = if is_pattern { "" } else { text(&path["value"]) };
        let has_conditions = is_pattern
            || !items(&matcher["headers"]).is_empty()
            || !items(&matcher["queryParams"]).is_empty()
            || matcher["method"].is_string();
        routes.extend(for_hosts(
            &hosts,
            path,
            has_conditions,
            &rule["backendRefs"],
        ));
    }
    routes
}

fn of_ingress_route(spec: &Value) -> Vec<Route> {
    let mut routes = Vec::new();
    for route in items(&spec["routes"]) {
        let rule = text(&route["match"]);
        let hosts = arguments(rule, "Host");
        let paths = [arguments(rule, "PathPrefix"), arguments(rule, "Path")].concat();
        let path = paths.first().copied().unwrap_or_default();
        let is_used = |matcher: &&str| !arguments(rule, matcher).is_empty();
        // Each path may belong to another host.
        let has_conditions = CONDITIONS.iter().any(is_used) || (hosts.len() > 1 && paths.len() > 1);
        routes.extend(for_hosts(&hosts, path, has_conditions, &route["services"]));
    }
    routes
}

/// HTTPRoutes and IngressRoutes refer to Services with the same fields.
fn for_hosts(hosts: &[&str], path: &str, has_conditions: bool, references: &Value) -> Vec<Route> {
    let is_used = |reference: &&Value| has_kind(reference, "Service") && reference["weight"] != 0;
    let backend = |reference: &Value| Backend {
        namespace: reference["namespace"].as_str().map(Into::into),
        service: text(&reference["name"]).into(),
        port: reference["port"].clone(),
    };
    let backends: Vec<_> = items(references)
        .iter()
        .filter(is_used)
        .map(backend)
        .collect();
    let hosts = if hosts.is_empty() { &[""] } else { hosts };
    // The API server does not validate the rule of an IngressRoute.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.*".contains(&byte);
    let is_host = |host: &&&str| host.len() <= 253 && host.bytes().all(is_allowed);
    hosts
        .iter()
        .filter(is_host)
        .map(|host| Route {
            host: host.to_ascii_lowercase(),
            path: path.into(),
            has_conditions,
            backends: backends.clone(),
        })
        .collect()
}

/// Returns the arguments of a matcher in one of Traefik's rules, except where it is negated.
fn arguments<'a>(rule: &'a str, matcher: &str) -> Vec<&'a str> {
    let mut arguments = Vec::new();
    for (index, call) in rule.match_indices(&format!("{matcher}(")) {
        let before = rule[..index].trim_end_matches([' ', '(']);
        if before.ends_with('!') {
            continue;
        }
        let list = rule[index + call.len()..].split(')').next();
        let list = list.unwrap_or_default().split(',');
        arguments.extend(list.map(|argument| argument.trim().trim_matches(['`', '"'])));
    }
    arguments
}

/// Whether a reference has this kind, which is also its default.
fn has_kind(reference: &Value, kind: &str) -> bool {
    reference["kind"].as_str().is_none_or(|found| found == kind)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn describe(kind: RouteKind, spec: Value, gateways: &[Value]) -> Vec<String> {
        let object = json!({ "metadata": { "namespace": "blog" }, "spec": spec });
        let describe = |route: Route| {
            let backends = route.backends.iter();
            let backends = backends.map(|backend| format!(" {}:{}", backend.service, backend.port));
            format!(
                "{}{}{}",
                route.host,
                route.path,
                backends.collect::<String>()
            )
        };
        kind.routes(&object, gateways)
            .into_iter()
            .map(describe)
            .collect()
    }

    #[test]
    fn ingress_route_has_the_hosts_of_its_rule() {
        for (rule, expected) in [
            ("Host(`A.test`)", &["a.test web:80"][..]),
            ("Host(`a.test`) && PathPrefix(`/x`)", &["a.test/x web:80"]),
            (
                "(Host(`a.test`) || Host(\"b.test\")) && !Path(`/x`)",
                &["a.test web:80", "b.test web:80"],
            ),
            (
                "Host(`a.test`, `b.test`)",
                &["a.test web:80", "b.test web:80"],
            ),
            ("HostRegexp(`.+`) && !(Host(`a.test`))", &[" web:80"]),
            ("Host(`a.test; reboot`)", &[]),
        ] {
            let services = json!([
                { "name": "web", "port": 80 },
                { "name": "api@internal", "kind": "TraefikService" },
            ]);
            let spec = json!({ "routes": [{ "match": rule, "services": services }] });
            assert_eq!(describe(RouteKind::IngressRoute, spec, &[]), expected);
        }
    }

    #[test]
    fn http_route_without_hosts_has_those_of_its_listeners() {
        let listeners = json!([
            { "name": "one", "hostname": "a.test" },
            { "name": "two", "hostname": "b.test" },
        ]);
        let gateways = [json!({
            "metadata": { "namespace": "blog", "name": "public" },
            "spec": { "listeners": listeners },
        })];
        let backends = json!([{ "name": "web", "port": 80 }, { "name": "old", "weight": 0 }]);
        let mut spec = json!({
            "parentRefs": [{ "name": "public", "sectionName": "two" }],
            "rules": [{ "backendRefs": backends }],
        });
        let describe = |spec: &Value| describe(RouteKind::HttpRoute, spec.clone(), &gateways);
        assert_eq!(describe(&spec), ["b.test web:80"]);
        spec["hostnames"] = json!(["c.test"]);
        assert_eq!(describe(&spec), ["c.test web:80"]);
        spec["parentRefs"][0]["kind"] = "Service".into();
        assert!(describe(&spec).is_empty());
    }
}

//! Get, list and watch (<https://kubernetes.io/docs/reference/using-api/api-concepts/>).

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Api;
use super::route::Route;
use crate::http::{Request, Response, response, status, status_object};

/// Applies to a watch without `timeoutSeconds`.
const WATCH_TIMEOUT: Duration = Duration::from_mins(30);
const EXPIRED: &str = "too old resource version";
const UNSUPPORTED_SELECTOR: &str = "the stand-in does not support set-based selectors";

impl Api {
    pub(super) fn get(&self, route: &Route) -> Response {
        match self.objects().get(route) {
            Some(object) => response(200, object),
            None => status(404, route.not_found()),
        }
    }

    /// Returns all items at once: a server may ignore `limit`.
    pub(super) fn list(&self, request: &Request, route: &Route) -> Response {
        let Some(selector) = Selector::parse(request, route) else {
            return status(400, UNSUPPORTED_SELECTOR);
        };
        let mut objects = self.objects();
        let cache = objects.current(route.kind);
        let version = cache.version().to_string();
        let items: Value = cache.list().filter(|item| selector.matches(item)).collect();
        let list = json!({
            "kind": route.kind.name() + "List", "apiVersion": route.kind.api_version(),
            "metadata": { "resourceVersion": version }, "items": items,
        });
        response(200, list)
    }

    pub(super) fn watch(self: &Arc<Api>, request: &Request, route: Route) -> Response {
        let Some(selector) = Selector::parse(request, &route) else {
            return status(400, UNSUPPORTED_SELECTOR);
        };
        let seconds = request.parameter("timeoutSeconds").parse();
        let mut deadline = Instant::now() + seconds.map_or(WATCH_TIMEOUT, Duration::from_secs);
        let mut version = request.parameter("resourceVersion").parse().unwrap_or(0);
        let api = self.clone();
        Response::Stream(Box::new(move || {
            if Instant::now() >= deadline {
                return None;
            }
            // A real watch does not report the loss of the quorum either.
            if !api.has_quorum() {
                return Some(String::new());
            }
            let mut objects = api.objects();
            let cache = objects.current(route.kind);
            let events = match (version, cache.events_since(version)) {
                (0, _) => cache.list().map(|object| ("ADDED", object)).collect(),
                (_, Some(events)) => events.to_vec(),
                (_, None) => {
                    deadline = Instant::now();
                    return Some(event_line("ERROR", &status_object(410, EXPIRED)));
                }
            };
            version = cache.version();
            let events = events.iter().filter(|(_, object)| selector.matches(object));
            Some(events.map(|event| event_line(event.0, &event.1)).collect())
        }))
    }
}

fn event_line(event_type: &str, object: &Value) -> String {
    // The API server writes the type first.
    format!("{{\"type\":\"{event_type}\",\"object\":{object}}}\n")
}

/// The namespace, field selector and label selector of a request.
struct Selector(Vec<Requirement>);

/// `KEY`, `!KEY`, `KEY=VALUE` or `KEY!=VALUE`.
struct Requirement {
    /// The JSON pointer of the key.
    pointer: String,
    value: Option<String>,
    is_negated: bool,
}

impl Requirement {
    fn parse(term: &str, pointer: impl Fn(&str) -> String) -> Option<Requirement> {
        let (key, value) = match term.split_once('=') {
            Some((key, value)) => (key, Some(value.trim_start_matches('=').to_owned())),
            None => (term, None),
        };
        (!key.contains(' ')).then(|| Requirement {
            pointer: pointer(key.trim_matches('!')),
            value,
            is_negated: key.contains('!'),
        })
    }

    fn matches(&self, object: &Value) -> bool {
        let is_equal = |actual: &Value| self.value.as_ref().is_none_or(|value| actual == value);
        object.pointer(&self.pointer).is_some_and(is_equal) != self.is_negated
    }
}

impl Selector {
    fn parse(request: &Request, route: &Route) -> Option<Selector> {
        let field = |key: &str| format!("/{}", key.replace('.', "/"));
        let label = |key: &str| format!("/metadata/labels/{}", key.replace('/', "~1"));
        let terms = |name: &str| request.parameter(name).split_terminator(',');
        let mut required = Vec::new();
        if !route.namespace.is_empty() {
            let term = format!("metadata.namespace={}", route.namespace);
            required.push(Requirement::parse(&term, field)?);
        }
        for term in terms("fieldSelector") {
            required.push(Requirement::parse(term, field)?);
        }
        for term in terms("labelSelector") {
            required.push(Requirement::parse(term, label)?);
        }
        Some(Selector(required))
    }

    fn matches(&self, object: &Value) -> bool {
        self.0.iter().all(|required| required.matches(object))
    }
}

//! Mock API servers that share one datastore, with fault injection. They use no sockets.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::store::{Selector, Store, Watcher};
use crate::Error;
use crate::client::{self, Body, Route, Transport, full_body};

/// What happens to a matching request.
#[derive(Clone)]
pub enum Fault {
    Refuse,
    /// The request is handled after this time.
    Delay(Duration),
    Respond(u16, Value),
}

#[derive(Default)]
pub struct Servers {
    pub store: Store,
    /// Each request as `ADDRESS METHOD PATH?QUERY`.
    pub log: Vec<String>,
    /// Each applies to the requests whose log line contains its key.
    faults: BTreeMap<String, Fault>,
}

#[derive(Clone, Default)]
pub struct Cluster(Arc<Mutex<Servers>>);

impl Cluster {
    pub fn lock(&self) -> MutexGuard<'_, Servers> {
        self.0.lock().unwrap()
    }

    pub fn put(&self, key: &str, object: Value) {
        self.lock().store.put(key, object);
    }

    pub fn patch(&self, key: &str, patch: Value) {
        self.lock().store.patch(key, &patch).unwrap();
    }

    /// Merges `value` into the field at a dotted path.
    pub fn set(&self, key: &str, path: &str, value: impl Into<Value>) {
        let wrap = |value: Value, field: &str| json!({ field: value });
        self.patch(key, path.rsplit('.').fold(value.into(), wrap));
    }

    pub fn delete(&self, key: &str) {
        self.lock().store.delete(key, &Value::Null).unwrap();
    }

    pub fn client(&self, server: SocketAddr) -> kube::Client {
        client::new(Arc::new(self.clone()), Route::Fixed(vec![server]))
    }

    /// Returns `Null` if the object does not exist.
    pub fn get(&self, key: &str) -> Value {
        let object = self.lock().store.objects.get(key).cloned();
        object.unwrap_or_default()
    }

    pub fn inject(&self, pattern: impl ToString, fault: Fault) {
        self.lock().faults.insert(pattern.to_string(), fault);
    }

    pub fn clear(&self, pattern: impl ToString) {
        self.lock().faults.remove(&pattern.to_string());
    }

    /// Stops an API server, which closes its connections. Undo it with [`Cluster::clear`].
    pub fn stop(&self, server: SocketAddr) {
        self.inject(server, Fault::Refuse);
        self.lock()
            .store
            .watchers
            .retain(|watcher| watcher.server != server);
    }

    /// Makes an API server unresponsive. Its watches stay open, but receive nothing.
    pub fn freeze(&self, server: SocketAddr) {
        self.inject(server, Fault::Delay(Duration::from_secs(86_400)));
        let watchers = &mut self.lock().store.watchers;
        for watcher in watchers
            .iter_mut()
            .filter(|watcher| watcher.server == server)
        {
            watcher.selector.resource.clear();
        }
    }

    /// Stops the events of all open watches, without closing them.
    pub fn stall_watches(&self) {
        for watcher in &mut self.lock().store.watchers {
            watcher.selector.resource.clear();
        }
    }

    /// Ends all watches as the API server does when their resource version is too old.
    pub fn expire_watches(&self) {
        for watcher in self.lock().store.watchers.drain(..) {
            let event = json!({ "type": "ERROR", "object": status(410) });
            drop(watcher.events.send(event));
        }
    }

    /// Returns the number of requests whose log line contains `pattern`.
    pub fn count(&self, pattern: &str) -> usize {
        let servers = self.lock();
        servers
            .log
            .iter()
            .filter(|line| line.contains(pattern))
            .count()
    }

    /// Returns the reasons of all Events.
    pub fn events(&self) -> Vec<String> {
        let servers = self.lock();
        let objects = servers.store.objects.values();
        let reasons = objects.filter_map(|object| object["reason"].as_str());
        reasons.map(Into::into).collect()
    }
}

impl Transport for Cluster {
    fn send(
        &self,
        address: SocketAddr,
        request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Body>, Error>> {
        Box::pin(async move {
            let line = format!("{address} {} {}", request.method(), request.uri());
            let fault = {
                let mut servers = self.lock();
                servers.log.push(line.clone());
                let mut faults = servers.faults.iter();
                faults.find_map(|(pattern, fault)| line.contains(pattern).then(|| fault.clone()))
            };
            match fault {
                Some(Fault::Refuse) => {
                    let refused = io::Error::from(ErrorKind::ConnectionRefused);
                    return Err(Error::unreachable(address, &refused));
                }
                Some(Fault::Respond(code, body)) => return Ok(response(code, &body)),
                Some(Fault::Delay(delay)) => tokio::time::sleep(delay).await,
                None => {}
            }
            Ok(handle(&mut self.lock().store, address, &request))
        })
    }
}

fn handle(store: &mut Store, server: SocketAddr, request: &Request<Bytes>) -> Response<Body> {
    let parameter = |name: &str| {
        let mut pairs = request.uri().query()?.split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    };
    let segments: Vec<&str> = request.uri().path().split('/').skip(1).collect();
    let path: &[&str] = match &segments[..] {
        ["readyz"] => return response(200, &json!("ok")),
        ["version"] => return response(200, &json!({ "gitVersion": "v1.36.3+k3s1" })),
        // A test supplies the discovery documents.
        ["api"] => &["discovery", "api"],
        ["apis"] => &["discovery", "apis"],
        ["api", _, "namespaces", _, path @ ..] | ["apis", _, _, "namespaces", _, path @ ..]
            if !path.is_empty() =>
        {
            path
        }
        ["api", _, path @ ..] | ["apis", _, _, path @ ..] if !path.is_empty() => path,
        _ => return response(404, &status(404)),
    };
    let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
    let name = path.get(1).copied().or(body["metadata"]["name"].as_str());
    let key = format!("{}/{}", path[0], name.unwrap_or_default());
    let field = parameter("fieldSelector").and_then(|parameter| parameter.split_once("%3D"));
    let selector = Selector {
        resource: path[0].into(),
        labels: parameter("labelSelector").unwrap_or_default().into(),
        field: field.map(|(path, value)| (format!("/{}", path.replace('.', "/")), value.into())),
    };
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    let is_apply =
        content_type.is_some_and(|content_type| content_type == "application/apply-patch+yaml");
    let result = match (request.method().as_str(), path) {
        ("GET", [_]) if parameter("watch").is_some() => {
            let (events, receiver) = mpsc::unbounded_channel();
            let since = parameter("resourceVersion").unwrap().parse().unwrap();
            let watcher = Watcher {
                server,
                selector,
                events,
            };
            store.watch(watcher, since);
            return watch_response(receiver);
        }
        ("GET", [_]) => {
            let mut list = store.list(&selector);
            let number = |name| parameter(name).map(|text| text.parse::<usize>().unwrap());
            let start = number("continue").unwrap_or(0);
            let items = list["items"].as_array_mut().unwrap();
            items.drain(..start);
            if let Some(limit) = number("limit")
                && items.len() > limit
            {
                items.truncate(limit);
                list["metadata"]["continue"] = (start + limit).to_string().into();
            }
            Ok(list)
        }
        ("GET", _) => store.objects.get(&key).cloned().ok_or(404),
        ("POST", [_, _, "eviction"]) => {
            let preconditions = &body["deleteOptions"]["preconditions"];
            store.delete(&key, preconditions).map(|_| json!({}))
        }
        ("POST", _) if store.objects.contains_key(&key) => Err(409),
        ("POST" | "PUT", _) if parameter("dryRun").is_some() => Ok(body),
        ("POST", _) => Ok(store.put(&key, body)),
        ("PATCH", _) if is_apply && !store.objects.contains_key(&key) => Ok(store.put(&key, body)),
        // Our updates remove no field, so a patch has the same result.
        ("PATCH" | "PUT", _) => store.patch(&key, &body),
        ("DELETE", _) => store.delete(&key, &body["preconditions"]),
        _ => Err(405),
    };
    match result {
        Ok(object) => response(200, &object),
        Err(code) => response(code, &status(code)),
    }
}

/// Returns the body of an error response.
pub fn status(code: u16) -> Value {
    json!({ "kind": "Status", "status": "Failure", "code": code, "message": format!("error {code}") })
}

fn response(code: u16, body: &Value) -> Response<Body> {
    let body = full_body(body.to_string().into());
    Response::builder().status(code).body(body).unwrap()
}

fn watch_response(mut events: mpsc::UnboundedReceiver<Value>) -> Response<Body> {
    let frame = |event: Value| {
        // The API server writes the type first.
        let line = format!(
            "{{\"type\":{},\"object\":{}}}\n",
            event["type"], event["object"]
        );
        Ok(Frame::data(line.into()))
    };
    let frames =
        stream::poll_fn(move |context| events.poll_recv(context).map(|chunk| chunk.map(frame)));
    Response::new(StreamBody::new(frames).boxed_unsync())
}

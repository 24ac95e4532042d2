//! The objects of the mock API server: resource versions, preconditions and watches.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::sync::mpsc;

/// Selects the objects of a list or watch.
#[derive(Clone)]
pub struct Selector {
    /// The plural name, such as `nodes`.
    pub resource: String,
    /// Only its terms of the form `KEY=VALUE` apply.
    pub labels: String,
    /// A JSON pointer and the required value.
    pub field: Option<(String, String)>,
}

impl Selector {
    fn matches(&self, key: &str, object: &Value) -> bool {
        let mut field = self.field.iter();
        let mut labels = self
            .labels
            .split(',')
            .filter_map(|term| term.split_once('='));
        key.split('/').next() == Some(&self.resource)
            && labels.all(|(name, value)| object["metadata"]["labels"][name] == value)
            && field
                .all(|(pointer, value)| object.pointer(pointer).is_some_and(|other| other == value))
    }
}

pub struct Watcher {
    pub server: SocketAddr,
    pub selector: Selector,
    pub events: mpsc::UnboundedSender<Value>,
}

/// Keys are `resource/name`. Namespaces are ignored.
#[derive(Default)]
pub struct Store {
    pub objects: BTreeMap<String, Value>,
    pub watchers: Vec<Watcher>,
    /// Each change with its key. Its position is the resource version before it.
    history: Vec<(String, Value)>,
}

impl Store {
    pub fn put(&mut self, key: &str, mut object: Value) -> Value {
        let version = (self.history.len() + 1).to_string();
        let metadata = &mut object["metadata"];
        metadata["name"] = key.split_once('/').unwrap().1.into();
        if metadata["uid"].is_null() {
            metadata["uid"] = format!("uid-{version}").into();
        }
        metadata["resourceVersion"] = version.into();
        self.objects.insert(key.into(), object.clone());
        self.publish(key, "MODIFIED", &object);
        object
    }

    /// Applies a merge patch. Fails with an HTTP status code.
    pub fn patch(&mut self, key: &str, patch: &Value) -> Result<Value, u16> {
        let mut object = self.checked(key, &patch["metadata"], "resourceVersion")?;
        json_patch::merge(&mut object, patch);
        if self.objects[key] == object {
            Ok(object)
        } else {
            Ok(self.put(key, object))
        }
    }

    pub fn delete(&mut self, key: &str, preconditions: &Value) -> Result<Value, u16> {
        let mut object = self.checked(key, preconditions, "uid")?;
        self.objects.remove(key);
        object["metadata"]["resourceVersion"] = (self.history.len() + 1).to_string().into();
        self.publish(key, "DELETED", &object);
        Ok(object)
    }

    pub fn list(&self, selector: &Selector) -> Value {
        let objects = self.objects.iter();
        let selected = objects.filter(|(key, object)| selector.matches(key, object));
        let items: Vec<&Value> = selected.map(|(_, object)| object).collect();
        json!({ "metadata": { "resourceVersion": self.history.len().to_string() }, "items": items })
    }

    pub fn watch(&mut self, watcher: Watcher, since: usize) {
        for (key, event) in self.history.iter().skip(since) {
            watcher.send(key, event);
        }
        self.watchers.push(watcher);
    }

    fn checked(&self, key: &str, expected: &Value, field: &str) -> Result<Value, u16> {
        let object = self.objects.get(key).ok_or(404_u16)?;
        if expected[field].is_null() || expected[field] == object["metadata"][field] {
            Ok(object.clone())
        } else {
            Err(409)
        }
    }

    fn publish(&mut self, key: &str, kind: &str, object: &Value) {
        let event = json!({ "type": kind, "object": object });
        for watcher in &self.watchers {
            watcher.send(key, &event);
        }
        self.history.push((key.into(), event));
    }
}

impl Watcher {
    fn send(&self, key: &str, event: &Value) {
        if self.selector.matches(key, &event["object"]) {
            drop(self.events.send(event.clone()));
        }
    }
}

//! The watch cache. It compares the objects of a kind with their previous state, and so sees every
//! change, whether a request, another server, a test or the passing of time has caused it.
//!
//! Unlike real ones, its resource versions are valid only in this process. A client that takes one
//! to another server gets a conflict or an expired watch, which it must handle anyway.
//! Objects from the registry keep their own resource version, which is valid on every server.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use serde_json::Value;

use super::route::{Kind, Route};
use super::{Api, files, lock, next_version};

/// The objects of one kind, and their history.
pub struct Cache {
    /// By namespace and name: the object without its resource version, and that version.
    objects: BTreeMap<(String, String), (Value, u64)>,
    /// The resource version before the first event.
    base: u64,
    /// The type and the object of each event. Each increments the resource version.
    events: Vec<(&'static str, Value)>,
    /// What `objects` was made from: the registry's revision, and the objects outside the registry.
    source: (u128, Vec<Value>),
}

impl Cache {
    fn new() -> Cache {
        Cache {
            objects: BTreeMap::new(),
            base: next_version(0),
            events: Vec::new(),
            source: (0, Vec::new()),
        }
    }

    pub fn version(&self) -> u64 {
        self.base + self.events.len() as u64
    }

    pub fn get(&self, route: &Route) -> Option<Value> {
        let key = (route.namespace.clone(), route.name.clone());
        let (object, version) = self.objects.get(&key)?;
        Some(with_version(object, *version))
    }

    /// Returns all objects, sorted by namespace and name.
    pub fn list(&self) -> impl Iterator<Item = Value> {
        let objects = self.objects.values();
        objects.map(|(object, version)| with_version(object, *version))
    }

    /// Returns the events after `version`, or `None` if this cache has not issued that version.
    pub fn events_since(&self, version: u64) -> Option<&[(&'static str, Value)]> {
        let seen = usize::try_from(version.checked_sub(self.base)?).ok()?;
        self.events.get(seen..)
    }

    fn replace(&mut self, current: Vec<Value>) {
        let mut previous = std::mem::take(&mut self.objects);
        for object in current {
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let key = (text("namespace").to_owned(), text("name").to_owned());
            let version = match previous.remove(&key) {
                Some((old, version)) if old == object => version,
                Some((old, _)) if old["metadata"]["uid"] == object["metadata"]["uid"] => {
                    self.record("MODIFIED", &object)
                }
                Some((old, _)) => {
                    self.record("DELETED", &old);
                    self.record("ADDED", &object)
                }
                None => self.record("ADDED", &object),
            };
            self.objects.insert(key, (object, version));
        }
        for (old, _) in previous.values() {
            self.record("DELETED", old);
        }
    }

    fn record(&mut self, event_type: &'static str, object: &Value) -> u64 {
        let version = self.version() + 1;
        let event = (event_type, with_version(object, version));
        self.events.push(event);
        version
    }
}

/// Exclusive access to all objects that are read through a cache.
pub struct Objects<'a> {
    api: &'a Api,
    caches: MutexGuard<'a, BTreeMap<Kind, Cache>>,
}

impl Objects<'_> {
    /// Updates the cache of a kind, and returns it.
    pub fn current(&mut self, kind: Kind) -> &Cache {
        let unregistered = match kind {
            Kind::Node => self.api.node_objects(),
            Kind::Pod => files::pods(&self.api.data),
            _ => files::objects(&self.api.data, kind),
        };
        let registry = lock(&self.api.registry);
        let source = (registry.revision(kind), unregistered);
        let cache = self.caches.entry(kind).or_insert_with(Cache::new);
        // Every watch polls ten times per second.
        if cache.source == source {
            return cache;
        }
        let mut objects = source.1.clone();
        for object in &mut objects {
            object["kind"] = kind.name().into();
            object["apiVersion"] = kind.api_version().into();
            if let Some(metadata) = object["metadata"].as_object_mut() {
                metadata.remove("resourceVersion");
            }
        }
        objects.extend(registry.list(kind));
        cache.replace(objects);
        cache.source = source;
        cache
    }

    pub fn get(&mut self, route: &Route) -> Option<Value> {
        self.current(route.kind).get(route)
    }
}

impl Api {
    pub(super) fn objects(&self) -> Objects<'_> {
        let caches = lock(&self.caches);
        Objects { api: self, caches }
    }
}

fn with_version(object: &Value, version: u64) -> Value {
    let mut object = object.clone();
    if object["metadata"]["resourceVersion"].is_null() {
        object["metadata"]["resourceVersion"] = version.to_string().into();
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_changes_are_events() {
        let node = |uid: &str, spec: u8| json!({ "metadata": { "name": "mars", "uid": uid }, "spec": spec });
        let mut cache = Cache::new();
        cache.replace(vec![node("a", 1)]);
        let listed = cache.version();
        for (uid, spec) in [("a", 1), ("a", 2), ("b", 2)] {
            cache.replace(vec![node(uid, spec)]);
        }
        cache.replace(Vec::new());
        let events = cache.events_since(listed).unwrap();
        let types: Vec<&str> = events.iter().map(|event| event.0).collect();
        assert_eq!(types, ["MODIFIED", "DELETED", "ADDED", "DELETED"]);
        assert!(cache.events_since(1).is_none());
        assert!(cache.events_since(cache.version() + 1).is_none());
    }
}

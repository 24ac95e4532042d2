//! Cached objects. They are kept as JSON text, which is several times smaller than any parsed form.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::Error;
use crate::json::ObjectVersion;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Raw values have no depth limit, so one deeply nested object cannot fail its collection.
type Fields = BTreeMap<String, Box<RawValue>>;

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Object {
    pub version: ObjectVersion,
    /// When this process received this version.
    pub received_at: Instant,
    json: Box<str>,
}

impl Object {
    pub fn new(json: &str) -> Result<Object, Error> {
        let mut fields: Fields = serde_json::from_str(json)?;
        let mut version = ObjectVersion::default();
        if let Some(metadata) = fields.get_mut("metadata") {
            *metadata = strip_metadata(metadata)?;
            version = serde_json::from_str(metadata.get())?;
        }
        Ok(Object {
            version,
            received_at: Instant::now(),
            json: to_raw_value(&fields)?.get().into(),
        })
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, Error> {
        Ok(serde_json::from_str(&self.json)?)
    }

    pub fn contains(&self, json: &str) -> bool {
        self.json.contains(json)
    }

    /// Keeps only the version.
    pub fn discard_json(&mut self) {
        self.json = Box::default();
    }

    fn key(&self) -> (&str, &str) {
        (&self.version.namespace, &self.version.name)
    }

    fn bytes(&self) -> usize {
        size_of::<Object>()
            + self.version.namespace.len()
            + self.version.name.len()
            + self.json.len()
    }
}

/// Removes the two fields that repeat the rest of the object.
fn strip_metadata(metadata: &RawValue) -> serde_json::Result<Box<RawValue>> {
    let mut fields: Fields = serde_json::from_str(metadata.get())?;
    fields.remove("managedFields");
    if let Some(annotations) = fields.get_mut("annotations")
        && let Ok(mut entries) = serde_json::from_str::<Fields>(annotations.get())
        && entries.remove(LAST_APPLIED).is_some()
    {
        *annotations = to_raw_value(&entries)?;
    }
    to_raw_value(&fields)
}

/// A collection, sorted by namespace and name. A clone is a cheap snapshot.
#[derive(Clone, Default)]
pub struct Objects {
    sorted: Arc<Vec<Arc<Object>>>,
    bytes: usize,
}

impl Objects {
    pub fn iter(&self) -> impl Iterator<Item = &Object> {
        self.sorted.iter().map(Arc::as_ref)
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        self.iter().map(Object::parse).collect()
    }

    pub fn in_namespace(&self, namespace: &str) -> Objects {
        let start = self
            .sorted
            .partition_point(|object| object.key().0 < namespace);
        let end = self
            .sorted
            .partition_point(|object| object.key().0 <= namespace);
        let selected = &self.sorted[start..end];
        Objects {
            sorted: Arc::new(selected.to_vec()),
            bytes: selected.iter().map(|object| object.bytes()).sum(),
        }
    }

    /// Returns whether both have the very same objects, from the same events or list.
    pub fn is_same(&self, other: &Objects) -> bool {
        self.sorted
            .iter()
            .map(Arc::as_ptr)
            .eq(other.sorted.iter().map(Arc::as_ptr))
    }

    /// Returns the approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the stored object if it equals `object`. A restored datastore reuses resource
    /// versions, so the content is compared too.
    pub fn find_equal(&self, object: &Object) -> Option<Arc<Object>> {
        let stored = &self.sorted[self.position(object).ok()?];
        (stored.version == object.version && stored.json == object.json).then(|| stored.clone())
    }

    pub fn insert(&mut self, object: Arc<Object>) {
        self.bytes += object.bytes();
        let position = self.position(&object);
        let sorted = Arc::make_mut(&mut self.sorted);
        match position {
            Ok(index) => {
                self.bytes -= sorted[index].bytes();
                sorted[index] = object;
            }
            Err(index) => sorted.insert(index, object),
        }
    }

    pub fn remove(&mut self, object: &Object) {
        if let Ok(index) = self.position(object) {
            self.bytes -= Arc::make_mut(&mut self.sorted).remove(index).bytes();
        }
    }

    fn position(&self, object: &Object) -> Result<usize, usize> {
        self.sorted
            .binary_search_by(|stored| stored.key().cmp(&object.key()))
    }
}

/// The parsed form of a collection. An update parses only the objects that have changed.
pub struct Parsed<T> {
    pub values: Arc<Vec<T>>,
    source: Objects,
    /// For each object of `source`, its index in `values`.
    indexes: Vec<Option<usize>>,
}

impl<T> Default for Parsed<T> {
    fn default() -> Parsed<T> {
        Parsed {
            values: Arc::default(),
            source: Objects::default(),
            indexes: Vec::new(),
        }
    }
}

impl<T: Clone> Parsed<T> {
    /// Leaves out the objects for which `parse` returns `None`. Returns false if nothing has changed.
    pub fn update(&mut self, source: Objects, parse: impl Fn(&Object) -> Option<T>) -> bool {
        if Arc::ptr_eq(&self.source.sorted, &source.sorted) {
            return false;
        }
        let previous = Arc::unwrap_or_clone(std::mem::take(&mut self.values));
        let mut previous: Vec<_> = previous.into_iter().map(Some).collect();
        let mut values = Vec::new();
        let mut indexes = Vec::new();
        for object in source.sorted.iter() {
            let value = match self.source.position(object) {
                Ok(old) if Arc::ptr_eq(&self.source.sorted[old], object) => {
                    self.indexes[old].and_then(|index| previous[index].take())
                }
                // A clone has no spare capacity, which is most of a deserialized pod.
                _ => parse(object).clone(),
            };
            indexes.push(value.is_some().then_some(values.len()));
            values.extend(value);
        }
        values.shrink_to_fit();
        *self = Parsed {
            values: Arc::new(values),
            source,
            indexes,
        };
        true
    }
}

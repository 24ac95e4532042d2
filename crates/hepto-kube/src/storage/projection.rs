//! Keeps one map of a [`Cluster`] current from a watch. An event converts only its own object, and
//! the object itself is not kept.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use kube::runtime::watcher::{self, Config, Event};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::objects::Cluster;
use crate::Error;

/// An object that was listed, written or deleted.
pub struct Change<K> {
    pub object: Box<K>,
    pub is_deleted: bool,
}

pub struct Projection<K, T> {
    events: BoxStream<'static, watcher::Result<Event<K>>>,
    /// Returns the object's entry in the map, if it has one.
    convert: fn(&K) -> Option<(String, T)>,
    map: fn(&mut Cluster) -> &mut BTreeMap<String, T>,
    /// By namespace and name. Two PersistentVolumes may have the same key; the last one counts.
    entries: BTreeMap<(Option<String>, String), (String, T)>,
}

impl<K, T> Projection<K, T>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    T: Clone + PartialEq,
{
    pub fn new(
        api: Api<K>,
        config: Config,
        convert: fn(&K) -> Option<(String, T)>,
        map: fn(&mut Cluster) -> &mut BTreeMap<String, T>,
    ) -> Self {
        Projection {
            events: watcher::watcher(api, config).boxed(),
            convert,
            map,
            entries: BTreeMap::new(),
        }
    }

    /// Returns `None` at the end of the first list. Cancel-safe. Create a new watch after an error.
    pub async fn next_listed(&mut self) -> Result<Option<Change<K>>, Error> {
        while let Some(event) = self.events.next().await {
            let (object, is_deleted) = match event? {
                Event::Init if self.entries.is_empty() => continue,
                // Another list would not report deletions.
                Event::Init => break,
                Event::InitDone => return Ok(None),
                Event::InitApply(object) | Event::Apply(object) => (object, false),
                Event::Delete(object) => (object, true),
            };
            return Ok(Some(Change {
                object: Box::new(object),
                is_deleted,
            }));
        }
        Err(Error::Protocol("the watch has ended".into()))
    }

    /// Applies the first list.
    pub async fn load(&mut self, cluster: &mut Arc<Cluster>) -> Result<(), Error> {
        while let Some(change) = self.next_listed().await? {
            self.apply(&change, cluster);
        }
        Ok(())
    }

    /// Returns the next change after the first list. Cancel-safe.
    pub async fn next(&mut self) -> Result<Change<K>, Error> {
        let change = self.next_listed().await?;
        change.ok_or_else(|| Error::Protocol("the watch has restarted".into()))
    }

    /// Returns whether the object has an entry.
    pub fn contains(&self, object: &K) -> bool {
        self.entries
            .contains_key(&(object.namespace(), object.name_any()))
    }

    /// Returns whether the object's entry has changed. Only then is a shared cluster copied.
    pub fn apply(&mut self, change: &Change<K>, cluster: &mut Arc<Cluster>) -> bool {
        let object = change.object.as_ref();
        let name = (object.namespace(), object.name_any());
        let new = if change.is_deleted {
            None
        } else {
            (self.convert)(object)
        };
        if self.entries.get(&name) == new.as_ref() {
            return false;
        }
        let old_key = self.entries.remove(&name).map(|(key, _)| key);
        let new_key = new.as_ref().map(|(key, _)| key.clone());
        self.entries.extend(new.map(|entry| (name, entry)));
        let map = (self.map)(Arc::make_mut(cluster));
        for key in old_key.into_iter().chain(new_key) {
            match self.entries.values().rfind(|(other, _)| *other == key) {
                Some((_, value)) => map.insert(key, value.clone()),
                None => map.remove(&key),
            };
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;

    use super::*;

    #[test]
    fn key_lasts_as_long_as_any_of_its_objects() {
        let mut projection = Projection::<Namespace, _> {
            events: futures_util::stream::empty().boxed(),
            convert: |object| Some((object.uid()?, BTreeMap::new())),
            map: |cluster| &mut cluster.namespaces,
            entries: BTreeMap::new(),
        };
        let mut cluster = Arc::default();
        for (name, key, is_deleted, has_changed, expected) in [
            ("blog", "1", false, true, "1"),
            ("blog", "1", false, false, "1"),
            ("wiki", "1", false, true, "1"),
            ("wiki", "1", true, true, "1"),
            ("blog", "2", false, true, "2"),
            ("blog", "2", true, true, ""),
        ] {
            let mut object = Box::<Namespace>::default();
            object.metadata.name = Some(name.into());
            object.metadata.uid = Some(key.into());
            let previous = Arc::clone(&cluster);
            assert_eq!(
                projection.apply(&Change { object, is_deleted }, &mut cluster),
                has_changed
            );
            assert_eq!(Arc::ptr_eq(&previous, &cluster), !has_changed);
            assert_eq!(
                cluster.namespaces.keys().cloned().collect::<String>(),
                expected
            );
        }
    }
}

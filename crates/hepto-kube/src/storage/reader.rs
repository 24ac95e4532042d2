//! Reads pods and their controllers, from the cache or with lists.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hepto_base::sync::lock;
use k8s_openapi::api::core::v1 as core;

use super::pods::{self, Owners, SCALED_KINDS, Workloads};
use super::scheduling::Scheduler;
use super::template::{self, Template};
use crate::Error;
use crate::cache::{Cache, Detail, Objects, Parsed};
use crate::json::Consistency;
use crate::pod::has_finished;

const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/pods";

#[derive(Clone)]
pub struct Reader {
    cache: Cache,
    last_scheduler: Arc<Mutex<SchedulerParts>>,
}

#[derive(Default)]
struct SchedulerParts {
    nodes: Parsed<core::Node>,
    pods: Parsed<core::Pod>,
    templates_by_kind: [Parsed<Template>; template::KINDS.len()],
    templates: Arc<Vec<Template>>,
}

impl SchedulerParts {
    /// `workloads` has the order of [`template::KINDS`].
    fn update(&mut self, nodes: Objects, pods: Objects, workloads: Vec<Objects>) -> Scheduler {
        self.nodes.update(nodes, |node| node.parse().ok());
        self.pods.update(pods, |pod| {
            pod.parse::<core::Pod>()
                .ok()
                .filter(|pod| !has_finished(pod))
        });
        let mut has_changed = false;
        for (index, objects) in workloads.into_iter().enumerate() {
            let (kind, _) = template::KINDS[index];
            has_changed |=
                self.templates_by_kind[index].update(objects, |object| Template::of(kind, object));
        }
        if has_changed {
            let templates = self
                .templates_by_kind
                .iter()
                .flat_map(|kind| kind.values.iter());
            self.templates = Arc::new(templates.cloned().collect());
        }
        Scheduler {
            nodes: self.nodes.values.clone(),
            pods: self.pods.values.clone(),
            templates: self.templates.clone(),
        }
    }
}

fn owner_collection(kind: &str) -> String {
    format!("/apis/apps/v1/{}s", kind.to_lowercase())
}

impl Reader {
    pub fn new(cache: Cache) -> Reader {
        Reader {
            cache,
            last_scheduler: Arc::default(),
        }
    }

    pub async fn scheduler(&self, consistency: Consistency) -> Result<Scheduler, Error> {
        let nodes = self.read(NODES, consistency).await?;
        let mut workloads = Vec::new();
        for (_, path) in template::KINDS {
            workloads.push(self.read(path, consistency).await?);
        }
        let pods = self.read(PODS, consistency).await?;
        Ok(lock(&self.last_scheduler).update(nodes, pods, workloads))
    }

    pub async fn workloads(
        &self,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<Workloads, Error> {
        let objects = match consistency {
            Consistency::Cached => self.watched_or_listed(PODS, namespace, consistency).await?,
            Consistency::Linearizable => self.list(PODS, namespace, consistency).await?,
        };
        let pods = objects.parse()?;
        let mut owners = Owners::new();
        // ReplicaSets come before their Deployments.
        for kind in SCALED_KINDS.into_iter().rev() {
            let path = owner_collection(kind);
            let objects = self
                .watched_or_listed(&path, namespace, consistency)
                .await?;
            pods::add_owners(&mut owners, kind, &objects)?;
            if consistency == Consistency::Linearizable && pods::lacks_owner(&pods, &owners, kind) {
                let objects = self.list(&path, namespace, consistency).await?;
                pods::add_owners(&mut owners, kind, &objects)?;
            }
        }
        Ok(pods::workloads(&pods, owners))
    }

    pub async fn workloads_by_namespace(
        &self,
        namespaces: Vec<String>,
    ) -> Result<BTreeMap<String, Workloads>, Error> {
        let all_pods = self.cache.objects(PODS).await?;
        let mut all_owners = Vec::new();
        for kind in SCALED_KINDS {
            all_owners.push((kind, self.cache.objects(&owner_collection(kind)).await?));
        }
        let mut workloads = BTreeMap::new();
        for namespace in namespaces {
            let pods = all_pods.in_namespace(&namespace).parse()?;
            let mut owners = Owners::new();
            for (kind, objects) in &all_owners {
                pods::add_owners(&mut owners, kind, &objects.in_namespace(&namespace))?;
            }
            workloads.insert(namespace, pods::workloads(&pods, owners));
        }
        Ok(workloads)
    }

    async fn read(&self, path: &str, consistency: Consistency) -> Result<Objects, Error> {
        match consistency {
            Consistency::Cached => self.cache.objects(path).await,
            Consistency::Linearizable => self.cache.fetch(path, consistency).await,
        }
    }

    /// A namespace may be readable although the list of all namespaces fails.
    async fn watched_or_listed(
        &self,
        path: &str,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<Objects, Error> {
        match self.cache.watched(path, Detail::Full).await {
            Ok(Some(objects)) => Ok(objects.in_namespace(namespace)),
            Ok(None) | Err(_) => self.list(path, namespace, consistency).await,
        }
    }

    async fn list(
        &self,
        path: &str,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<Objects, Error> {
        let (group, plural) = path.rsplit_once('/').unwrap_or_default();
        self.cache
            .fetch(
                &format!("{group}/namespaces/{namespace}/{plural}"),
                consistency,
            )
            .await
    }
}

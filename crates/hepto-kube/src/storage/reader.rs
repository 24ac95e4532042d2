//! Reads pods and their controllers, from the cache or with lists.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hepto_base::sync::lock;
use hepto_diagnostic::{diagnostic, log};
use k8s_openapi::api::core::v1 as core;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::pods::{self, Owners, SCALED_KINDS, Workloads};
use super::scheduling::Scheduler;
use super::template::{self, Template};
use crate::Error;
use crate::cache::{Cache, Detail, Object, Objects, Parsed};
use crate::json::Consistency;
use crate::pod::has_finished;

const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/pods";
/// An operation reads the workloads of its namespace much more often than they change.
const WORKLOADS_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Reader {
    cache: Cache,
    last_scheduler: Arc<Mutex<SchedulerParts>>,
    /// By namespace.
    last_workloads: Arc<Mutex<BTreeMap<String, ParsedWorkloads>>>,
}

struct ParsedWorkloads {
    /// The pods, and then each of the [`SCALED_KINDS`].
    sources: Vec<Objects>,
    workloads: Workloads,
    parsed_at: Instant,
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
        self.nodes.update(nodes, |node| parse_or_warn("Node", node));
        self.pods.update(pods, |pod| {
            parse_or_warn::<core::Pod>("Pod", pod).filter(|pod| !has_finished(pod))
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

/// An error would let one object block the failovers of all namespaces.
fn parse_or_warn<T: DeserializeOwned>(kind: &str, object: &Object) -> Option<T> {
    let result = object.parse();
    if let Err(error) = &result {
        let path = format!("{}/{}", object.version.namespace, object.version.name);
        let name = path.trim_start_matches('/');
        log!(WARN, diagnostic!(W_VOLUME_UNPARSABLE, kind, name, error));
    }
    result.ok()
}

fn owner_collection(kind: &str) -> String {
    format!("/apis/apps/v1/{}s", kind.to_lowercase())
}

impl Reader {
    pub fn new(cache: Cache) -> Reader {
        Reader {
            cache,
            last_scheduler: Arc::default(),
            last_workloads: Arc::default(),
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

    pub async fn cached_workloads(&self, namespace: &str) -> Result<Workloads, Error> {
        let mut sources = vec![
            self.watched_or_listed(PODS, namespace, Consistency::Cached)
                .await?,
        ];
        for kind in SCALED_KINDS {
            sources.push(
                self.watched_or_listed(&owner_collection(kind), namespace, Consistency::Cached)
                    .await?,
            );
        }
        let mut known = lock(&self.last_workloads);
        if let Some(last) = known.get(namespace)
            && last
                .sources
                .iter()
                .zip(&sources)
                .all(|(old, new)| old.is_same(new))
        {
            return Ok(last.workloads.clone());
        }
        let mut owners = Owners::new();
        for (kind, objects) in SCALED_KINDS.into_iter().zip(&sources[1..]) {
            pods::add_owners(&mut owners, kind, objects)?;
        }
        let workloads = pods::workloads(&sources[0].parse()?, owners);
        let parsed = ParsedWorkloads {
            sources,
            workloads: workloads.clone(),
            parsed_at: Instant::now(),
        };
        known.retain(|_, last| last.parsed_at.elapsed() < WORKLOADS_LIFETIME);
        known.insert(namespace.to_owned(), parsed);
        Ok(workloads)
    }

    pub async fn current_workloads(&self, namespace: &str) -> Result<Workloads, Error> {
        let consistency = Consistency::Linearizable;
        let pods = self.list(PODS, namespace, consistency).await?.parse()?;
        let mut owners = Owners::new();
        // ReplicaSets come before their Deployments.
        for kind in SCALED_KINDS.into_iter().rev() {
            let path = owner_collection(kind);
            let objects = self
                .watched_or_listed(&path, namespace, consistency)
                .await?;
            pods::add_owners(&mut owners, kind, &objects)?;
            if pods::lacks_owner(&pods, &owners, kind) {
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

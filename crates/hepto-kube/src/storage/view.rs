//! Builds a [`Cluster`] from watches or from lists.

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    self as core, ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim,
};
use kube::api::ListParams;
use kube::runtime::watcher::Config;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch::Sender;
use tokio::time::{Instant, sleep};

use super::objects::{Claim, Cluster, ForeignVolume, Node, own_annotations};
use super::scheduling::selects_node;
use super::{persistent_volume, record};
use crate::Error;
use crate::backoff::{Failures, STABLE_WATCH};
use crate::cache::WATCH_TIMEOUT_SECS;
use crate::context::Context;
use crate::node::NodeExt;
use crate::node_cache::Watch;
use crate::state::State;

type Output = Sender<Option<Arc<Cluster>>>;

impl Cluster {
    fn set_nodes<'a>(&mut self, objects: impl Iterator<Item = &'a core::Node>) {
        self.nodes = objects.map(|it| (it.name().into(), Node::of(it))).collect();
    }

    fn set_namespaces<'a>(&mut self, objects: impl Iterator<Item = &'a Namespace>) {
        let namespaces = objects.map(|it| (it.name_any(), own_annotations(it)));
        self.namespaces = namespaces.collect();
    }

    fn set_claims<'a>(&mut self, objects: impl Iterator<Item = &'a PersistentVolumeClaim>) {
        let claims = objects.map(Claim::of);
        self.claims = claims.map(|it| (it.uid.clone(), it)).collect();
    }

    /// Returns the objects that are not from the local-path provisioner.
    fn set_volumes<'a>(
        &mut self,
        objects: impl Iterator<Item = &'a PersistentVolume>,
    ) -> Vec<PersistentVolume> {
        self.volumes.clear();
        let mut foreign = Vec::new();
        for object in objects {
            if let Some((uid, volume)) = persistent_volume::parse(object) {
                self.volumes.insert(uid, volume);
            } else {
                foreign.push(object.clone());
            }
        }
        foreign
    }

    fn set_foreign_volumes(&mut self, objects: &[PersistentVolume], nodes: &[Arc<core::Node>]) {
        let volumes = objects
            .iter()
            .filter_map(|object| parse_foreign(object, nodes));
        self.foreign_volumes = volumes.collect();
    }

    fn set_records<'a>(&mut self, objects: impl Iterator<Item = &'a ConfigMap>) {
        self.records = objects.filter_map(record::parse).collect();
    }
}

/// Returns the UID of the claim and the volume, if it is bound.
fn parse_foreign(
    object: &PersistentVolume,
    nodes: &[Arc<core::Node>],
) -> Option<(String, ForeignVolume)> {
    let spec = object.spec.as_ref()?;
    let selector = spec
        .node_affinity
        .as_ref()
        .and_then(|affinity| affinity.required.as_ref());
    let local = spec.local.as_ref().map(|source| &source.path);
    let host_path = spec.host_path.as_ref().map(|source| &source.path);
    let volume = ForeignVolume {
        name: object.name_any(),
        nodes: selector.map(|selector| {
            let selected = nodes.iter().filter(|node| selects_node(selector, node));
            selected.map(|node| node.name().to_owned()).collect()
        }),
        path: local.or(host_path).cloned(),
    };
    Some((spec.claim_ref.as_ref()?.uid.clone()?, volume))
}

pub async fn list(client: Client) -> Result<Cluster, Error> {
    let all = ListParams::default();
    let mut cluster = Cluster::default();
    let nodes = Api::<core::Node>::all(client.clone()).list(&all).await?;
    cluster.set_nodes(nodes.iter());
    cluster.set_namespaces(Api::all(client.clone()).list(&all).await?.iter());
    cluster.set_claims(Api::all(client.clone()).list(&all).await?.iter());
    let foreign = cluster.set_volumes(Api::all(client.clone()).list(&all).await?.iter());
    let nodes: Vec<_> = nodes.into_iter().map(Arc::new).collect();
    cluster.set_foreign_volumes(&foreign, &nodes);
    let records = all.labels(record::LABEL);
    cluster.set_records(record::api(client).list(&records).await?.iter());
    Ok(cluster)
}

/// Keeps `output` current, from the API server that the monitor has selected. Never completes.
pub async fn watch(context: &Context, output: &Output) {
    let state = &context.state;
    let source = |state: &State| {
        let endpoint = state.endpoint.filter(|_| state.nodes.is_some());
        (endpoint, state.k3s_stops)
    };
    loop {
        state.wait(|it| source(it).0.is_some()).await;
        let current @ (Some(endpoint), _) = state.read(source) else {
            continue;
        };
        let watches = Box::pin(watch_repeatedly(context, endpoint, output));
        state.run_while(|it| source(it) == current, watches).await;
        output.send_replace(None);
    }
}

async fn watch_repeatedly(context: &Context, endpoint: SocketAddr, output: &Output) {
    let mut backoff = Failures::default();
    loop {
        let start = Instant::now();
        let Err(error) = watch_once(context, endpoint, output).await;
        tracing::debug!(%error, "the watch of the volumes has failed");
        // Watches expire routinely. The value stays in use unless the next attempt fails too.
        if start.elapsed() >= STABLE_WATCH {
            backoff.reset();
        } else {
            output.send_replace(None);
        }
        sleep(backoff.fail()).await;
    }
}

async fn watch_once(
    context: &Context,
    endpoint: SocketAddr,
    output: &Output,
) -> Result<std::convert::Infallible, Error> {
    let client = context.client_for([endpoint]);
    let all = || Config::default().timeout(WATCH_TIMEOUT_SECS);
    let mut namespaces = Watch::new(Api::all(client.clone()), all(), strip);
    let mut claims = Watch::new(Api::all(client.clone()), all(), strip);
    let mut volumes = Watch::new(Api::all(client.clone()), all(), strip);
    let mut records = Watch::new(record::api(client), all().labels(record::LABEL), strip);
    let mut cluster = Cluster::default();
    // Records come first: a claim is then never older than the record that mentions it.
    cluster.set_records(records.next().await?.iter().map(Arc::as_ref));
    let mut foreign = cluster.set_volumes(volumes.next().await?.iter().map(Arc::as_ref));
    cluster.set_claims(claims.next().await?.iter().map(Arc::as_ref));
    cluster.set_namespaces(namespaces.next().await?.iter().map(Arc::as_ref));
    let shared = |state: &State, foreign: &[PersistentVolume]| {
        let mut part = Cluster::default();
        part.set_nodes(state.cached_nodes().iter().map(Arc::as_ref));
        part.set_foreign_volumes(foreign, state.cached_nodes());
        part.removed = state.view.removed.iter().map(ToString::to_string).collect();
        part.is_leader = state.is_leading();
        part
    };
    loop {
        let current = context.state.read(|state| shared(state, &foreign));
        cluster.nodes.clone_from(&current.nodes);
        cluster.foreign_volumes.clone_from(&current.foreign_volumes);
        cluster.removed.clone_from(&current.removed);
        cluster.is_leader = current.is_leader;
        if output.borrow().as_deref() != Some(&cluster) {
            output.send_replace(Some(Arc::new(cluster.clone())));
        }
        tokio::select! {
            () = context.state.wait(|state| shared(state, &foreign) != current) => {}
            new = records.next() => cluster.set_records(new?.iter().map(Arc::as_ref)),
            new = volumes.next() => foreign = cluster.set_volumes(new?.iter().map(Arc::as_ref)),
            new = claims.next() => cluster.set_claims(new?.iter().map(Arc::as_ref)),
            new = namespaces.next() => cluster.set_namespaces(new?.iter().map(Arc::as_ref)),
        }
    }
}

fn strip<K: ResourceExt>(object: &mut K) {
    object.meta_mut().managed_fields = None;
}

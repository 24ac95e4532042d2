//! Builds a [`Cluster`] from watches or from lists.

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    self as core, Namespace, PersistentVolume, PersistentVolumeClaim,
};
use kube::api::ListParams;
use kube::runtime::watcher::Config;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch::Sender;
use tokio::time::{Instant, sleep};

use super::objects::{
    Annotations, Claim, Cluster, ForeignVolume, LocalVolume, Node, own_annotations,
};
use super::projection::{Change, Projection};
use super::scheduling::selects_node;
use super::{persistent_volume, record};
use crate::Error;
use crate::backoff::{Failures, STABLE_WATCH};
use crate::cache::WATCH_TIMEOUT_SECS;
use crate::context::Context;
use crate::node::NodeExt;
use crate::state::State;

type Output = Sender<Option<Arc<Cluster>>>;

impl Cluster {
    fn set_nodes<'a>(&mut self, objects: impl Iterator<Item = &'a core::Node>) {
        self.nodes = objects
            .map(|object| (object.name().into(), Node::of(object)))
            .collect();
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
}

fn parse_namespace(object: &Namespace) -> Option<(String, Annotations)> {
    Some((object.metadata.name.clone()?, own_annotations(object)))
}

fn parse_claim(object: &PersistentVolumeClaim) -> Option<(String, Claim)> {
    let claim = Claim::of(object);
    Some((claim.uid.clone(), claim))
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
    let namespaces = Api::<Namespace>::all(client.clone()).list(&all).await?;
    cluster.namespaces = namespaces.iter().filter_map(parse_namespace).collect();
    let claims = Api::<PersistentVolumeClaim>::all(client.clone())
        .list(&all)
        .await?;
    cluster.claims = claims.iter().filter_map(parse_claim).collect();
    let foreign = cluster.set_volumes(Api::all(client.clone()).list(&all).await?.iter());
    let nodes: Vec<_> = nodes.into_iter().map(Arc::new).collect();
    cluster.set_foreign_volumes(&foreign, &nodes);
    let records = record::api(client).list(&all.labels(record::LABEL)).await?;
    cluster.records = records.iter().filter_map(record::parse).collect();
    Ok(cluster)
}

/// Keeps `output` current, from the API server that the monitor has selected. Never completes.
pub async fn watch(context: &Context, output: &Output) {
    let state = &context.state;
    let source = |state: &State| {
        let endpoint = if state.nodes.is_some() {
            state.endpoint
        } else {
            None
        };
        (endpoint, state.k3s_stops)
    };
    loop {
        state.wait(|state| source(state).0.is_some()).await;
        let current @ (Some(endpoint), _) = state.read(source) else {
            continue;
        };
        let watches = Box::pin(watch_repeatedly(context, endpoint, output));
        state
            .run_while(|state| source(state) == current, watches)
            .await;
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
    let mut namespaces = Projection::new(
        Api::all(client.clone()),
        all(),
        parse_namespace,
        |cluster| &mut cluster.namespaces,
    );
    let mut claims = Projection::new(Api::all(client.clone()), all(), parse_claim, |cluster| {
        &mut cluster.claims
    });
    let mut volumes = Projection::new(
        Api::all(client.clone()),
        all(),
        persistent_volume::parse,
        |cluster| &mut cluster.volumes,
    );
    let mut records = Projection::new(
        record::api(client),
        all().labels(record::LABEL),
        record::parse,
        |cluster| &mut cluster.records,
    );
    let mut cluster = Arc::default();
    let mut foreign = Vec::new();
    // Records come first: a claim is then never older than the record that mentions it.
    records.load(&mut cluster).await?;
    while let Some(change) = volumes.next_listed().await? {
        volumes.apply(&change, &mut cluster);
        track_foreign(&mut foreign, &volumes, change);
    }
    claims.load(&mut cluster).await?;
    namespaces.load(&mut cluster).await?;
    let shared = |state: &State, foreign: &[PersistentVolume]| {
        let mut part = Cluster::default();
        part.set_nodes(state.cached_nodes().iter().map(Arc::as_ref));
        part.set_foreign_volumes(foreign, state.cached_nodes());
        part.removed = state.view.removed.iter().map(ToString::to_string).collect();
        part.is_leader = state.is_leading();
        part
    };
    let mut current = context.state.read(|state| shared(state, &foreign));
    set_shared(&mut cluster, &current);
    if output.borrow().as_ref() != Some(&cluster) {
        output.send_replace(Some(cluster));
    } else {
        drop(cluster);
    }
    loop {
        tokio::select! {
            () = context.state.wait(|state| shared(state, &foreign) != current) => {}
            change = records.next() => {
                let change = change?;
                modify(output, |cluster| records.apply(&change, cluster));
            }
            change = volumes.next() => {
                let change = change?;
                modify(output, |cluster| volumes.apply(&change, cluster));
                track_foreign(&mut foreign, &volumes, change);
            }
            change = claims.next() => {
                let change = change?;
                modify(output, |cluster| claims.apply(&change, cluster));
            }
            change = namespaces.next() => {
                let change = change?;
                modify(output, |cluster| namespaces.apply(&change, cluster));
            }
        }
        let latest = context.state.read(|state| shared(state, &foreign));
        if latest != current {
            current = latest;
            output.send_modify(|cluster| set_shared(cluster.get_or_insert_default(), &current));
        }
    }
}

/// Changes the published value in place. `change` returns whether it has changed anything.
fn modify(output: &Output, change: impl FnOnce(&mut Arc<Cluster>) -> bool) {
    output.send_if_modified(|cluster| cluster.as_mut().is_some_and(change));
}

/// Copies the fields that depend on the shared state.
fn set_shared(cluster: &mut Arc<Cluster>, part: &Cluster) {
    let cluster = Arc::make_mut(cluster);
    cluster.nodes.clone_from(&part.nodes);
    cluster.foreign_volumes.clone_from(&part.foreign_volumes);
    cluster.removed.clone_from(&part.removed);
    cluster.is_leader = part.is_leader;
}

/// Keeps the objects that are not among the `local` ones, sorted by name.
fn track_foreign(
    foreign: &mut Vec<PersistentVolume>,
    local: &Projection<PersistentVolume, LocalVolume>,
    change: Change<PersistentVolume>,
) {
    let mut object = *change.object;
    foreign.retain(|other| other.metadata.name != object.metadata.name);
    if !change.is_deleted && !local.contains(&object) {
        object.metadata.managed_fields = None;
        let index = foreign.partition_point(|other| other.metadata.name < object.metadata.name);
        foreign.insert(index, object);
    }
}

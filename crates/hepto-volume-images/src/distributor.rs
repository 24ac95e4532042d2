//! On the leading master: records each application's images, and sends the lists to its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use hepto_kube::Error;
use hepto_volume::client;
use hepto_volume::core::images::{keeps_images, protected_volumes};
use hepto_volume::core::view::View;
use hepto_volume::leader::Leader;
use hepto_volume::model::image::{Image, Images, MAX_IMAGES, Usage, revision};
use hepto_volume::model::rehearsal::{copy_name, is_copy};
use hepto_volume::model::{OperationKind, Record};
use hepto_volume::system::now;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::inventory::{Container, Inventory, merge, normalize};
use crate::requests::{ImageList, KeepImages};
use crate::resolver::Resolver;

/// Between checks of the records, which need no request.
const TICK: Duration = Duration::from_secs(1);
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// During an operation or a rehearsal.
const BUSY_SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// Between lookups of names whose containers have not changed.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(3600);
/// Tags outlast their pods, so that a CronJob does not change the lists with every run.
const TAG_RETENTION: Duration = Duration::from_secs(3600);
/// One slow node must not delay a failover to another.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
const COLLECTIONS: [&str; 4] = [
    "/api/v1/pods",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/statefulsets",
    "/apis/batch/v1/cronjobs",
];
const HELPER_CONFIG: &str =
    "/api/v1/namespaces/kube-system/configmaps/local-path-config?resourceVersion=0";

/// What the leader remembers of one application. Times are by `CLOCK_BOOTTIME`.
#[derive(Default)]
pub struct Tracker {
    /// Whether it has had anything to scan yet.
    is_started: bool,
    resolve_at: Duration,
    /// Of the primaries. One that returns or is upgraded is queried again.
    sessions: BTreeMap<String, Option<u64>>,
    /// When each container was last seen.
    pub containers: BTreeMap<Container, Duration>,
    /// When each node was last the target of an operation.
    targets: BTreeMap<String, Duration>,
}

/// Runs on the leading master until it is dropped.
pub async fn run(leader: Leader<'_>) {
    let mut trackers = BTreeMap::<String, Tracker>::new();
    let mut sent = BTreeMap::new();
    let mut scanned_at: Option<Duration> = None;
    // The inputs of the lists that all nodes have received.
    let mut delivered_view = Weak::new();
    let mut delivered_sessions = Vec::new();
    loop {
        sleep(TICK).await;
        let view = leader.view();
        let mut requests = BTreeMap::<String, KeepImages>::new();
        trackers.retain(|application, _| view.records.contains_key(application));
        let interval = scan_interval(leader, &mut trackers);
        let mut inventories = None;
        if !trackers.is_empty() && scanned_at.is_none_or(|last| now().boot >= last + interval) {
            scanned_at = Some(now().boot);
            match read(leader).await {
                Ok(all) => inventories = Some(all),
                Err(error) => tracing::debug!(%error, "cannot read the workloads' images"),
            }
        }
        let sessions: Vec<_> = view
            .cluster
            .nodes
            .keys()
            .map(|node| session(leader, node))
            .collect();
        if inventories.is_none()
            && Arc::downgrade(&view).ptr_eq(&delivered_view)
            && sessions == delivered_sessions
        {
            continue;
        }
        let mut resolver = inventories.as_ref().map(Resolver::new);
        for (application, record) in &view.records {
            let tracker = trackers.entry(application.clone()).or_default();
            if let Some(resolver) = &mut resolver
                && let Err(error) =
                    Box::pin(tracker.scan(leader, application, record, resolver)).await
            {
                tracing::debug!(application, %error, "cannot record the images");
            }
            for (node, list) in tracker.lists(record, now().boot) {
                requests
                    .entry(node)
                    .or_default()
                    .applications
                    .insert(application.clone(), list);
            }
        }
        let calls = view.cluster.nodes.keys().filter_map(|node| {
            let request = requests.remove(node).unwrap_or_default();
            // A node that has restarted may have lost its state.
            let state = (session(leader, node)?, request);
            (sent.get(node) != Some(&state)).then_some(async move {
                let call = client::call(leader.members, node, &state.1);
                timeout(SEND_TIMEOUT, call).await.ok()?.ok()?;
                Some((node.clone(), state))
            })
        });
        let delivered = join_all(calls).await;
        delivered_sessions = sessions;
        delivered_view = if delivered.iter().all(Option::is_some) {
            Arc::downgrade(&view)
        } else {
            Weak::new()
        };
        sent.extend(delivered.into_iter().flatten());
    }
}

/// Returns the shortest interval that any application needs. One scan covers them all.
fn scan_interval(leader: Leader, trackers: &mut BTreeMap<String, Tracker>) -> Duration {
    let view = leader.view();
    let mut interval = SCAN_INTERVAL;
    for (application, record) in &view.records {
        let tracker = trackers.entry(application.clone()).or_default();
        if !tracker.is_started && !primaries(leader, application).is_empty() {
            tracker.is_started = true;
            interval = Duration::ZERO;
        } else if record.operation.is_some() || rehearsal_copy(&view, application).is_some() {
            interval = interval.min(BUSY_SCAN_INTERVAL);
        }
    }
    interval
}

/// Returns the namespace in which the application is being rehearsed.
fn rehearsal_copy(view: &View, application: &str) -> Option<String> {
    let copy = copy_name(application);
    is_copy(&copy, view.cluster.namespaces.get(&copy)?).then_some(copy)
}

fn primaries(leader: Leader, application: &str) -> Vec<String> {
    leader.with_world(|world| {
        let volumes = protected_volumes(world, application).into_iter();
        volumes.map(|volume| volume.primary.clone()).collect()
    })
}

/// Returns a value that changes when the node restarts, or `None` if it cannot keep images now.
fn session(leader: Leader, node: &str) -> Option<u64> {
    leader.with_world(|world| {
        let token = world.peers.0.get(node)?.token?;
        (keeps_images(world, node) && world.view.is_ready(node)).then_some(token.session)
    })
}

impl Tracker {
    /// Updates the application's record from the inventories of all namespaces.
    async fn scan(
        &mut self,
        leader: Leader<'_>,
        application: &str,
        record: &Record,
        resolver: &mut Resolver<'_>,
    ) -> Result<(), Error> {
        let time = now();
        let primaries = primaries(leader, application);
        if primaries.is_empty() && record.images.is_empty() {
            return Ok(());
        }
        let inventories = resolver.inventories;
        let empty = Inventory::default();
        let inventory = inventories.get(application).unwrap_or(&empty);
        let copy = rehearsal_copy(&leader.view(), application);
        let of_copy = copy
            .and_then(|copy| inventories.get(&copy))
            .unwrap_or(&empty);
        for container in inventory.containers.union(&of_copy.containers) {
            if self.needs_lookup(container, &record.images) {
                self.resolve_at = Duration::ZERO;
            }
            self.containers.insert(container.clone(), time.boot);
        }
        let is_resolved = !record.images.is_empty()
            && record.images.values().all(|image| image.resolved.is_some());
        self.sessions.retain(|node, _| primaries.contains(node));
        for node in &primaries {
            let current = session(leader, node);
            let may_differ = match self.sessions.insert(node.clone(), current) {
                Some(previous) => previous != current,
                // A new primary has received the recorded images.
                None => !is_resolved,
            };
            if may_differ {
                self.resolve_at = Duration::ZERO;
            }
        }
        // The list of a deleted application stays as it is, for as long as its record.
        if primaries.is_empty() || inventory.images.is_empty() {
            return Ok(());
        }
        let mut images = merge(&record.images, inventory.images.clone(), time.wall);
        let mut next = self.resolve_at;
        if time.boot >= next || (images != record.images && !record.images.is_empty()) {
            let (current, is_complete) = resolve(leader, resolver, inventory, &primaries).await?;
            images = merge(&record.images, current, time.wall);
            next = if is_complete {
                time.boot + RESOLVE_INTERVAL
            } else if record.operation.is_some() {
                Duration::ZERO
            } else {
                // Another application's operation must not multiply the retries.
                time.boot + SCAN_INTERVAL / 2
            };
        }
        if images == record.images || store(leader, application, images).await? {
            self.resolve_at = next;
        }
        Ok(())
    }

    /// Returns whether the container is new, and may run something other than what is recorded.
    pub fn needs_lookup(&self, container: &Container, recorded: &Images) -> bool {
        if self.containers.contains_key(container) {
            return false;
        }
        if recorded
            .get(&container.image)
            .is_none_or(|image| image.resolved.is_none())
        {
            return true;
        }
        let others = self.containers.keys();
        let started =
            others.filter(|other| other.image == container.image && !other.image_id.is_empty());
        let known_ids: BTreeSet<_> = started.map(|other| &other.image_id).collect();
        !container.image_id.is_empty() && known_ids != BTreeSet::from([&container.image_id])
    }

    /// Returns what each node keeps.
    pub fn lists(&mut self, record: &Record, now: Duration) -> BTreeMap<String, ImageList> {
        self.targets
            .extend(targets(record).into_iter().map(|node| (node.clone(), now)));
        self.targets.retain(|_, seen| now < *seen + TAG_RETENTION);
        self.containers
            .retain(|_, seen| now < *seen + TAG_RETENTION);
        let volumes = record.assignments().filter(|volume| !volume.is_purged());
        let primaries = volumes.clone().map(|volume| &volume.primary);
        let targets: Vec<_> = primaries.chain(self.targets.keys()).collect();
        let holders: Vec<_> = targets
            .iter()
            .copied()
            .chain(volumes.flat_map(|volume| &volume.backup_nodes))
            .collect();
        let hosts = self.containers.keys().map(|container| &container.node);
        let nodes: BTreeSet<_> = holders.iter().copied().chain(hosts).collect();
        let revision = revision(&record.images);
        let list = |node: &String| {
            let is_target = targets.contains(&node);
            let containers = self
                .containers
                .keys()
                .filter(|container| container.node == *node && !is_target);
            let scheduled: BTreeSet<_> = containers
                .map(|container| container.image.clone())
                .collect();
            let mut images = record.images.clone();
            images.retain(|name, image| {
                holders.contains(&node) || scheduled.contains(name) || image.usage == Usage::Pause
            });
            let nodes = nodes.iter().copied().cloned().collect();
            (
                node.clone(),
                ImageList {
                    revision,
                    images,
                    is_target,
                    scheduled,
                    nodes,
                },
            )
        };
        nodes.iter().copied().map(list).collect()
    }
}

/// Returns the nodes on which the current operation will start pods.
fn targets(record: &Record) -> Vec<&String> {
    let tasks = record.assignments().flat_map(|volume| &volume.restore);
    match record.operation.as_ref().map(|operation| &operation.kind) {
        Some(OperationKind::Move { to }) => vec![to],
        Some(OperationKind::RestoreClaims { nodes, .. }) => nodes.values().collect(),
        Some(OperationKind::Failover { .. }) => tasks.map(|task| &task.node).collect(),
        _ => Vec::new(),
    }
}

/// Returns the inventory of each namespace, from the watched cache.
async fn read(leader: Leader<'_>) -> Result<BTreeMap<String, Inventory>, Error> {
    let mut inventories = BTreeMap::<String, Inventory>::new();
    let mut add = |object: Value| {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
        inventories
            .entry(namespace.into())
            .or_default()
            .add(&object);
    };
    for path in COLLECTIONS {
        leader.storage.cache.visit(path, &mut add).await?;
    }
    Ok(inventories)
}

/// Returns the images in use with their digests, and whether all sources have responded.
async fn resolve(
    leader: Leader<'_>,
    resolver: &mut Resolver<'_>,
    inventory: &Inventory,
    primaries: &[String],
) -> Result<(Images, bool), Error> {
    let mut images = inventory.images.clone();
    let mut is_complete = true;
    let config = leader
        .storage
        .json
        .get(HELPER_CONFIG)
        .await?
        .unwrap_or_default();
    let mut lines = config["data"]["helperPod.yaml"]
        .as_str()
        .unwrap_or_default()
        .lines();
    if let Some(helper) = lines
        .find_map(|line| normalize(line.split_once("image:")?.1.trim_matches([' ', '"', '\''])))
    {
        images.entry(helper).or_insert(Image::new(Usage::Helper));
    }
    let primaries: Vec<_> = primaries.iter().map(String::as_str).collect();
    let mut sources = BTreeMap::from([(primaries[0], Vec::new())]);
    for name in images.keys().take(2 * MAX_IMAGES) {
        let source = inventory.source(name, &primaries).unwrap_or(primaries[0]);
        sources.entry(source).or_default().push(name.clone());
    }
    for (node, mut names) in sources {
        let mut response = None;
        if session(leader, node).is_some() {
            response = resolver.resolve(leader.members, node, &names).await;
            is_complete &= response.is_some();
        }
        let mut response = response.unwrap_or_default();
        if let Some(pause) = response.pause.as_deref().and_then(normalize)
            && node == primaries[0]
            && !images.contains_key(&pause)
        {
            images.insert(pause.clone(), Image::new(Usage::Pause));
            names.push(pause);
        }
        for (name, image) in images.iter_mut().filter(|(name, _)| names.contains(name)) {
            let pinned = name.split_once('@').map(|(_, digest)| digest);
            let resolved = response.images.remove(name);
            image.resolved = resolved.filter(|resolved| {
                pinned.is_none_or(|digest| resolved.digest.to_string() == digest)
            });
        }
    }
    Ok((images, is_complete))
}

/// Returns false on a conflict. A list without any digest is of no use, and is not stored.
async fn store(leader: Leader<'_>, application: &str, images: Images) -> Result<bool, Error> {
    let view = leader.view();
    let is_useful = images.values().any(|image| image.resolved.is_some());
    if !is_useful {
        return Ok(true);
    }
    let Some(record) = view.records.get(application) else {
        return Ok(true);
    };
    let version = view.version(application);
    let record = Record {
        images,
        ..record.clone()
    };
    leader
        .storage
        .write_record(
            application,
            version.map(str::to_owned),
            Some(record.to_json()),
        )
        .await
}

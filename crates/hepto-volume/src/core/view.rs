//! The cluster's objects, indexed by volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Claim, Cluster, LocalVolume};
use hepto_restic::Exclusions;

use super::allowed_nodes::{self, AllowedNodes};
use super::backup_policy::Policy;
use crate::model::rehearsal;
use crate::model::{
    Assignment, Lifecycle, Operation, RECORD_FORMAT, Record, Source, Volume, VolumeId,
};

/// Limits the size of a record, since a node writes its own annotations.
const MAX_DIRECTORIES: usize = 64;

/// What Kubernetes knows.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The objects that it is derived from.
    pub cluster: Arc<Cluster>,
    /// By application.
    pub records: BTreeMap<String, Record>,
    /// The applications whose records this release must not touch.
    pub unreadable: BTreeSet<String>,
    /// All claims, including those without a local volume.
    pub claims: BTreeMap<VolumeId, Claim>,
    /// The bound local volumes, except ephemeral ones, and the included directories.
    pub found: BTreeMap<VolumeId, Found>,
    /// By application. One without an entry may use any node.
    pub allowed: BTreeMap<String, AllowedNodes>,
    /// The keys of `found`, by application.
    found_ids: BTreeMap<String, Vec<VolumeId>>,
}

/// A volume that exists.
#[derive(Debug, Clone)]
pub struct Found {
    /// Its identity and its source.
    pub volume: Volume,
    /// `None` while it is detached.
    pub node: Option<String>,
    /// Its PersistentVolume as JSON, if it has one.
    pub manifest: Option<String>,
    /// How it is backed up.
    pub policy: Policy,
}

impl View {
    /// Parses the records, and finds the volumes.
    pub fn new(cluster: Arc<Cluster>) -> View {
        View::default().updated(cluster)
    }

    /// Like [`View::new`], but takes over the records and claims that have not changed.
    pub fn updated(mut self, cluster: Arc<Cluster>) -> View {
        let mut view = View::default();
        for (application, stored) in &cluster.records {
            let record = if self.cluster.records.get(application) == Some(stored) {
                self.records.remove(application)
            } else {
                parse_record(&stored.json)
            };
            match record {
                Some(record) => drop(view.records.insert(application.clone(), record)),
                None => drop(view.unreadable.insert(application.clone())),
            }
        }
        let mut known: BTreeMap<_, _> = self
            .claims
            .into_iter()
            .map(|(id, claim)| (claim.uid.clone(), (id, claim)))
            .collect();
        for (uid, claim) in &cluster.claims {
            let (id, copy) = match known.remove(uid) {
                Some((id, old)) if old == *claim => (id, old),
                _ => (VolumeId::of_claim(uid), claim.clone()),
            };
            view.claims.insert(id, copy);
            if let Some(local) = cluster.volumes.get(uid)
                && !is_rehearsal(&cluster, claim)
                && !claim.is_ephemeral
            {
                view.found.insert(id, bound(&cluster, id, claim, local));
            }
        }
        require_uniform_failover(&mut view.found);
        // Their operator fences and promotes them, so they need no lease.
        let replicated = view.found.keys().filter(|id| view.is_replicated(**id));
        for id in replicated.copied().collect::<Vec<_>>() {
            view.found
                .entry(id)
                .and_modify(|entry| entry.policy.failover_delay = None);
        }
        for (name, node) in &cluster.nodes {
            for path in node.offer.directories.iter().take(MAX_DIRECTORIES) {
                let volume = Volume {
                    id: VolumeId::of_directory(name, path),
                    path: path.into(),
                    source: Source::Directory { node: name.clone() },
                };
                let found = Found {
                    node: Some(name.clone()),
                    manifest: None,
                    policy: Policy {
                        // No annotation could include its caches.
                        exclusions: Exclusions::default(),
                        ..Policy::parse(path, &[])
                    },
                    volume,
                };
                view.found.insert(found.volume.id, found);
            }
        }
        for (id, found) in &view.found {
            view.found_ids
                .entry(found.volume.application())
                .or_default()
                .push(*id);
        }
        view.allowed = allowed_nodes::parse(&cluster);
        View { cluster, ..view }
    }

    /// Returns one application's part of [`View::found`].
    pub fn found_in<'a>(
        &'a self,
        application: &str,
    ) -> impl Iterator<Item = &'a Found> + Clone + use<'a> {
        let ids = self.found_ids.get(application).into_iter().flatten();
        ids.filter_map(|id| self.found.get(id))
    }

    /// Returns the assignments of all records.
    pub fn assignments(&self) -> impl Iterator<Item = &Assignment> + Clone {
        self.records.values().flat_map(Record::assignments)
    }

    /// Returns the resource version of a record.
    pub fn version(&self, application: &str) -> Option<&str> {
        Some(&self.cluster.records.get(application)?.version)
    }

    /// Returns the nodes that may have a volume or a repository, or could get one.
    pub fn nodes(&self) -> BTreeSet<&str> {
        let mut nodes = self.known_nodes();
        nodes.retain(|_| self.is_in_use());
        nodes
    }

    /// Returns the Nodes, and the nodes that only an assignment names.
    pub fn known_nodes(&self) -> BTreeSet<&str> {
        let mut nodes: BTreeSet<_> = self.cluster.nodes.keys().map(String::as_str).collect();
        nodes.extend(self.assignments().flat_map(Assignment::participants));
        nodes
    }

    /// Returns whether there can be any backup. Until then, the controller contacts no node.
    pub fn is_in_use(&self) -> bool {
        !self.records.is_empty() || self.cluster.nodes.values().any(|node| node.offer.space > 0)
    }

    /// Returns whether the volume's claim, or its entry in `backup.include`, exists.
    pub fn exists(&self, volume: VolumeId) -> bool {
        self.claims.contains_key(&volume) || self.found.contains_key(&volume)
    }

    /// Returns whether the volume's claim is excluded from backups, whatever its PersistentVolume.
    pub fn is_excluded(&self, volume: VolumeId) -> bool {
        self.policy(volume)
            .is_some_and(|policy| policy.interval.is_none())
    }

    /// Returns the policy of the volume's claim, whatever its PersistentVolume.
    pub fn policy(&self, volume: VolumeId) -> Option<Policy> {
        let claim = self.claims.get(&volume)?;
        Some(claim_policy(&self.cluster, claim, &claim.name))
    }

    /// Returns the node that the volume's PersistentVolume is pinned to.
    pub fn attached_to(&self, volume: VolumeId) -> Option<&str> {
        self.found.get(&volume)?.node.as_deref()
    }

    /// Returns whether `node` may be a backup node of the application.
    pub fn allows_backups(&self, application: &str, node: &str) -> bool {
        let allowed = self.allowed.get(application);
        allowed.is_none_or(|allowed| allowed.nodes.contains(node))
    }

    /// Returns whether `node` may get the application's data without a person naming it.
    pub fn may_hold(&self, application: &str, node: &str) -> bool {
        let mut volumes = self
            .records
            .get(application)
            .into_iter()
            .flat_map(Record::assignments);
        self.allows_backups(application, node)
            || volumes.any(|volume| volume.primary == node && volume.lifecycle == Lifecycle::Bound)
    }

    /// Returns what is wrong with the annotation that restricts the application's backup nodes.
    pub fn restriction_error(&self, application: &str) -> Option<&Diagnostic> {
        self.allowed.get(application)?.error.as_ref()
    }

    /// Returns whether the Node is Ready.
    pub fn is_ready(&self, node: &str) -> bool {
        self.cluster
            .nodes
            .get(node)
            .is_some_and(|node| node.is_ready)
    }

    /// Returns the Node's zone.
    pub fn zone(&self, node: &str) -> Option<&str> {
        self.cluster.nodes.get(node)?.zone.as_deref()
    }

    /// Returns whether two nodes are known to share a home.
    pub fn is_same_home(&self, one: &str, other: &str) -> bool {
        one == other || (self.zone(one).is_some() && self.zone(one) == self.zone(other))
    }
}

/// Returns `None` if the record is malformed or from a newer release.
pub fn parse_record(json: &str) -> Option<Record> {
    let mut record = serde_json::from_str::<Record>(json).ok()?;
    record.operation.iter_mut().for_each(Operation::migrate);
    (record.format <= RECORD_FORMAT).then_some(record)
}

/// The volumes of a namespace fail over together. If only some of them were automatic, their pods
/// would be fenced during an outage, and never started elsewhere.
fn require_uniform_failover(found: &mut BTreeMap<VolumeId, Found>) {
    let is_manual =
        |found: &&Found| found.policy.interval.is_some() && found.policy.failover_delay.is_none();
    let manual = found.values().filter(is_manual);
    let manual: BTreeMap<_, _> = manual
        .map(|assignment| (assignment.volume.application(), assignment.volume.name()))
        .collect();
    for Found { volume, policy, .. } in found.values_mut() {
        if let Some(other) = manual.get(&volume.application())
            && policy.failover_delay.take().is_some()
        {
            let volume = volume.name();
            policy
                .problems
                .push(diagnostic!(W_VOLUME_POLICY::mixed, volume, other));
        }
    }
}

/// Returns whether the claim is in a rehearsal's copy, which is neither backed up nor reported.
pub fn is_rehearsal(cluster: &Cluster, claim: &Claim) -> bool {
    let annotations = cluster.namespaces.get(&claim.namespace);
    annotations.is_some_and(|annotations| rehearsal::is_copy(&claim.namespace, annotations))
}

fn bound(cluster: &Cluster, id: VolumeId, claim: &Claim, local: &LocalVolume) -> Found {
    let volume = Volume {
        id,
        path: local.path.clone(),
        source: Source::Claim {
            namespace: claim.namespace.clone(),
            name: claim.name.clone(),
            capacity: local.capacity.clone(),
            class: local.class.clone(),
        },
    };
    Found {
        node: local.node.clone(),
        manifest: Some(local.manifest.clone()),
        policy: claim_policy(cluster, claim, &volume.name()),
        volume,
    }
}

fn claim_policy(cluster: &Cluster, claim: &Claim, name: &str) -> Policy {
    let mut sources = vec![&claim.annotations];
    sources.extend(cluster.namespaces.get(&claim.namespace));
    let policy = Policy::parse(name, &sources);
    if claim.is_ephemeral {
        policy.excluded()
    } else {
        policy
    }
}

//! A model of Kubernetes: the datastore, the scheduler, and a StatefulSet of one pod.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_kube::storage::{Claim, Cluster, LocalVolume, Node, Offer, Pod, Readiness, StoredRecord};
use hepto_sandbox::disk::{BULK_VOLUMES, VOLUMES};

use super::{NAMES, World, index};
use crate::core::checks::Pods;
use crate::core::controller::Effect;
use crate::core::view::parse_record;
use crate::model::{Record, VolumeId};

pub const NAMESPACE: &str = "blog";
/// Also their UIDs, and their PersistentVolumes' manifests.
pub const CLAIMS: [&str; 2] = ["db", "files"];
const WORKLOAD: &str = "StatefulSet/blog";
/// A node is `NotReady` after this many milliseconds without a heartbeat.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

pub fn volume_ids() -> [VolumeId; 2] {
    static IDS: std::sync::LazyLock<[VolumeId; 2]> =
        std::sync::LazyLock::new(|| CLAIMS.map(VolumeId::of_claim));
    *IDS
}

/// What a snapshot of the datastore contains.
#[derive(Clone)]
pub struct Datastore {
    pub cluster: Cluster,
    /// The record of [`NAMESPACE`], parsed.
    pub record: Record,
    pub pod: Option<Pod>,
    /// The last resource version.
    version: u64,
}

pub struct Api {
    pub is_up: bool,
    pub data: Datastore,
    /// The `nodeName` in the StatefulSet's template.
    pub pinned_to: Option<&'static str>,
    /// The state of the pod while it runs on this machine.
    pub probe: fn(&World, usize) -> Readiness,
    /// By name.
    pub database_pods: BTreeMap<String, Pod>,
    /// Every annotation that a person has set, without its prefix.
    pub annotation_history: Vec<(String, String)>,
    heartbeats: [Duration; 4],
}

impl Api {
    pub fn new() -> Api {
        let mut cluster = Cluster::default();
        for name in NAMES {
            let node = Node {
                zone: Some(name.into()),
                architecture: None,
                is_ready: true,
                is_master: false,
                is_cordoned: false,
                offer: Offer {
                    space: 1 << 30,
                    directories: Vec::new(),
                },
            };
            cluster.nodes.insert(name.into(), node);
        }
        let policy = [
            ("hepto-node/backup-interval", "20s"),
            ("hepto-node/failover-delay", "20s"),
        ];
        let policy = policy.map(|(name, value)| (name.into(), value.into()));
        cluster.namespaces.insert(NAMESPACE.into(), policy.into());
        for name in CLAIMS {
            let claim = Claim {
                namespace: NAMESPACE.into(),
                name: name.into(),
                uid: name.into(),
                ..Claim::default()
            };
            cluster.claims.insert(name.into(), claim);
        }
        let data = Datastore {
            cluster,
            record: Record::default(),
            pod: None,
            version: 0,
        };
        Api {
            is_up: true,
            data,
            pinned_to: None,
            probe: |_, _| Readiness::Ready,
            database_pods: BTreeMap::new(),
            annotation_history: Vec::new(),
            heartbeats: [Duration::ZERO; 4],
        }
    }

    pub fn pods(&self) -> Pods {
        let mut pods = Pods::default();
        pods.workloads.pods.extend(self.data.pod.clone());
        pods.workloads
            .pods
            .extend(self.database_pods.values().cloned());
        pods.workloads.replicas.insert(WORKLOAD.into(), 1);
        pods
    }

    pub fn annotate(&mut self, name: &str, value: &str) {
        self.annotation_history.push((name.into(), value.into()));
        let annotations = self.data.cluster.namespaces.get_mut(NAMESPACE).unwrap();
        annotations.insert(format!("hepto-node/{name}"), value.into());
    }

    pub fn record_version(&self) -> Option<String> {
        self.version_of(NAMESPACE)
    }

    pub fn version_of(&self, application: &str) -> Option<String> {
        Some(self.data.cluster.records.get(application)?.version.clone())
    }

    /// Returns the machine that every PersistentVolume is pinned to.
    pub fn attached_to(&self) -> Option<usize> {
        let nodes = CLAIMS.map(|claim| self.data.cluster.volumes.get(claim)?.node.as_deref());
        if nodes[0] != nodes[1] {
            return None;
        }
        nodes[0].map(index)
    }

    pub fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Place { manifest, node } => {
                let directory = if manifest == "files" {
                    BULK_VOLUMES
                } else {
                    VOLUMES
                };
                let volume = LocalVolume {
                    node,
                    path: format!("{directory}/{manifest}").into(),
                    manifest: manifest.clone(),
                    ..LocalVolume::default()
                };
                self.data.cluster.volumes.insert(manifest, volume);
            }
            Effect::DeletePod { pod, force } => {
                self.database_pods.retain(|_, current| {
                    current.is_terminating |= current.uid == pod.uid;
                    current.uid != pod.uid || !force
                });
                if let Some(current) = self.data.pod.as_mut().filter(|other| other.uid == pod.uid) {
                    current.is_terminating = true;
                    if force {
                        self.data.pod = None;
                    }
                }
            }
            Effect::Database { .. } => unreachable!("`change_database` applies it"),
            Effect::CreateClaim(new) => {
                let claim = Claim {
                    namespace: new.namespace,
                    name: new.name.clone(),
                    uid: new.name.clone(),
                    volume_name: Some(new.volume_name),
                    template: new.template,
                    has_operator: false,
                    is_ephemeral: false,
                    is_terminating: false,
                    // The model has no volume for it.
                    annotations: [("hepto-node/backup".into(), "false".into())].into(),
                };
                self.data.cluster.claims.entry(new.name).or_insert(claim);
            }
        }
    }
}

impl World {
    /// Writes the record if it still has this version.
    pub fn write_record(&mut self, version: Option<String>, record: Record) -> bool {
        self.write_record_of(NAMESPACE, version, record)
    }

    pub fn write_record_of(
        &mut self,
        application: &str,
        version: Option<String>,
        record: Record,
    ) -> bool {
        if version != self.api.version_of(application) {
            return false;
        }
        let data = &mut self.api.data;
        data.version += 1;
        let stored = StoredRecord {
            version: data.version.to_string(),
            json: record.to_json(),
        };
        let previous = data.cluster.records.insert(application.into(), stored);
        if record.volumes.is_empty() {
            data.cluster.records.remove(application);
        }
        if application == NAMESPACE {
            let old = std::mem::replace(&mut data.record, record);
            self.check_record(&old);
            self.check_protection(&old, &self.api.data.record);
        } else if let Some(previous) = previous {
            self.check_protection(&parse_record(&previous.json).unwrap(), &record);
        }
        true
    }

    pub fn run_kubernetes(&mut self) {
        if !self.api.is_up {
            return;
        }
        for (machine, name) in NAMES.into_iter().enumerate() {
            if self.reaches_api(machine) && self.machines[machine].node.is_some() {
                self.api.heartbeats[machine] = self.time;
            }
            if let Some(node) = self.api.data.cluster.nodes.get_mut(name) {
                node.is_ready = self.time < self.api.heartbeats[machine] + GRACE_PERIOD;
            }
        }
        if self.database.volumes.is_empty() {
            self.run_stateful_set();
        }
    }

    fn run_stateful_set(&mut self) {
        let node = self.api.attached_to().map(|machine| NAMES[machine]);
        let node = node.filter(|node| self.api.data.cluster.nodes[*node].is_ready);
        let uid = self.api.data.pod.as_ref().map(|pod| &pod.uid);
        let host = self
            .machines
            .iter()
            .position(|machine| uid.is_some() && machine.pod.as_ref() == uid);
        let readiness = host
            .filter(|host| self.reaches_api(*host))
            .map(|host| (self.api.probe)(self, host));
        let pod = self.api.data.pod.get_or_insert_with(|| Pod {
            name: "blog-0".into(),
            uid: self.time.as_millis().to_string(),
            claims: CLAIMS.map(String::from).into(),
            workload: WORKLOAD.into(),
            node: self.api.pinned_to.map(String::from),
            pinned_to: self.api.pinned_to.map(String::from),
            ..Pod::default()
        });
        pod.has_started = host.is_some();
        pod.readiness = readiness.unwrap_or_default();
        if pod.node.is_none() {
            pod.node = node.map(String::from);
        }
    }
}

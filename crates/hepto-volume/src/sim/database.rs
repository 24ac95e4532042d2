//! A model of CloudNativePG: one database of two instances, with asynchronous replication.

use std::time::Duration;

use hepto_kube::storage::{Claim, Pod, Readiness};

use super::api::{NAMESPACE, volume_ids};
use super::data::Data;
use super::{NAMES, SECOND, World, index};
use crate::cloudnative_pg::requests::{Change, Disposal};
use crate::cloudnative_pg::template;
use crate::model::VolumeId;

/// The operator reuses the name of a deleted instance.
pub const INSTANCES: [&str; 2] = ["db-1", "db-2"];
const REPLICATION_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Instance {
    /// Also that of its claim and its pod.
    pub name: &'static str,
    pub volume: VolumeId,
    uid: String,
}

#[derive(Default)]
pub struct Database {
    pub instances: Vec<Instance>,
    /// The volumes of all instances, including the deleted ones.
    pub volumes: Vec<VolumeId>,
    /// The name of the primary instance.
    pub primary: String,
    /// Counts the operator's own promotions.
    pub promotions: u32,
    is_fenced: bool,
    is_paused: bool,
    /// The directories that the provisioner deletes once their machines are online.
    released: Vec<(usize, VolumeId)>,
}

impl World {
    /// Returns a world whose application is the database, with db-1 on ceres and db-2 on pluto.
    pub fn with_database(seed: u64, failover: &str) -> World {
        let mut world = World::new(seed);
        world.api.data.cluster.claims.clear();
        world.api.data.cluster.volumes.clear();
        world.api.data.pod = None;
        world.ledger = Default::default();
        let ceres = &mut world.machines[index("ceres")];
        ceres.pod = None;
        for id in volume_ids() {
            ceres.disk(id).live = None;
        }
        // The service keeps the cluster time within 30 s.
        for machine in &mut world.machines {
            machine.clock_offset %= 30;
        }
        world.api.annotate("failover", failover);
        world.database.primary = INSTANCES[0].into();
        for (name, node) in INSTANCES.into_iter().zip(["ceres", "pluto"]) {
            world.create_instance(name, index(node), Data::default());
        }
        world.run(60 * SECOND);
        world
    }

    fn create_instance(&mut self, name: &'static str, machine: usize, mut data: Data) {
        let uid = format!("{name}-{}", self.time.as_millis());
        let claim = Claim {
            namespace: NAMESPACE.into(),
            name: name.into(),
            uid: uid.clone(),
            has_operator: true,
            ..Claim::default()
        };
        data.incarnation = 0;
        let volume = self.add_volume(machine, claim, data);
        self.log(|| format!("{name} is created on {} as {volume}", NAMES[machine]));
        self.database.volumes.push(volume);
        self.database.instances.push(Instance { name, volume, uid });
        self.label_instances();
    }

    fn label_instances(&mut self) {
        for instance in &self.database.instances {
            let is_primary = instance.name == self.database.primary;
            let role = if is_primary { "primary" } else { "replica" };
            let claim = self.api.data.cluster.claims.get_mut(&instance.uid);
            claim.unwrap().template = template(instance.name, role);
        }
    }

    pub fn primary_instance(&self) -> Option<&Instance> {
        let mut instances = self.database.instances.iter();
        instances.find(|instance| instance.name == self.database.primary)
    }

    /// Returns the machine that the instance's PersistentVolume is pinned to.
    pub fn machine_of(&self, instance: &Instance) -> Option<usize> {
        let volume = self.api.data.cluster.volumes.get(&instance.uid)?;
        volume.node.as_deref().map(index)
    }

    /// Returns the machine on which PostgreSQL runs.
    pub fn host_of(&self, instance: &Instance) -> Option<usize> {
        let pod = self.api.database_pods.get(instance.name)?;
        let host = index(pod.node.as_ref()?);
        let machine = &self.machines[host];
        let is_usable = machine.is_on && machine.is_usable(instance.volume, self.now(host));
        (is_usable && !self.database.is_fenced).then_some(host)
    }

    /// Returns the data of the primary instance, if that runs.
    pub fn served_data(&self) -> Option<&Data> {
        let primary = self.primary_instance()?;
        let machine = &self.machines[self.host_of(primary)?];
        machine.disks[&primary.volume].live.as_ref()
    }

    fn is_instance_ready(&self, name: &str) -> bool {
        self.api.database_pods.get(name).is_some_and(Pod::is_ready)
    }

    fn is_node_ready(&self, machine: usize) -> bool {
        self.api.data.cluster.nodes[NAMES[machine]].is_ready
    }

    pub fn run_database(&mut self) {
        if self.database.volumes.is_empty() {
            return;
        }
        for (machine, volume) in std::mem::take(&mut self.database.released) {
            if self.reaches_api(machine) {
                self.machines[machine].disk(volume).live = None;
                self.refresh(machine);
            } else {
                self.database.released.push((machine, volume));
            }
        }
        for instance in self.database.instances.clone() {
            self.run_instance_pod(&instance);
        }
        if !self.database.is_paused {
            self.promote_survivor();
            self.add_replica();
        }
        if let Some(primary) = self.primary_instance().cloned()
            && let Some(host) = self.host_of(&primary)
        {
            self.write(host, &[primary.volume]);
            if self.is_due(REPLICATION_INTERVAL) {
                self.replicate(host);
            }
        }
    }

    fn run_instance_pod(&mut self, instance: &Instance) {
        let is_running = self.host_of(instance).is_some();
        let mut pod = match self.api.database_pods.remove(instance.name) {
            Some(pod) => pod,
            None if self.database.is_paused => return,
            None => Pod {
                name: instance.name.into(),
                uid: format!("{}-{}", instance.name, self.time.as_millis()),
                claims: [instance.name.into()].into(),
                workload: "Cluster/db".into(),
                ..Pod::default()
            },
        };
        match pod.node.as_deref().map(index) {
            None if pod.is_terminating => return,
            None => {
                let machine = self.machine_of(instance);
                let ready = machine.filter(|machine| self.is_node_ready(*machine));
                pod.node = ready.map(|machine| NAMES[machine].into());
            }
            Some(machine) if !self.reaches_api(machine) => {
                if !self.is_node_ready(machine) {
                    pod.readiness = Readiness::Starting;
                }
            }
            Some(_) if pod.is_terminating => return,
            Some(_) if is_running => {
                pod.has_started = true;
                pod.readiness = Readiness::Ready;
            }
            Some(_) => pod.readiness = Readiness::Starting,
        }
        self.api.database_pods.insert(instance.name.into(), pod);
    }

    /// The operator promotes a replica however far behind it is.
    fn promote_survivor(&mut self) {
        let is_lost = self.primary_instance().is_none_or(|primary| {
            let machine = self.machine_of(primary);
            machine.is_some_and(|machine| !self.is_node_ready(machine))
        });
        let survivor = self.database.instances.iter().find(|instance| {
            let host = self.host_of(instance);
            instance.name != self.database.primary
                && host.is_some_and(|host| self.reaches_api(host))
        });
        if is_lost && let Some(&Instance { name, .. }) = survivor {
            self.log(|| format!("the operator promotes {name}"));
            self.database.primary = name.into();
            self.database.promotions += 1;
            self.label_instances();
        }
    }

    fn add_replica(&mut self) {
        let [primary] = &self.database.instances[..] else {
            return;
        };
        let source = self.host_of(primary).filter(|host| self.reaches_api(*host));
        let is_free = |machine: &usize| self.reaches_api(*machine) && Some(*machine) != source;
        if source.is_some()
            && self.is_instance_ready(primary.name)
            && let Some(name) = INSTANCES.into_iter().find(|name| *name != primary.name)
            && let Some(machine) = (0..NAMES.len()).rfind(is_free)
            && let Some(data) = self.served_data().cloned()
        {
            self.create_instance(name, machine, data);
        }
    }

    fn replicate(&mut self, source: usize) {
        let served = self.served_data().unwrap().clone();
        for instance in self.database.instances.clone() {
            let Some(host) = self.host_of(&instance) else {
                continue;
            };
            if instance.name == self.database.primary || self.sides[host] != self.sides[source] {
                continue;
            }
            let disk = self.machines[host].disk(instance.volume);
            let live = disk.live.as_mut().unwrap();
            let mut rewound = std::mem::replace(&mut live.writes, served.writes.clone());
            if !served.writes.starts_with(&rewound) {
                // The operator runs `pg_rewind`, which hepto-node cannot prevent.
                rewound.retain(|write| !served.contains(*write));
                self.release(instance.volume, &rewound);
            }
        }
    }

    pub fn change_database(&mut self, change: Change) {
        self.log(|| format!("database: {change:?}"));
        match change {
            Change::Fence | Change::Pause | Change::Resume => {
                self.database.is_fenced = change == Change::Fence;
                self.database.is_paused = change != Change::Resume;
            }
            Change::Promote(name) => {
                self.database.primary = name;
                self.label_instances();
            }
            Change::Remove { uid, data, .. } => self.remove_instance(&uid, data),
        }
    }

    fn remove_instance(&mut self, uid: &str, disposal: Disposal) {
        let instances = &mut self.database.instances;
        let Some(position) = instances.iter().position(|instance| instance.uid == uid) else {
            return;
        };
        let instance = instances.remove(position);
        self.check_instance_removal(instance.volume);
        if disposal == Disposal::Delete
            && let Some(machine) = self.machine_of(&instance)
        {
            self.database.released.push((machine, instance.volume));
        }
        self.api.data.cluster.claims.remove(uid);
        self.api.data.cluster.volumes.remove(uid);
        self.api.database_pods.remove(instance.name);
        self.ledger
            .coverage
            .insert(format!("instance {disposal:?}"));
    }
}

//! What a k3s process does with its disk and with etcd, from its pkg/etcd.

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_k3s::lifecycle::Event;
use hepto_k3s::{Join, Role};

use super::Defect;
use super::etcd::{Cluster, Data, Refusal, Replica};

/// From the start of k3s, or the quorum, to a working API server.
const START_SECONDS: u32 = 5;
/// Then it loses its leader election, and exits.
const NO_QUORUM_SECONDS: u32 = 15;

/// What survives a power cut.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub list_version: u64,
    pub listed: Vec<NodeName>,
    pub sqlite: Option<Data>,
    pub replica: Option<Replica>,
    /// A snapshot for the next cluster reset.
    pub restored: Option<Data>,
    pub reset_at: Timestamp,
    pub wants_reset: bool,
    pub has_left: bool,
    pub has_been_ready: bool,
    pub is_paused: bool,
}

impl Disk {
    pub fn has_etcd(&self) -> bool {
        self.replica.is_some() && !self.has_left
    }

    /// Whether its etcd has received anything.
    pub fn has_members(&self) -> bool {
        let replica = self.replica.as_ref();
        replica.is_some_and(|replica| !replica.members.is_empty())
    }

    pub fn is_removed(&self) -> bool {
        self.replica
            .as_ref()
            .is_some_and(|replica| replica.is_removed)
    }
}

/// What a k3s finds outside its machine.
pub struct Surroundings<'a> {
    pub clusters: &'a mut Vec<Cluster>,
    /// The masters whose API responds, each with its etcd if it has one.
    pub servers: &'a [(NodeName, Option<usize>)],
    pub now: Timestamp,
    pub migration_fails: bool,
    pub defect: Option<Defect>,
}

/// A running k3s. It outlives a reload.
#[derive(Debug)]
pub struct K3s {
    pub pid: i32,
    pub role: Role,
    pub join: Join,
    /// The masters in its settings.
    pub masters: Vec<NodeName>,
    pub has_notified: bool,
    pub is_terminating: bool,
    /// For how long it has had what it needs.
    working: u32,
    failing: u32,
}

/// The result of a tick.
pub enum Progress {
    Running(Option<Event>),
    Exited(Event),
}

impl K3s {
    pub fn new(pid: i32, role: Role, join: Join, masters: Vec<NodeName>) -> K3s {
        K3s {
            pid,
            role,
            join,
            masters,
            has_notified: false,
            is_terminating: false,
            working: 0,
            failing: 0,
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.has_notified && self.failing == 0 && !self.is_terminating
    }

    /// Whether the etcd in it talks to the other members.
    pub fn runs_etcd(&self) -> bool {
        self.role == Role::Server && !matches!(self.join, Join::Reset { .. })
    }

    pub fn tick(&mut self, name: &NodeName, disk: &mut Disk, world: &mut Surroundings) -> Progress {
        let exit = |reason: &str| Progress::Exited(Event::Exited(reason.into()));
        if self.is_terminating {
            return exit("terminated");
        }
        let works = match self.role {
            Role::Agent => !world.servers.is_empty(),
            Role::Server if !self.runs_etcd() => true,
            Role::Server => match self.run_datastore(name, disk, world) {
                Ok(works) => works,
                Err(reason) => return exit(reason),
            },
        };
        self.working = if works { self.working + 1 } else { 0 };
        self.failing = if works { 0 } else { self.failing + 1 };
        if self.role == Role::Server && self.has_notified && self.failing > NO_QUORUM_SECONDS {
            return exit("leaderelection lost");
        }
        if self.working < START_SECONDS || self.has_notified {
            return Progress::Running(None);
        }
        if self.role == Role::Server && !self.runs_etcd() {
            return Progress::Exited(reset(name, disk, world));
        }
        self.has_notified = true;
        Progress::Running(Some(Event::Notified))
    }

    /// Returns whether the datastore serves, or why k3s exits.
    fn run_datastore(
        &self,
        name: &NodeName,
        disk: &mut Disk,
        world: &mut Surroundings,
    ) -> Result<bool, &'static str> {
        if let Some(replica) = &mut disk.replica {
            return Ok(replicate(replica, &world.clusters[replica.cluster]));
        }
        match &self.join {
            _ if disk.sqlite.is_some() => return Ok(true),
            Join::Via(master) => {
                let target = world.servers.iter().find(|server| server.0 == *master);
                let Some((_, Some(cluster))) = target else {
                    return Ok(false);
                };
                match world.clusters[*cluster].add(name) {
                    Ok(id) => disk.replica = Some(empty_replica(*cluster, id)),
                    Err(Refusal::Later) => {}
                    Err(Refusal::DuplicateName) => return Err("duplicate node name found"),
                }
            }
            _ => create(name, disk, world, Data::default()),
        }
        Ok(false)
    }
}

/// Returns whether the member votes in a quorum. A removed one keeps running without a datastore.
fn replicate(replica: &mut Replica, cluster: &Cluster) -> bool {
    let Some(member) = cluster.member(replica.id) else {
        replica.is_removed |= cluster.has_running_peer(replica.id);
        return false;
    };
    if cluster.has_leader() {
        replica.members.clone_from(&cluster.members);
        replica.data.clone_from(&cluster.data);
    }
    cluster.has_leader() && member.is_voter
}

fn empty_replica(cluster: usize, id: u64) -> Replica {
    Replica {
        cluster,
        id,
        members: Vec::new(),
        data: Data::default(),
        is_removed: false,
    }
}

fn create(name: &NodeName, disk: &mut Disk, world: &mut Surroundings, data: Data) {
    let cluster = Cluster::new(name, data.clone());
    disk.replica = Some(Replica {
        members: cluster.members.clone(),
        data,
        ..empty_replica(world.clusters.len(), 0)
    });
    world.clusters.push(cluster);
}

/// Performs a cluster reset: a migration, a restore, or a recovery.
fn reset(name: &NodeName, disk: &mut Disk, world: &mut Surroundings) -> Event {
    if disk.sqlite.is_some() && world.migration_fails {
        return Event::Exited("etcd does not start".into());
    }
    let migrated = disk.sqlite.take().map(|mut data| {
        if world.defect == Some(Defect::RevisionsRestart) {
            data.revision = data.writes.len() as u64;
        }
        data
    });
    let own = disk.replica.as_ref().map(|replica| replica.data.clone());
    let Some(data) = migrated.or(disk.restored.take()).or(own) else {
        return Event::Exited("there is no etcd to reset".into());
    };
    create(name, disk, world, data);
    disk.wants_reset = false;
    disk.reset_at = world.now;
    Event::ResetCompleted {
        timestamp: world.now,
    }
}

//! Homes that join, their offers, and the volumes that compete for them.

use hepto_kube::storage::{Claim, Node};

use super::api::{NAMESPACE, volume_ids};
use super::data::Data;
use super::machine::Disk;
use super::{NAMES, World, index};
use crate::core::controller::Effect;
use crate::model::VolumeId;

pub const MEGABYTE: u64 = 1_000_000;
/// What a scheduled backup sends to another node at a time. The next one resumes.
const UPLOAD_SLICE: u64 = 50 * MEGABYTE;

impl World {
    /// Returns one home with mars and ceres, of which only ceres offers space. It has `count`
    /// applications of `bytes` each. Only the first has a pod.
    pub fn one_home(seed: u64, count: usize, bytes: u64) -> World {
        let mut world = World::new(seed);
        for name in ["venus", "pluto"] {
            world.power_off(index(name));
            world.api.data.cluster.nodes.remove(name);
        }
        let nodes = &mut world.api.data.cluster.nodes;
        nodes.get_mut("mars").unwrap().zone = Some("ceres".into());
        world.set_offer(index("mars"), 0);
        let ceres = index("ceres");
        let files = world.machines[ceres].disk(volume_ids()[1]);
        files.live.as_mut().unwrap().bytes = bytes;
        world.add_namespaces(ceres, count - 1, bytes);
        world
    }

    /// Adds namespaces with the first one's annotations, a volume of `bytes` and no pod.
    pub fn add_namespaces(&mut self, machine: usize, count: usize, bytes: u64) {
        for number in 1..=count {
            let namespace = format!("site-{number}");
            let namespaces = &mut self.api.data.cluster.namespaces;
            namespaces.insert(namespace.clone(), namespaces[NAMESPACE].clone());
            let claim = Claim {
                uid: namespace.clone(),
                namespace,
                name: "data".into(),
                ..Claim::default()
            };
            let data = Data {
                bytes,
                ..Data::default()
            };
            self.add_volume(machine, claim, data);
        }
    }

    /// Creates a claim and its directory.
    pub fn add_volume(&mut self, machine: usize, claim: Claim, data: Data) -> VolumeId {
        let id = VolumeId::of_claim(&claim.uid);
        for machine in &mut self.machines {
            machine.disks.insert(id, Disk::default());
        }
        self.machines[machine].disk(id).live = Some(data);
        self.api.apply(Effect::Place {
            manifest: claim.uid.clone(),
            node: Some(NAMES[machine].into()),
        });
        self.api
            .data
            .cluster
            .claims
            .insert(claim.uid.clone(), claim);
        self.refresh(machine);
        id
    }

    pub fn has_joined(&self, machine: usize) -> bool {
        self.api.data.cluster.nodes.contains_key(NAMES[machine])
    }

    /// Returns `None` if the node has not joined.
    pub fn home(&self, node: &str) -> Option<&str> {
        self.api.data.cluster.nodes.get(node)?.zone.as_deref()
    }

    /// Adds a machine in a new home.
    pub fn join(&mut self, machine: usize, offer: u64) {
        let name = NAMES[machine];
        let node = Node {
            zone: Some(name.into()),
            ..Node::default()
        };
        self.api.data.cluster.nodes.insert(name.into(), node);
        self.set_offer(machine, offer);
        self.boot(machine);
    }

    pub fn set_offer(&mut self, machine: usize, offer: u64) {
        self.log(|| format!("{} offers {offer} bytes", NAMES[machine]));
        let node = self.api.data.cluster.nodes.get_mut(NAMES[machine]);
        node.unwrap().offer.space = offer;
        self.machines[machine].offer = offer;
        self.refresh(machine);
    }

    /// Grows a repository to `bytes`. An incomplete upload keeps its space.
    pub fn store(
        &mut self,
        to: usize,
        volume: VolumeId,
        bytes: u64,
        is_sliced: bool,
    ) -> Result<(), &'static str> {
        let machine = &mut self.machines[to];
        if machine.offer == 0 {
            return Err("the node offers no space");
        }
        let free = machine.offer.saturating_sub(machine.used_bytes());
        let disk = machine.disk(volume);
        let mut growth = bytes.saturating_sub(disk.stored_bytes);
        if is_sliced {
            growth = growth.min(UPLOAD_SLICE);
        }
        disk.stored_bytes += growth.min(free);
        if disk.stored_bytes >= bytes {
            disk.has_exceeded_offer = false;
            return Ok(());
        }
        disk.has_exceeded_offer |= growth > free;
        self.refresh(to);
        if growth > free {
            Err("the offered space is full")
        } else {
            Err("the upload is incomplete")
        }
    }
}

//! The claims of a database that replicates itself.
//!
//! Disk copies of two instances are not one database. So a restore brings back one instance, and
//! deletes the others for the operator to copy them again. While an instance lives, no backup comes
//! back, unless that instance is stale.

mod disposal;
mod staleness;

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Claim, Workloads};

use super::placement::World;
use super::view::View;
use crate::cloudnative_pg::Instance;
use crate::model::{Assignment, Entry, Replication, VolumeId};

/// An existing claim of a database.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    view: &'a View,
    /// The instance's volume.
    pub id: VolumeId,
    /// The claim of that volume.
    pub claim: &'a Claim,
    /// What the claim's labels say.
    pub instance: Instance<'a>,
}

impl View {
    /// Returns `None` unless the volume's claim exists, and belongs to a database.
    pub fn member(&self, id: VolumeId) -> Option<Member<'_>> {
        let claim = self.claims.get(&id)?;
        Some(Member {
            view: self,
            id,
            claim,
            instance: Instance::of(&claim.template)?,
        })
    }

    /// Returns the claims of one database.
    pub fn members(&self, application: &str, database: &str) -> Vec<Member<'_>> {
        let members = self.claims.keys().filter_map(|id| self.member(*id));
        let own = members.filter(|member| member.claim.namespace == application);
        own.filter(|member| member.instance.database == database)
            .collect()
    }

    /// Returns whether another instance has the volume's data.
    pub fn is_replicated(&self, id: VolumeId) -> bool {
        let siblings = self.member(id).into_iter().flat_map(Member::siblings);
        siblings
            .into_iter()
            .any(|sibling| sibling.instance.is_initialized)
    }

    /// Returns how many homes could run an instance now.
    pub fn usable_homes(&self) -> usize {
        let nodes = self.cluster.nodes.iter();
        let usable = nodes.filter(|(_, node)| node.is_ready && !node.is_cordoned);
        usable
            .map(|(name, node)| node.zone.as_ref().unwrap_or(name))
            .collect::<BTreeSet<_>>()
            .len()
    }
}

impl<'a> Member<'a> {
    /// Returns `NAMESPACE/CLAIM`.
    pub fn name(self) -> String {
        format!("{}/{}", self.claim.namespace, self.claim.name)
    }

    /// Returns `NAMESPACE/CLUSTER`.
    pub fn database(self) -> String {
        format!("{}/{}", self.claim.namespace, self.instance.database)
    }

    fn entry(self) -> Option<&'a Entry> {
        self.view
            .records
            .get(&self.claim.namespace)?
            .volumes
            .get(&self.id)
    }

    /// Returns `None` if the claim is new, or has never been included in backups.
    pub fn assignment(self) -> Option<&'a Assignment> {
        Some(&self.entry()?.assignment)
    }

    /// Returns what the controller has observed about it.
    pub fn replication(self) -> Option<&'a Replication> {
        self.entry()?.replication.as_ref()
    }

    /// Returns whether its node responds, is Ready, and has the data.
    pub fn is_online(self, world: World) -> bool {
        let node = self
            .assignment()
            .map(|assignment| assignment.primary.as_str());
        let is_online = |node| world.peers.is_reachable(node) && world.view.is_ready(node);
        self.has_data(world) && node.or(self.node()).is_some_and(is_online)
    }

    /// Returns whether PostgreSQL accepts connections in it.
    pub fn has_ready_pod(self, workloads: &Workloads) -> bool {
        let mut pods = workloads.pods.iter();
        pods.any(|pod| pod.name == self.instance.name && pod.is_ready())
    }

    /// Returns the node that its volume is attached to.
    pub fn node(self) -> Option<&'a str> {
        self.view.attached_to(self.id)
    }

    /// Returns the claims of the database's other instances.
    pub fn siblings(self) -> Vec<Member<'a>> {
        let mut members = self
            .view
            .members(&self.claim.namespace, self.instance.database);
        members.retain(|other| other.instance.name != self.instance.name);
        members
    }

    /// Returns a claim of the primary instance, unless that is this one.
    pub fn upstream(self) -> Option<Member<'a>> {
        let mut siblings = self.siblings().into_iter();
        siblings.find(|other| other.instance.is_primary && !self.instance.is_primary)
    }

    /// Returns the nodes in other homes whose instances could take over.
    pub fn successors(self) -> BTreeSet<&'a str> {
        let siblings = self.siblings().into_iter();
        let nodes = siblings
            .filter(|other| other.instance.is_initialized && !other.is_stale_replica())
            .filter_map(Member::node);
        let is_apart = |node: &&str| {
            self.node()
                .is_none_or(|own| !self.view.is_same_home(own, node))
        };
        nodes.filter(is_apart).collect()
    }

    fn has_data(self, world: World) -> bool {
        let is_missing = self
            .assignment()
            .is_some_and(|assignment| world.peers.is_missing(assignment));
        self.instance.is_initialized && !is_missing && !self.is_retired()
    }

    /// The last poll of its node decides. Before the first one, the Ready condition does.
    pub(crate) fn is_alive(self, world: World) -> bool {
        let World { view, peers, .. } = world;
        let is_online =
            |node| peers.is_reachable(node) || (view.is_ready(node) && !peers.is_failing(node));
        self.has_data(world) && self.node().is_some_and(is_online)
    }

    /// A node that does not respond may still run its pods, as long as its Node is Ready.
    fn may_be_alive(self, world: World) -> bool {
        let is_online = |node| world.peers.is_reachable(node) || world.view.is_ready(node);
        self.has_data(world) && self.node().is_some_and(is_online)
    }

    /// Returns whether another instance has the data, or had it when its node was last online.
    /// One whose Node was deleted does not count.
    pub fn has_other_copy(self, world: World) -> bool {
        let exists = |node| self.view.cluster.nodes.contains_key(node);
        let mut siblings = self.siblings().into_iter();
        siblings.any(|sibling| sibling.has_data(world) && sibling.node().is_none_or(exists))
    }

    /// Checks that a failover may start this instance from its backup.
    pub fn check_failover(self, world: World) -> Result<(), Diagnostic> {
        if self.is_displaced() {
            return Ok(());
        }
        let database = self.database();
        let mut siblings = self.siblings().into_iter();
        let survivor =
            siblings.find(|other| other.may_be_alive(world) && !other.is_stale_replica());
        match (survivor, self.upstream()) {
            (Some(survivor), _) => Err(diagnostic!(
                E_VOLUME_REFUSED::instance_alive,
                database,
                instance = survivor.instance.name,
                namespace = self.claim.namespace
            )),
            (None, Some(primary)) => Err(diagnostic!(
                E_VOLUME_REFUSED::primary_instance_lost,
                database,
                volume = primary.name()
            )),
            (None, None) => Ok(()),
        }
    }

    /// Checks that the operator could copy this instance from the primary one.
    pub fn check_replacement(self, world: World) -> Result<(), Diagnostic> {
        self.check_no_stale_survivor(world)?;
        if self
            .upstream()
            .is_some_and(|primary| primary.is_alive(world))
        {
            return Ok(());
        }
        self.check_failover(world)?;
        Err(diagnostic!(E_VOLUME_FAILED::outdated))
    }

    /// Returns whether a home without an instance could run a replacement.
    pub fn has_free_home(self, World { view, peers, .. }: World) -> bool {
        let taken: Vec<_> = self
            .siblings()
            .into_iter()
            .filter_map(Member::node)
            .collect();
        view.cluster.nodes.iter().any(|(name, node)| {
            node.is_ready
                && !node.is_cordoned
                && peers.is_reachable(name)
                && taken.iter().all(|other| !view.is_same_home(name, other))
        })
    }
}

/// Returns whether a failover would start the volume from its backup.
pub fn may_fail_over(world: World, id: VolumeId) -> bool {
    let member = world.view.member(id);
    member.is_none_or(|member| member.check_failover(world).is_ok())
}

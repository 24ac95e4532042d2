//! What the steps do to the databases among an operation's volumes. See [`crate::core::replicas`].

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Workloads;

use super::Run;
use crate::cloudnative_pg::Instance;
use crate::cloudnative_pg::requests::{Change, Disposal};
use crate::core::controller::context::Effect;
use crate::core::replicas::Member;
use crate::model::{Branch, OperationKind};

/// Every change of a `Cluster` passes its operator's webhook, which may be restarting.
const FENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// By then, the operator has had time to start in another home.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

impl<'c> Run<'c, '_> {
    /// Returns the instances of the volumes, whose claims may have been deleted.
    fn instances(&self) -> Vec<Instance<'c>> {
        let entries = self.operation.volumes.iter();
        let entries = entries.filter_map(|id| self.context.old.volumes.get(id));
        let mut instances: Vec<_> = entries
            .filter_map(|entry| Instance::of(&entry.template))
            .collect();
        instances.sort_by_key(|instance| instance.name);
        instances.dedup_by_key(|instance| instance.name);
        instances
    }

    fn change(&mut self, instance: Instance, change: Change) {
        let name = instance.database.into();
        self.context
            .plan
            .effects
            .push(Effect::Database { name, change });
    }

    /// Deletes the claims. Returns false if the step must be repeated, because the record has to say
    /// first which directories are set aside: after the deletion, no leader would know.
    fn remove(&mut self, removals: &[(Member, Disposal)]) -> bool {
        let mut is_recorded = true;
        for &(member, data) in removals {
            if data == Disposal::SetAside && !member.is_retired() {
                self.retire(member);
                is_recorded = false;
            }
        }
        if !is_recorded {
            return false;
        }
        for &(member, data) in removals {
            let change = Change::Remove {
                instance: member.instance.name.into(),
                claim: member.claim.name.clone(),
                uid: member.claim.uid.clone(),
                data,
            };
            self.change(member.instance, change);
        }
        true
    }

    /// Gives the volume an origin that no node has. As after a failover, its node then sets the
    /// directory aside, and uploads it as diverged.
    fn retire(&mut self, member: Member) {
        let origin = Some(self.context.ids.next());
        let Some(entry) = self.context.record.volumes.get_mut(&member.id) else {
            return;
        };
        entry.replication.get_or_insert_default().retired_origin = origin;
        // The database continues, even if this was its primary instance.
        entry.is_superseded = true;
        let assignment = &mut entry.assignment;
        // This keeps the history from expiring before the node returns.
        if !self.peers.is_missing(assignment) {
            assignment.diverged.insert(Branch {
                node: assignment.primary.clone(),
                epoch: assignment.version.epoch,
            });
        }
        assignment.version.generation += 1;
        assignment.version.epoch += 1;
        assignment.origin = origin;
        assignment.may_adopt = false;
        assignment.handover = None;
        assignment.has_backup = false;
    }

    /// Keeps the operator from acting while the volumes are detached.
    pub(super) fn fence_databases(&mut self) -> Result<(), Diagnostic> {
        let change = match self.operation.kind {
            OperationKind::Restore { .. } => {
                self.group.check_no_replica().map(|()| Change::Fence)?
            }
            OperationKind::Move { .. } => Change::Pause,
            _ => return Ok(()),
        };
        for instance in self.instances() {
            if self.elapsed() > FENCE_TIMEOUT {
                return Err(diagnostic!(
                    E_VOLUME_FAILED::not_fenced,
                    database = instance.database
                ));
            }
            self.change(instance, change.clone());
        }
        Ok(())
    }

    /// Returns false if it gives up. Any operation does this, since a repair may be finishing a restore.
    pub(super) fn resume_databases(&mut self) -> bool {
        let timeout = if self.is_forced() {
            FENCE_TIMEOUT
        } else {
            RESUME_TIMEOUT
        };
        for instance in self.instances() {
            if self.elapsed() < timeout {
                self.change(instance, Change::Resume);
            } else if !self.is_failover() {
                let namespace = self.context.application;
                let error = diagnostic!(
                    E_VOLUME_FAILED::fenced,
                    database = instance.database,
                    namespace
                );
                self.context
                    .edit_operation(|operation| operation.error = Some(error));
                return false;
            }
        }
        true
    }

    /// Makes each restored instance the only one of its database. Call it before the instance starts,
    /// so that the operator cannot have added a replica yet. Returns false if the step must be repeated.
    ///
    /// An instance that has returned during a failover has newer data than the backup, unless it is
    /// stale. The restored one is then deleted instead of the others.
    pub(super) fn rebuild_databases(&mut self) -> bool {
        let world = self.group.world;
        let mut removals = Vec::new();
        let mut promoted = Vec::new();
        for instance in self.instances() {
            let members = world
                .view
                .members(self.context.application, instance.database);
            let (own, mut removed): (Vec<_>, Vec<_>) = members
                .into_iter()
                .partition(|member| member.instance.name == instance.name);
            removed.retain(|member| member.claim.has_operator);
            let safety = &self.operation.safety_points;
            let has_safety_backup = own.iter().all(|member| safety.contains_key(&member.id));
            let is_outdated =
                |member: &Member| member.is_retired() || member.check_failover(world).is_err();
            if self.is_failover() && own.iter().any(is_outdated) {
                removed = own;
            } else {
                promoted.push(instance);
            }
            for member in removed {
                let data = if self.is_failover() {
                    member.disposal_in_failover()
                } else {
                    member.disposal_in_restore(has_safety_backup)
                };
                removals.push((member, data));
            }
        }
        if !self.remove(&removals) {
            return false;
        }
        for instance in promoted {
            self.change(instance, Change::Promote(instance.name.into()));
        }
        for (id, entry) in &mut self.context.record.volumes {
            if self.operation.volumes.contains(id) {
                entry.replication = None;
            }
        }
        true
    }

    /// Deletes the operation's own instances, and ends it.
    pub(super) fn replace_instances(&mut self, workloads: &Workloads) {
        let world = self.group.world;
        let removals: Vec<_> = self
            .group
            .members()
            .map(|member| (member, member.disposal_in_replacement(world, workloads)))
            .collect();
        if self.remove(&removals) {
            self.context.finish(None);
        }
    }

    /// Fails if the operator has created a database again, whose claims are being restored.
    pub(super) fn check_databases_absent(&self, namespace: &str) -> Result<(), Diagnostic> {
        for instance in self.instances() {
            let members = self.group.world.view.members(namespace, instance.database);
            if let Some(other) = members
                .iter()
                .find(|member| member.instance.name != instance.name)
            {
                return Err(diagnostic!(
                    E_VOLUME_RECREATED::meanwhile,
                    volume = other.name()
                ));
            }
        }
        Ok(())
    }
}

//! What the steps do to the databases among an operation's volumes. See [`crate::core::replicas`].

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Run;
use crate::cloudnative_pg::Instance;
use crate::cloudnative_pg::requests::Change;
use crate::core::controller::context::Effect;
use crate::core::replicas::Member;
use crate::model::OperationKind;

/// Every change of a `Cluster` passes its operator's webhook, which may be restarting.
const FENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// By then, the operator has had time to start in another home.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

impl<'c> Run<'c, '_> {
    /// Returns the instances of the volumes, whose claims may have been deleted.
    fn instances(&self) -> Vec<Instance<'c>> {
        let entries = self.operation.volumes.iter();
        let entries = entries.filter_map(|id| self.context.old.volumes.get(id));
        let mut instances = Vec::from_iter(entries.filter_map(|it| Instance::of(&it.template)));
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

    fn remove(
        &mut self,
        Member {
            claim, instance, ..
        }: Member,
    ) {
        let change = Change::Remove {
            instance: instance.name.into(),
            claim: claim.name.clone(),
            uid: claim.uid.clone(),
        };
        self.change(instance, change);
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
                self.context.edit_operation(|it| it.error = Some(error));
                return false;
            }
        }
        true
    }

    /// Ends a failover's switch. An instance that has returned meanwhile has newer data than the
    /// backup, so the restored one is deleted instead of the others.
    pub(super) fn rebuild_or_discard_databases(&mut self) {
        let world = self.group.world;
        let members = self.group.members();
        let outdated = Vec::from_iter(members.filter(|it| it.check_failover(world).is_err()));
        for instance in self.instances() {
            if outdated.iter().all(|it| it.instance.name != instance.name) {
                self.rebuild_database(instance);
            }
        }
        outdated.into_iter().for_each(|member| self.remove(member));
    }

    /// Makes each restored instance the only one of its database. Call it before the instance starts,
    /// so that the operator cannot have added a replica yet.
    pub(super) fn rebuild_databases(&mut self) {
        for instance in self.instances() {
            self.rebuild_database(instance);
        }
    }

    fn rebuild_database(&mut self, instance: Instance) {
        let view = self.group.world.view;
        for member in view.members(self.context.application, instance.database) {
            if member.instance.name != instance.name && member.claim.has_operator {
                self.remove(member);
            }
        }
        self.change(instance, Change::Promote(instance.name.into()));
    }

    /// Deletes the operation's own instances.
    pub(super) fn remove_instances(&mut self) {
        self.group.members().for_each(|member| self.remove(member));
    }

    /// Fails if the operator has created a database again, whose claims are being restored.
    pub(super) fn check_databases_absent(&self, namespace: &str) -> Result<(), Diagnostic> {
        for instance in self.instances() {
            let members = self.group.world.view.members(namespace, instance.database);
            if let Some(other) = members.iter().find(|it| it.instance.name != instance.name) {
                return Err(diagnostic!(
                    E_VOLUME_RECREATED::meanwhile,
                    volume = other.name()
                ));
            }
        }
        Ok(())
    }
}

//! The steps of a restore that create claims.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{NewClaim, retained_volume};

use super::Run;
use crate::cloudnative_pg::{Instance, mark_as_primary};
use crate::core::controller::context::Effect;
use crate::core::controller::transitions::Outcome;
use crate::core::generations::RESTORED_PREFIX;
use crate::model::{Assignment, Operation, OperationKind, Source, Step};

/// Leaves room in a file name for the suffixes of fenced and former directories.
const MAX_DIRECTORY_NAME: usize = 224;

impl Run<'_, '_> {
    /// Returns the claim that the operation makes of a volume, if any.
    pub(super) fn new_claim(&self, assignment: &Assignment) -> Option<NewClaim> {
        let id = assignment.id();
        let volume = &assignment.volume;
        let Source::Claim {
            namespace: original,
            name,
            capacity,
            class,
        } = &volume.source
        else {
            return None;
        };
        let (namespace, name, node, volume_name) = match &self.operation.kind {
            OperationKind::RestoreInto { claim, node, .. } => {
                (original, claim, node, self.new_volume_name())
            }
            OperationKind::RestoreClaims {
                namespace, nodes, ..
            } => {
                let volume_name = format!("{}-{:.8}", self.new_volume_name(), id.to_string());
                (namespace, name, nodes.get(&id)?, volume_name)
            }
            _ => return None,
        };
        let entry = &self.context.old.volumes[&id];
        let was_retained = entry
            .manifest
            .as_deref()
            .and_then(retained_volume)
            .is_some();
        let mut template = entry.template.clone();
        if namespace != original {
            template.labels.clear();
            template.annotations = [("hepto-node/backup".into(), "false".into())].into();
        } else if self.group.world.view.exists(id)
            || (!self.is_restoring_claims() && Instance::of(&template).is_some())
        {
            template = template.for_copy();
        }
        mark_as_primary(&mut template);
        // The provisioner's naming, from which `drain` and `uninstall` derive the claim.
        let directory = format!("{volume_name}_{namespace}_{name}");
        let directory = directory.get(..MAX_DIRECTORY_NAME).unwrap_or(&directory);
        Some(NewClaim {
            namespace: namespace.clone(),
            name: name.clone(),
            node: node.clone(),
            path: volume.path.with_file_name(directory),
            capacity: capacity.clone(),
            class: class.clone(),
            is_retained: was_retained && namespace == original,
            volume_name,
            template,
        })
    }

    fn new_claims(&self) -> Vec<NewClaim> {
        self.group
            .volumes
            .iter()
            .filter_map(|volume| self.new_claim(volume))
            .collect()
    }

    pub(super) fn new_volume_name(&self) -> String {
        format!("{RESTORED_PREFIX}{}", self.operation.id)
    }

    /// Fails if the namespace of the new claims is gone, and the operation cannot create it.
    pub(super) fn check_namespace(&self) -> Result<(), Diagnostic> {
        let namespaces = &self.group.world.view.cluster.namespaces;
        let will_exist =
            self.operation.objects.is_some() && self.operation.step != Step::CreateClaim;
        match self.new_claims().first() {
            Some(NewClaim { namespace, .. })
                if !will_exist && !namespaces.contains_key(namespace) =>
            {
                Err(diagnostic!(E_VOLUME_REFUSED::no_namespace, namespace))
            }
            _ => Ok(()),
        }
    }

    /// Fails a copy whose original may need an automatic failover, which would have to wait for it.
    pub(super) fn yield_to_failover(&self) -> Result<(), Diagnostic> {
        if !self.is_restoring_claims() {
            return Ok(());
        }
        let now = self.group.world.now.boot;
        for volume in self.group.volumes {
            let node = &volume.primary;
            if volume
                .lease()
                .is_some_and(|lease| self.peers.downtime(node, now) >= lease / 2)
            {
                let step = self.operation.step.describe();
                return Err(diagnostic!(E_VOLUME_FAILED::unreachable, node, step));
            }
        }
        Ok(())
    }

    pub(super) fn create_claims(&mut self) -> Result<(), Diagnostic> {
        if let Some(error) = &self.operation.error {
            return Err(error.clone());
        }
        if self.restore_tasks().len() != self.group.volumes.len() {
            return Err(diagnostic!(E_VOLUME_FAILED::outdated));
        }
        let is_undelete = matches!(&self.operation.kind, OperationKind::RestoreClaims { namespace, .. }
            if namespace == self.context.application);
        if is_undelete {
            self.check_databases_absent(self.context.application)?;
        }
        for new in self.new_claims() {
            let mut claims = self.group.world.view.claims.values();
            match claims.find(|claim| claim.namespace == new.namespace && claim.name == new.name) {
                Some(found) if found.volume_name.as_ref() == Some(&new.volume_name) => {}
                Some(_) => return Err(self.group.name_taken(&new.namespace, &new.name)),
                None => self.context.plan.effects.push(Effect::CreateClaim(new)),
            }
        }
        // A pod that waits for a new claim must not start with newer data in its other volumes.
        let mut parent = Box::new(self.operation.clone());
        if let OperationKind::RestoreClaims { in_place, .. } = &mut parent.kind
            && let Some(kind) = OperationKind::restore(in_place.clone(), None, false)
        {
            let volumes = std::mem::take(in_place).into_keys().collect();
            self.context.plan.effects.clear();
            self.context.record.operation = Some(Operation {
                parent: Some(parent),
                ..Operation::new(self.operation.id, kind, volumes)
            });
            return Ok(());
        }
        if !self.context.plan.effects.is_empty() {
            return self.check_namespace();
        }
        self.context
            .edit_volumes(|assignment| assignment.restore = None);
        if is_undelete {
            self.rebuild_databases();
            self.context.advance(Outcome::Done);
        } else {
            self.context.finish(None);
        }
        Ok(())
    }

    /// Deletes the restored directories that a failed operation leaves without a claim.
    pub(super) fn release_directories(&mut self) {
        if self.is_restoring_claims() && !self.restore_tasks().is_empty() {
            self.context.plan.released = self.new_claims();
        }
    }

    pub(super) fn is_restoring_claims(&self) -> bool {
        matches!(self.operation.kind, OperationKind::RestoreClaims { .. })
    }
}

//! The steps that detach and attach PersistentVolumes, and stop their pods.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Pod;

use super::Run;
use crate::core::controller::context::Effect;
use crate::core::controller::transitions::Outcome;
use crate::model::{Assignment, Cancel, LocalState, OperationKind, Phase};

impl Run<'_, '_> {
    /// Returns the effects that attach or detach the PersistentVolumes of existing claims.
    fn placements(&self, is_attached: bool) -> Vec<Effect> {
        let view = self.group.world.view;
        let place = |assignment: &&Assignment| {
            let found = view
                .found
                .get(&assignment.id())
                .and_then(|found| found.manifest.clone());
            let manifest = self.context.old.volumes[&assignment.id()]
                .manifest
                .clone()
                .or(found)?;
            let node = is_attached.then(|| assignment.primary.clone());
            let effect = Effect::Place { manifest, node };
            view.exists(assignment.id()).then_some(effect)
        };
        self.group.volumes.iter().filter_map(place).collect()
    }

    pub(super) fn delete_pods<'p>(&mut self, pods: impl Iterator<Item = &'p Pod>, force: bool) {
        let pods = pods.filter(|pod| force || !pod.is_terminating).cloned();
        let effects = pods.map(|pod| Effect::DeletePod { pod, force });
        self.context.plan.effects.extend(effects);
    }

    pub(super) fn detach(&mut self) -> Result<(), Diagnostic> {
        self.fence_databases()?;
        let placements = self.placements(false);
        self.context.plan.effects.extend(placements);
        // Kubernetes reports "Data on the volume is lost!" for each of these claims.
        let note = "the PersistentVolume is recreated to stop the pods; \
            ClaimLost warnings are expected, and no data is deleted";
        for assignment in self.group.volumes {
            self.context
                .publish(assignment.id(), false, "VolumeDetached", note);
        }
        self.context.advance(Outcome::Done);
        Ok(())
    }

    pub(super) fn stop_pods(&mut self) -> Result<(), Diagnostic> {
        let Some(pods) = self.context.pods() else {
            return Ok(());
        };
        // A kubelet that has restarted retries the mount of the detached volume forever, and never
        // removes the pod. A StatefulSet would then create no replacement.
        let group = self.group;
        let finished = pods.workloads.awaiting_removal.iter();
        self.delete_pods(finished.filter(|pod| group.is_used_by(pod)), true);
        let mut running = self.group.users(pods);
        running.retain(|pod| pod.node.is_some());
        if self.is_failover() {
            if !self.rebuild_databases() {
                return Ok(());
            }
            self.context.require_current_pods();
            self.delete_pods(running.into_iter(), true);
            self.context.advance(Outcome::Done);
            return Ok(());
        }
        // A pod that bypasses the scheduler is replaced at once, but cannot mount a detached volume.
        running.retain(|pod| pod.has_started || pod.pinned_to.is_none());
        if let Some(Pod {
            name,
            node: Some(node),
            ..
        }) = running.first()
        {
            for primary in self.primaries() {
                self.wait_for(primary)?;
            }
            self.check_stop_timeout(node, &format!("the pod {name}"))?;
            self.delete_pods(running.into_iter(), false);
            return Ok(());
        }
        self.context.require_current_pods();
        match (&self.operation.kind, &self.group.volumes[0].restore) {
            (OperationKind::Restore { points, .. }, _) => {
                // A promotion may have been in progress when the database was fenced.
                self.group.check_no_replica()?;
                self.request_safety_backup(points, Outcome::Done)?
            }
            (_, Some(task)) => self.request_backup_near(&task.from, Outcome::Done)?,
            (_, None) => return Err(diagnostic!(E_VOLUME_FAILED::outdated)),
        }
        self.context
            .edit_volumes(|assignment| assignment.version.phase = Phase::Stopped);
        Ok(())
    }

    /// Returns whether the PersistentVolumes are attached. Otherwise it requests that.
    pub(super) fn ensure_attached(&mut self) -> bool {
        let view = self.group.world.view;
        let placements = self.placements(true);
        let is_placed = |volume: &&Assignment| {
            !view.exists(volume.id()) || view.attached_to(volume.id()) == Some(&volume.primary)
        };
        if placements.is_empty() || self.group.volumes.iter().all(is_placed) {
            return true;
        }
        self.context.plan.effects = placements;
        false
    }

    pub(super) fn attach(&mut self) {
        // A pod that finds its directory hidden starts only after the kubelet's backoff.
        let is_ready = self.are_all(|state| state != LocalState::Changing);
        let is_waiting = self.operation.cancel == Cancel::No && self.elapsed().as_secs() < 15;
        let is_online = !self.peers.is_failing(self.group.primary());
        if (!is_ready && is_waiting && is_online) || !self.ensure_attached() {
            return;
        }
        self.context.require_current_pods();
        let Some(pods) = self.context.pods() else {
            return;
        };
        // The cache may be stale, and a scheduler with a stale cache may have bound a pod elsewhere.
        self.context.plan.effects = self.placements(true);
        for part in self.group.parts() {
            let bound = part
                .users(pods)
                .into_iter()
                .filter(|pod| pod.node.is_some());
            let is_stray = |pod: &&Pod| pod.node.as_deref() != Some(part.primary());
            self.delete_pods(bound.clone().filter(is_stray), true);
            // These have been failing to mount, and would wait out that backoff too.
            self.delete_pods(
                bound.filter(|pod| pod.pinned_to.is_some() && !pod.has_started),
                false,
            );
        }
        if self.resume_databases() {
            self.start_waiting_for_pods();
        } else {
            self.context.finish(None);
        }
    }
}

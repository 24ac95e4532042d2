//! The steps of a failover before the switch.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Run;
use crate::core::checks;
use crate::core::controller::automatic_failover::is_too_old;
use crate::core::controller::transitions::Outcome;
use crate::model::{
    LastFailover, OperationKind, RestorePoint, RestorePoints, Snapshot, fence_time,
};

impl<'a> Run<'_, 'a> {
    /// Returns the target, whether the failover is forced, and whether it is automatic.
    fn options(&self) -> (Option<&'a str>, bool, bool) {
        match &self.operation.kind {
            OperationKind::Failover {
                to,
                force,
                is_automatic,
            } => (to.as_deref(), *force, *is_automatic),
            _ => (None, false, false),
        }
    }

    /// Returns whether the old primary can no longer write, as far as this failover requires it.
    ///
    /// # Errors
    /// Fails if the primary has returned, since nothing has to be lost then.
    fn is_fenced(&mut self) -> Result<bool, Diagnostic> {
        let (_, force, is_automatic) = self.options();
        let group = self.group;
        let peers = self.peers;
        let node = self.group.primary();
        if !force && peers.is_reachable(node) && group.is_primary_healthy() {
            return Err(diagnostic!(E_VOLUME_FAILED::primary_returned, node));
        }
        group.check_no_instance_alive()?;
        if is_automatic && peers.is_refusing(node) {
            self.note_if_failing(node);
            return Ok(false);
        }
        let is_revoked_on = |run: &Self, node: &str| {
            let mut volumes = run.group.volumes.iter();
            volumes.all(|volume| {
                let version = peers
                    .volume(node, volume.id())
                    .map(|report| report.assignment.version);
                let is_involved = volume.primary == node || volume.is_backup_node(node);
                !is_involved || version.is_some_and(|known| known.is_same_phase(volume.version))
            })
        };
        // A primary that has lost only a directory fences itself before it responds.
        let mut is_revoked = peers.is_failing(node) || is_revoked_on(self, node);
        // So does one that cannot store its state. Its pods may still be writing to another disk.
        if !force && let Some(report) = peers.unstored(node) {
            is_revoked = group.volumes.iter().all(|volume| {
                let known = report.volumes.get(&volume.id());
                known.is_some_and(|known| known.assignment.version.is_same_phase(volume.version))
            });
        }
        for node in group.remote_backup_nodes() {
            let is_skipped = force && peers.is_failing(node);
            if !is_revoked_on(self, node) && !is_skipped {
                self.note_if_failing(node);
                is_revoked = false;
            }
        }
        if !is_revoked || !is_automatic {
            return Ok(is_revoked);
        }
        // No grant can follow now, neither from a backup node nor from a master.
        let id = self.operation.id;
        let now = group.world.now.boot;
        let timer = &mut self.context.timers.revoked;
        timer.take_if(|(operation, _)| *operation != id);
        let since = timer.get_or_insert((id, now)).1;
        let lease = group
            .volumes
            .iter()
            .filter_map(|volume| volume.lease())
            .max();
        Ok(now >= since + fence_time(lease.unwrap_or_default()))
    }

    pub(super) fn fence(&mut self) -> Result<(), Diagnostic> {
        if self.is_fenced()? {
            self.select_backup(Outcome::Done)?;
        }
        Ok(())
    }

    /// Selects the target and the snapshots. The backup nodes accept no newer ones by now.
    fn select_backup(&mut self, outcome: Outcome) -> Result<(), Diagnostic> {
        let (to, force, is_automatic) = self.options();
        let Some(pods) = self.context.pods_with_scheduler() else {
            return Ok(());
        };
        let (node, points) = match self.group.failover_plan(to, force, pods) {
            Ok(plan) if !is_too_old(&plan.1, self.operation.oldest_backup) => plan,
            Err(error) if !is_automatic => return Err(error),
            // Giving up would leave the application offline until a person acts.
            _ => {
                self.note_if_failing(self.group.primary());
                return Ok(());
            }
        };
        self.request_staging(node, &restore_points(points), outcome);
        Ok(())
    }

    /// Requests the fallback capture on `target`. Returns false if there is none, or if that is
    /// the one that has failed.
    fn fall_back(&mut self, target: &str) -> bool {
        let (_, force, _) = self.options();
        let points = self.group.fallback_capture(Some(target), force);
        let points = points.filter(|points| !is_too_old(points, self.operation.oldest_backup));
        let Some(points) = points.map(restore_points) else {
            return false;
        };
        let is_current = self.group.volumes.iter().all(|volume| {
            let task = volume.restore.as_ref();
            let current = task.map(|task| RestorePoint::new(&task.from, &task.snapshot));
            current.as_ref() == points.get(&volume.id())
        });
        if is_current {
            return false;
        }
        for (id, RestorePoint { node, snapshot, .. }) in &points {
            let note = format!("the restore keeps failing; trying backup {snapshot} on {node}");
            self.context.publish(*id, true, "FailoverFallback", &note);
        }
        self.request_staging(target, &points, Outcome::MustRepeat);
        true
    }

    /// If the primary is a master without its directories, another machine may have been that
    /// master until now, or may still be. Call it just before the switch.
    pub(super) fn start_lineages(&mut self) {
        let node = self
            .group
            .world
            .view
            .cluster
            .nodes
            .get(self.group.primary());
        let is_master = node.is_some_and(|node| node.is_master);
        let is_takeover =
            self.is_failover() && is_master && self.peers.is_reachable(self.group.primary());
        if !is_takeover {
            return;
        }
        for volume in self.group.volumes {
            if let Some(task) = &volume.restore
                && let Some(source) = self.peers.volume(&task.from, volume.id())
                && let Some(entry) = self.context.record.volumes.get_mut(&volume.id())
                && !self.peers.has_directory(volume)
            {
                let restored = source
                    .newest()
                    .iter()
                    .find(|snapshot| snapshot.id == task.snapshot);
                entry.fork = restored.map(Snapshot::age_key);
                entry.assignment.version.start_lineage(task.id);
            }
        }
    }

    /// Nobody watches an automatic failover, and a manual one may use another backup than planned.
    fn record_loss(&mut self, to: &str) {
        let times = self.group.volumes.iter().filter_map(|volume| {
            let task = volume.restore.as_ref()?;
            let mut snapshots = self.peers.volume(&task.from, volume.id())?.newest().iter();
            let restored = snapshots.find(|snapshot| snapshot.id == task.snapshot);
            restored.map(Snapshot::data_time)
        });
        let data_time = times.min().or(self.operation.oldest_backup);
        self.context.record.last_failover = data_time.map(|data_time| LastFailover {
            from: self.group.primary().into(),
            to: to.into(),
            time: self.group.world.now.wall,
            data_time,
        });
    }

    pub(super) fn restore_for_failover(&mut self) -> Result<(), Diagnostic> {
        // A new leader waits again, because its record may be from an old snapshot.
        let is_fenced = self.is_fenced()?;
        let tasks = self.restore_tasks();
        if self.is_restored() {
            if is_fenced && let Some(task) = tasks.first() {
                self.record_loss(&task.node);
                self.switch(&task.node);
            }
            return Ok(());
        }
        let (_, _, is_automatic) = self.options();
        for task in tasks {
            let reachable = self.wait_for(&task.node).and(self.wait_for(&task.from));
            let reachable = reachable.and(self.group.check_disks(&task.node));
            // Another capture is no remedy for an outage.
            let is_online = reachable.is_ok()
                && !self.peers.is_failing(&task.node)
                && !self.peers.is_failing(&task.from);
            if is_online && self.wait_for_job(&task.node).is_err() && self.fall_back(&task.node) {
                return Ok(());
            }
            if !is_automatic {
                reachable.and(self.wait_for_job(&task.node))?;
            } else if reachable.is_err() {
                return self.select_backup(Outcome::MustRepeat);
            } else if self.wait_for_job(&task.node).is_err() {
                // The node keeps retrying, and `status` names it.
                let node = task.node;
                self.context
                    .edit_operation(|operation| operation.waiting_for.extend([node]));
            }
        }
        Ok(())
    }
}

fn restore_points(points: checks::Points) -> RestorePoints {
    let points = points.into_iter();
    points
        .map(|(id, (node, snapshot))| (id, RestorePoint::new(node, &snapshot.id)))
        .collect()
}

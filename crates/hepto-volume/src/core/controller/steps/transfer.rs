//! The steps in which nodes back up, restore and install data.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Run;
use crate::core::controller::transitions::Outcome;
use crate::core::exclusions;
use crate::core::images;
use crate::core::labels;
use crate::core::placement::World;
use crate::model::{
    Assignment, BackupTask, Cancel, Destination, LocalState, OperationKind, Phase, RestorePoint,
    RestorePoints, RestoreTask, SnapshotKind,
};

/// After a longer `Backup` or `Prefetch`, a move repeats both. Otherwise the application would be
/// down while everything that it wrote in that time is copied.
const MAX_PRE_COPY_STEP: Duration = Duration::from_secs(30);
/// An application may write faster than its changes are copied.
const MAX_REPETITIONS: u8 = 3;
/// How long a complete backup waits for the backup nodes to confirm its label.
const LABEL_TIMEOUT: Duration = Duration::from_secs(30);

impl Run<'_, '_> {
    /// Requests a backup of each volume to its `nodes`, if it has any.
    pub(super) fn request_backup(
        &mut self,
        kind: SnapshotKind,
        outcome: Outcome,
        nodes: impl Fn(&Assignment) -> Vec<String>,
    ) {
        let id = self.context.ids.next();
        self.context.edit_volumes(|assignment| {
            let nodes = nodes(assignment);
            assignment.backup = Some(BackupTask { id, nodes, kind });
        });
        self.context.advance(outcome);
    }

    /// Requests a move's backup, to the backup node that suits `node` best.
    pub(super) fn request_backup_near(
        &mut self,
        node: &str,
        outcome: Outcome,
    ) -> Result<(), Diagnostic> {
        let source = self.group.source(node)?;
        self.request_backup(SnapshotKind::Regular, outcome, |_| vec![source.into()]);
        Ok(())
    }

    /// Requests restores into the staging directories on `node`.
    pub(super) fn request_staging(&mut self, node: &str, points: &RestorePoints, outcome: Outcome) {
        let id = self.context.ids.next();
        self.context.edit_volumes(|assignment| {
            assignment.restore = points.get(&assignment.id()).map(|point| RestoreTask {
                id,
                node: node.into(),
                from: point.node.clone(),
                snapshot: point.snapshot.clone(),
                source: None,
                path: None,
                destination: Destination::Staging,
            });
        });
        self.context.advance(outcome);
    }

    /// Returns the snapshots once the requested backup is complete.
    fn await_backup(&mut self) -> Result<Option<RestorePoints>, Diagnostic> {
        let mut points = RestorePoints::new();
        let mut is_complete = true;
        for assignment in self.group.volumes {
            let node = &assignment.primary;
            let report = self.peers.confirmed(node, assignment);
            let state = assignment
                .backup
                .as_ref()
                .and_then(|task| report?.task(task.id));
            let snapshots = state
                .filter(|state| state.is_done)
                .map(|state| &state.snapshots);
            if let Some((node, snapshot)) = snapshots.and_then(|all| all.first_key_value()) {
                points.insert(assignment.id(), RestorePoint::new(node, snapshot));
                continue;
            }
            let is_missing = report.is_some() && self.peers.is_missing(assignment);
            let volume = assignment.volume.name();
            let task = assignment
                .backup
                .as_ref()
                .filter(|task| !task.nodes.is_empty());
            match (task, is_missing) {
                (None, true) => continue,
                // A restore must not overwrite it without a safety backup.
                (None, false) if report.is_some() => {
                    return Err(diagnostic!(
                        E_VOLUME_FAILED::directory_returned,
                        volume,
                        node
                    ));
                }
                (Some(_), true) => {
                    return Err(self.peers.missing_directory_error(assignment));
                }
                (_, false) => self.wait_for_job(node)?,
            }
            is_complete = false;
        }
        Ok(is_complete.then_some(points))
    }

    /// Returns whether the requested restores are complete, and their sources know the assignment.
    /// A restored master learns from a source where the volume may have gone.
    pub(super) fn is_restored(&self) -> bool {
        self.group.volumes.iter().all(|assignment| {
            assignment.restore.as_ref().is_none_or(|task| {
                let report = self.peers.confirmed(&task.node, assignment);
                report.is_some_and(|report| report.task(task.id).is_some())
                    && self.peers.confirmed(&task.from, assignment).is_some()
            })
        })
    }

    pub(super) fn restore_tasks(&self) -> Vec<RestoreTask> {
        let tasks = self
            .group
            .volumes
            .iter()
            .map(|volume| volume.restore.clone());
        tasks.flatten().collect()
    }

    fn await_restore(&mut self) -> Result<bool, Diagnostic> {
        if self.is_restored() {
            return Ok(true);
        }
        for task in self.restore_tasks() {
            self.wait_for_job(&task.node)?;
            self.wait_for(&task.from)?;
        }
        Ok(false)
    }

    /// Returns whether a requested backup may end. Only a name is worth a failure.
    fn await_labels(&mut self) -> Result<bool, Diagnostic> {
        let Some((node, _)) = labels::pending(self.peers, self.context.old).pop() else {
            return Ok(true);
        };
        let now = self.context.world.now.boot;
        let id = self.operation.id;
        let timer = &mut self.context.timers.backed_up;
        timer.take_if(|(operation, _)| *operation != id);
        let is_overdue = now >= timer.get_or_insert((id, now)).1 + LABEL_TIMEOUT;
        match &self.operation.backup_name {
            Some(name) if is_overdue => Err(diagnostic!(E_BACKUP_NAME::not_stored, node, name)),
            _ => Ok(is_overdue),
        }
    }

    pub(super) fn backup(&mut self) -> Result<(), Diagnostic> {
        match (self.await_backup()?, &self.operation.kind) {
            (None, _) => {}
            (Some(points), OperationKind::Move { to }) => {
                let is_slow = self.elapsed() > MAX_PRE_COPY_STEP;
                self.context
                    .edit_operation(|operation| operation.is_backup_slow = is_slow);
                self.request_staging(to, &points, Outcome::Done);
            }
            (Some(_), kind @ OperationKind::Restore { .. }) => {
                if let Some(pods) = self.context.pods_with_scheduler() {
                    self.group.check(kind, pods)?;
                    self.record_expected_pods(pods);
                    self.context.advance(Outcome::Done);
                }
            }
            (Some(_), _) => {
                if !self.await_labels()? {
                    return Ok(());
                }
                let clear = |assignment: &mut Assignment| {
                    assignment.backup = None;
                    assignment.may_adopt = false;
                };
                self.context.edit_volumes(clear);
                self.context.finish(None);
            }
        }
        Ok(())
    }

    pub(super) fn prefetch(&mut self) -> Result<(), Diagnostic> {
        // The copy may have taken hours, and the next step stops the application.
        let world = self.group.world;
        let application = self.context.application;
        let is_preparing = |node| images::is_preparing(world, application, node);
        if self.await_restore()?
            && !self.operation.kind.nodes().into_iter().any(is_preparing)
            && let Some(pods) = self.context.pods_with_scheduler()
        {
            let OperationKind::Move { to } = &self.operation.kind else {
                return Ok(());
            };
            self.group.check_reachable(self.group.primary())?;
            self.group.check_destination(to, pods, false)?;
            // A target that is no backup node has not reported on these volumes before.
            exclusions::check_release(world, to, self.group.volumes)?;
            self.record_expected_pods(pods);
            let is_slow = self.operation.is_backup_slow || self.elapsed() > MAX_PRE_COPY_STEP;
            match &self.group.volumes[0].restore {
                Some(task) if is_slow && self.operation.repetitions < MAX_REPETITIONS => {
                    self.request_backup_near(&task.from, Outcome::MustRepeat)?;
                    self.context
                        .edit_operation(|operation| operation.repetitions += 1);
                }
                _ => self.context.advance(Outcome::Done),
            }
        }
        Ok(())
    }

    pub(super) fn final_backup(&mut self) -> Result<(), Diagnostic> {
        let Some(points) = self.await_backup()? else {
            let is_stopping = self.group.volumes[0].version.phase == Phase::Stopped;
            let is_open =
                !self.are_all(|state| matches!(state, LocalState::Closed | LocalState::Missing));
            if is_stopping && is_open && self.peers.is_reachable(self.group.primary()) {
                self.check_stop_timeout(&self.primaries().join(", "), "a process")?;
            }
            return Ok(());
        };
        if let OperationKind::Move { to } = &self.operation.kind {
            self.request_staging(to, &points, Outcome::Done);
        } else {
            self.context.edit_operation(|operation| {
                operation.safety = points.values().next().cloned();
                operation.safety_points = points;
            });
            self.request_named_restore(&self.operation.kind, Outcome::Done);
        }
        Ok(())
    }

    pub(super) fn restore(&mut self) -> Result<(), Diagnostic> {
        self.check_namespace()?;
        self.yield_to_failover()?;
        let is_restored = if self.is_rollback() {
            self.await_rollback()?
        } else {
            self.await_restore()?
        };
        if !is_restored {
            return Ok(());
        }
        // After a rollback, the replicas match the primary instance again.
        if matches!(self.operation.kind, OperationKind::Restore { .. })
            && !self.is_rollback()
            && !self.rebuild_databases()
        {
            return Ok(());
        }
        let primary = self.group.primary();
        match &self.operation.kind {
            // With a record from an old snapshot, the primary may have been reopened since.
            OperationKind::Move { to } => match self.peers.report(primary) {
                Some(_) => self.switch(to),
                None => self.wait_for(primary)?,
            },
            OperationKind::RestoreClaims { .. } if self.operation.objects.is_some() => {
                self.context.advance(Outcome::HasObjects)
            }
            OperationKind::RestoreInto { .. } | OperationKind::RestoreClaims { .. } => {
                self.context.advance(Outcome::Done)
            }
            _ if self.operation.objects.is_some() => self.context.advance(Outcome::HasObjects),
            _ => self.restart(),
        }
        Ok(())
    }

    /// Makes `to` the primary of the volumes that it has restored. Only another move undoes it.
    pub(super) fn switch(&mut self, to: &str) {
        let group = self.group;
        let primary = self.group.primary();
        let nodes = group.world.backup_nodes(to, group.volumes);
        let allows_lease = World::allows_lease(to, &nodes);
        self.start_lineages();
        self.context.edit_volumes(|assignment| {
            assignment.version.epoch += 1;
            assignment.version.phase = Phase::Active;
            assignment.is_lease_confirmed = false;
            // A forced failover leaves a volume without a backup on the old primary.
            let Some(task) = assignment.restore.take() else {
                return;
            };
            assignment.version.generation += 1;
            assignment.primary = to.into();
            assignment.origin = Some(task.id);
            assignment.may_adopt = false;
            assignment.handover = assignment.backup.take().map(|task| task.id);
            assignment.has_backup = false;
            assignment.is_replicated = false;
            if !allows_lease {
                assignment.failover_delay = None;
            }
            assignment.backup_nodes.clone_from(&nodes);
        });
        let moved = group
            .volumes
            .iter()
            .filter(|volume| volume.restore.is_some());
        let moved = moved.map(|assignment| assignment.id()).collect();
        self.context.edit_operation(|operation| {
            operation.volumes = moved;
            operation.moved_from = Some(primary.into());
        });
        let note = format!("the primary changes from {primary} to {to}");
        for assignment in group
            .volumes
            .iter()
            .filter(|volume| volume.restore.is_some())
        {
            self.context
                .publish(assignment.id(), false, "PrimaryChanged", &note);
        }
        self.context.advance(Outcome::Done);
    }

    pub(super) fn install(&mut self) -> Result<(), Diagnostic> {
        let primary = self.group.primary();
        if self.operation.cancel != Cancel::No
            || self.are_all(|state| state != LocalState::Changing)
        {
            // After an error, `abort` continues with the same step.
            self.group.check_intact()?;
            self.context.advance(Outcome::Done);
            return Ok(());
        }
        self.wait_for_job(primary)
    }
}

//! What must hold during a run, and after it.

mod last_copy;
mod predictions;
mod protection;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_diagnostic::Code;

use self::predictions::Prediction;
use super::api::{CLAIMS, NAMESPACE, volume_ids};
use super::data::{DIRECTORIES, Data};
use super::{NAMES, SECOND, World, file_number, index};
use crate::command::Command;
use crate::model::{
    Cancel, Destination, OperationKind, Record, SnapshotKind, Step, TaskId, VolumeId,
};
use crate::status::Protection;

/// What has truly happened.
#[derive(Default)]
pub struct Ledger {
    volumes: BTreeMap<VolumeId, History>,
    /// The time and the machine of the last write.
    pub last_write: (Duration, usize),
    /// A person has overridden a check, or has confirmed something that was not true.
    pub is_forced: bool,
    /// A person has vouched for something of which a restored datastore would know nothing.
    pub relies_on_datastore: bool,
    pub was_restored: bool,
    /// Those that a master has published.
    pub rewind_ids: BTreeSet<crate::model::TaskId>,
    /// The machine that a person has declared to be off, while that failover runs.
    pub declared_off: Option<usize>,
    was_partial_restore_reported: bool,
    /// When a person last discarded a volume's data on a node.
    discards: BTreeMap<(VolumeId, String), Duration>,
    lost_directories: u32,
    /// The operations that must succeed.
    pub predictions: Vec<(TaskId, Prediction)>,
    /// Which operations have reached which steps, and how they have ended.
    pub coverage: BTreeSet<String>,
}

#[derive(Default)]
struct History {
    /// The writes that must still exist somewhere.
    writes: BTreeSet<u64>,
    /// The highest incarnation that was installed, and that was written to.
    installed: u64,
    written: u64,
    /// The writes that an installed directory has started with.
    handed_over: BTreeSet<u64>,
}

impl Ledger {
    pub fn incarnation(&self, volume: VolumeId) -> u64 {
        self.volumes
            .get(&volume)
            .map_or(0, |history| history.installed)
    }

    /// Records that data was destroyed by a fault.
    pub fn write_off(&mut self, volume: VolumeId, data: &Data) {
        let writes = &mut self.volumes.entry(volume).or_default().writes;
        for file in data.contents() {
            writes.remove(&file);
        }
        self.lost_directories += 1;
    }

    fn is_excused(&self) -> bool {
        self.is_forced || (self.relies_on_datastore && self.was_restored)
    }
}

fn label(kind: &OperationKind) -> &'static str {
    match kind {
        OperationKind::Failover { is_automatic, .. } if *is_automatic => "automatic failover",
        OperationKind::Restore { is_rollback, .. } if *is_rollback => "rollback",
        other => other.name(),
    }
}

impl World {
    /// The application writes to its volumes. Once a newer directory was written to, an older one
    /// never is again, which is stronger than not having two writers at the same instant.
    pub fn write(&mut self, machine: usize, volumes: &[VolumeId]) {
        let is_excused = self.ledger.is_excused();
        let number = file_number(self.time, machine);
        for id in volumes {
            let data = self.machines[machine].disk(*id).live.as_mut().unwrap();
            let history = self.ledger.volumes.entry(*id).or_default();
            let is_current = data.incarnation >= history.written;
            assert!(
                is_current || is_excused,
                "two writers: {} at {number}",
                NAMES[machine]
            );
            let is_reported = self.ledger.was_partial_restore_reported || is_excused;
            assert!(
                !data.is_torn || is_reported,
                "a pod runs on a partial restore"
            );
            history.written = history.written.max(data.incarnation);
            history.writes.insert(number);
            data.writes.push(number);
        }
        self.ledger.last_write = (self.time, machine);
    }

    /// Returns the application's first volume, if the pod can write to it.
    fn writable_data(&mut self) -> Option<&mut Data> {
        let id = volume_ids()[0];
        let host = self.ledger.last_write.1;
        let now = self.now(host);
        let machine = &mut self.machines[host];
        if machine.pod.is_none() || !machine.is_usable(id, now) {
            return None;
        }
        machine.disk(id).live.as_mut()
    }

    /// A user uploads a file. Returns its number, unless the application is down.
    pub fn add_file(&mut self, directory: &'static str) -> Option<u64> {
        let position = DIRECTORIES
            .iter()
            .position(|name| *name == directory)
            .unwrap();
        let number = file_number(self.time, NAMES.len() + position);
        self.writable_data()?.files.insert(number, directory);
        self.log(|| format!("{directory}/{number} is written"));
        let history = self.ledger.volumes.entry(volume_ids()[0]).or_default();
        history.writes.insert(number);
        Some(number)
    }

    /// A user uploads or deletes a `CACHEDIR.TAG`.
    pub fn toggle_tag(&mut self, directory: &'static str) {
        self.log(|| format!("the tag of {directory} is toggled"));
        if let Some(data) = self.writable_data()
            && !data.tags.remove(directory)
        {
            data.tags.insert(directory);
        }
    }

    pub fn install(&mut self, machine: usize, volume: VolumeId, mut data: Data) {
        let node = self.machines[machine].node.as_ref().unwrap();
        let assignment = node.assignment(volume).unwrap();
        let is_staged_restore = assignment
            .restore
            .as_ref()
            .is_some_and(|task| task.destination == Destination::InPlace);
        let is_move = assignment.handover.is_some() && !is_staged_restore;
        let is_excused = self.ledger.is_excused();
        let history = self.ledger.volumes.entry(volume).or_default();
        let disks = self.machines.iter().map(|machine| &machine.disks[&volume]);
        let directories = disks.flat_map(|disk| disk.directories());
        for old in directories.filter(|directory| directory.incarnation == history.installed) {
            assert!(
                !is_move || is_excused || old.writes == data.writes,
                "a move has lost data"
            );
        }
        history.installed += 1;
        history.handed_over.extend(&data.writes);
        data.incarnation = history.installed;
        let disk = self.machines[machine].disks.get_mut(&volume).unwrap();
        if std::mem::take(&mut disk.is_standby) {
            let kind = if is_move { "move" } else { "failover" };
            self.ledger
                .coverage
                .insert(format!("{kind} to a standby copy"));
        }
        assert_eq!(disk.live.replace(data), None, "a directory was overwritten");
    }

    /// Only a person may cause the deletion of data that exists nowhere else.
    pub fn check_deletion(&mut self, machine: usize, volume: VolumeId, data: &Data) {
        if self.is_discarded(volume, NAMES[machine], data) {
            return self.release_unless_live(volume, data);
        }
        let disks = self.machines.iter().map(|machine| &machine.disks[&volume]);
        let mut snapshots = disks.flat_map(|disk| &disk.repository);
        let is_backed_up = snapshots.any(|(_, saved)| saved.writes == data.writes);
        assert!(
            is_backed_up || data.writes.is_empty(),
            "diverged data was deleted"
        );
        // A later failover may go back to an older backup, but keeps the new directory.
        let history = self.ledger.volumes.entry(volume).or_default();
        assert!(
            data.writes
                .iter()
                .all(|write| history.handed_over.contains(write))
        );
    }

    pub fn check_record(&mut self, old: &Record) {
        let record = &self.api.data.record;
        let ledger = &mut self.ledger;
        let before = old.operation.as_ref();
        let after = record.operation.as_ref();
        for error in after
            .and_then(|operation| operation.error.as_ref())
            .into_iter()
        {
            ledger.was_partial_restore_reported |= error.message().contains("a mix of");
        }
        if let (Some(before), None, Some(result)) = (before, after, record.finished.last()) {
            let code = result
                .error
                .as_ref()
                .map_or("done", |error| error.code().as_str());
            ledger
                .coverage
                .insert(format!("{} {code}", label(&before.kind)));
            ledger.declared_off = None;
        }
        if let Some(after) = after
            && let Some(entry) = after.volumes.first().and_then(|id| record.volumes.get(id))
        {
            let primary = index(&entry.assignment.primary);
            if let OperationKind::Discard { branches } = &after.kind {
                for branch in branches {
                    ledger
                        .discards
                        .insert((entry.assignment.id(), branch.node.clone()), self.time);
                }
            }
            ledger
                .coverage
                .insert(format!("{} {:?}", label(&after.kind), after.step));
            ledger.relies_on_datastore |= after.cancel == Cancel::Forced;
            if let OperationKind::Failover {
                is_automatic: false,
                force,
                ..
            } = after.kind
                && before.is_none()
            {
                let machine = &self.machines[primary];
                let has_data = after
                    .volumes
                    .iter()
                    .all(|id| machine.disks[id].live.is_some());
                ledger.is_forced |= force || (machine.is_on && has_data);
                ledger.declared_off = (!machine.is_on).then_some(primary);
                ledger.relies_on_datastore = true;
            }
        }
        let step = |operation: &crate::model::Operation| (operation.id, operation.step);
        let is_new_step = after.is_some_and(|operation| operation.step != Step::Start)
            && before.map(step) != after.map(step);
        self.log(|| {
            let describe = |assignment: &crate::model::Assignment| {
                let lease = assignment.lease();
                let is_confirmed = assignment.is_lease_confirmed;
                format!(
                    "{:?} {} {:?} {lease:?} {is_confirmed}",
                    assignment.version, assignment.primary, assignment.backup_nodes
                )
            };
            let volumes: Vec<_> = record.assignments().map(describe).collect();
            let operation =
                after.map(|operation| (label(&operation.kind), operation.step, operation.cancel));
            let error = after.map_or(
                record
                    .finished
                    .last()
                    .and_then(|finished| finished.error.as_ref()),
                |operation| operation.error.as_ref(),
            );
            format!(
                "record: {operation:?} {:?} {volumes:?}",
                error.map(|error| error.message())
            )
        });
        if is_new_step {
            self.after(Duration::ZERO, self.on_step);
        }
    }

    /// Returns whether the application runs on its primary, with all its backups.
    pub fn is_converged(&mut self) -> bool {
        let record = &self.api.data.record;
        let primary = record
            .assignments()
            .next()
            .map(|assignment| index(&assignment.primary));
        let is_running = self.time - self.ledger.last_write.0 < SECOND
            && Some(self.ledger.last_write.1) == primary;
        let is_settled = record.assignments().all(|assignment| {
            assignment.is_replicated
                && assignment.backup_nodes.len() == 2
                && assignment.is_lease_confirmed == assignment.lease().is_some()
        });
        if record.operation.is_some() || !is_running || !is_settled {
            return false;
        }
        let status = self.status();
        let mut problems = status.problems.iter();
        let mut disks = self.machines.iter().enumerate();
        let is_tidy = disks.all(|(position, machine)| {
            let is_tidy =
                |disk: &super::machine::Disk| disk.live.is_some() == (Some(position) == primary);
            machine.disks.values().all(is_tidy)
        });
        is_tidy
            && self.are_standby_copies_current()
            && status
                .volumes
                .iter()
                .all(|volume| volume.protection == Protection::Protected)
            && problems.all(|problem| {
                [
                    Code::W_VOLUME_DIVERGED,
                    Code::W_VOLUME_LEFT_BEHIND,
                    Code::W_VOLUME_FAILED_OVER,
                ]
                .contains(&problem.code())
            })
    }

    /// Returns the machines that have a staging directory.
    pub fn standby_nodes(&self) -> Vec<&'static str> {
        let has_copy = |name: &&str| {
            self.machines[index(name)]
                .disks
                .values()
                .any(|disk| disk.staging.is_some())
        };
        NAMES.into_iter().filter(has_copy).collect()
    }

    /// With the annotation, exactly one machine has its newest backups restored. Otherwise none has.
    fn are_standby_copies_current(&self) -> bool {
        let annotation = self.api.data.cluster.namespaces[NAMESPACE].get("hepto-node/standby");
        let nodes = self.standby_nodes();
        let mut disks = nodes
            .iter()
            .flat_map(|name| self.machines[index(name)].disks.values());
        nodes.len() == usize::from(annotation.is_some_and(|value| value != "false"))
            && disks.all(|disk| {
                let newest = disk
                    .repository
                    .iter()
                    .rfind(|(snapshot, _)| snapshot.kind == SnapshotKind::Regular);
                disk.staging.as_ref() == newest.map(|(_, data)| data)
            })
    }

    /// Returns whether every directory that was set aside is reported and uploaded.
    fn is_diverged_data_reported(&mut self) -> bool {
        self.status().volumes.iter().all(|volume| {
            let disks = self
                .machines
                .iter()
                .map(|machine| &machine.disks[&volume.id]);
            let snapshots = disks.clone().flat_map(|disk| &disk.repository);
            let uploads = snapshots.filter(|(snapshot, _)| snapshot.kind == SnapshotKind::Diverged);
            disks.zip(NAMES).all(|(disk, name)| {
                disk.copies.values().all(|copy| {
                    let has_only_excluded_files = copy.writes.is_empty() && !copy.files.is_empty();
                    let is_uploaded = uploads
                        .clone()
                        .any(|(_, upload)| upload.writes == copy.writes);
                    has_only_excluded_files || (volume.diverged.contains(name) && is_uploaded)
                })
            })
        })
    }

    /// Checks that everything converges and that nothing is lost, then discards diverged data.
    pub fn check_recovery(&mut self) {
        let is_done = |world: &mut World| world.is_converged() && world.is_diverged_data_reported();
        assert!(
            self.run_until(900 * SECOND, is_done),
            "no convergence: {:#?}",
            self.status()
        );
        for (claim, id) in CLAIMS.into_iter().zip(volume_ids()) {
            let mut lost = self.ledger.volumes[&id].writes.clone();
            for disk in self.machines.iter().map(|machine| &machine.disks[&id]) {
                let snapshots = disk.repository.iter();
                let protected =
                    snapshots.filter(|(snapshot, _)| snapshot.kind != SnapshotKind::Regular);
                for data in disk.directories().chain(protected.map(|(_, data)| data)) {
                    data.contents().for_each(|file| _ = lost.remove(&file));
                }
            }
            assert!(lost.is_empty(), "{claim} has lost the writes {lost:?}");
            // The first discards the diverged data, and the second what moves have left behind.
            for _ in 0..2 {
                let volume = format!("{NAMESPACE}/{claim}");
                if self
                    .command(0, &Command::Discard { volume }, Duration::ZERO)
                    .is_ok()
                {
                    self.run_until(60 * SECOND, |world| {
                        world.api.data.record.operation.is_none()
                    });
                }
            }
        }
        let is_clean = |world: &mut World| {
            let mut disks = world
                .machines
                .iter()
                .flat_map(|machine| machine.disks.values());
            disks.all(|disk| disk.copies.is_empty())
                && world
                    .status()
                    .problems
                    .iter()
                    .all(|problem| problem.code() == Code::W_VOLUME_FAILED_OVER)
        };
        assert!(
            self.run_until(120 * SECOND, is_clean),
            "diverged data remains"
        );
    }
}

//! A model of the jobs that the service runs.

use super::data::Data;
use super::{NAMES, World, index};
use crate::core::node::{Access, Capture, CopyId, Job, Node, Outcome};
use crate::model::{
    Branch, Destination, Epoch, RestoreTask, Snapshot, SnapshotKind, UNUSED_RETENTION, VolumeId,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

impl World {
    fn node(&self, machine: usize) -> &Node {
        self.machines[machine].node.as_ref().unwrap()
    }

    /// A job destroys at once all that it may overwrite, since it can be interrupted at any time.
    pub fn begin(&mut self, machine: usize, job: &Job) {
        let mut skipped = Vec::new();
        let target = match job {
            Job::UpdateStandby(id) | Job::DeleteStaging(id) => {
                &mut self.machines[machine].disk(*id).staging
            }
            Job::Restore(id, task) => match self.destination(machine, *id, task) {
                Destination::Staging => &mut self.machines[machine].disk(*id).staging,
                Destination::InPlace => {
                    skipped = self.skipped_by_restore(machine, *id, task);
                    &mut self.machines[machine].disk(*id).live
                }
                Destination::NewDirectory(_) => return,
            },
            _ => return,
        };
        if let Some(data) = target {
            data.retain(&skipped);
            data.is_torn = true;
        }
    }

    /// A restore in place is staged if the node must not overwrite the directory.
    fn destination(&self, machine: usize, id: VolumeId, task: &RestoreTask) -> Destination {
        let exists = self.machines[machine].disks[&id].live.is_some();
        match &task.destination {
            Destination::InPlace if exists && !self.node(machine).may_overwrite(id) => {
                Destination::Staging
            }
            other => other.clone(),
        }
    }

    /// Returns what is excluded now, or was in the snapshot.
    fn skipped_by_restore(&self, machine: usize, id: VolumeId, task: &RestoreTask) -> Vec<String> {
        let mut snapshots = self.machines[index(&task.from)].disks[&id]
            .repository
            .iter();
        let found = snapshots.find(|(snapshot, _)| snapshot.id == task.snapshot);
        let mut skipped = found.map_or(Vec::new(), |(snapshot, _)| snapshot.excluded.clone());
        if let Some(live) = &self.machines[machine].disks[&id].live {
            skipped.extend(live.excluded(&self.node(machine).exclusions(id)));
        }
        skipped
    }

    pub fn execute(&mut self, index: usize, job: &Job) -> Result<Outcome> {
        let volume = job.volumes()[0];
        let machine = &mut self.machines[index];
        if matches!(job, Job::SetAside(..)) {
            machine.pod = None;
        }
        let disk = machine.disk(volume);
        match job {
            Job::Adopt(_) if disk.live.is_none() => return Err("no directory".into()),
            Job::Adopt(_) | Job::AwaitUnused(..) => {}
            Job::Backup { capture, kind, .. } => return self.capture(index, capture, *kind, false),
            Job::Restore(_, task) => return self.restore(index, volume, task),
            Job::UpdateStandby(_) => return self.update_standby(index, volume),
            Job::SetAside(_, copy) if disk.copies.contains_key(copy) => {}
            Job::SetAside(_, copy) => match disk.live.take() {
                Some(data) => drop(disk.copies.insert(*copy, data)),
                None => return Ok(Outcome::Absent),
            },
            Job::Install(_) => match disk.staging.take() {
                Some(data) => {
                    self.install(index, volume, data);
                    self.take_back_kept_paths(index, volume);
                }
                None if disk.live.is_none() => return Err("no staging directory".into()),
                None => {}
            },
            Job::UploadDiverged {
                copy, epoch, to, ..
            } => {
                let data = disk.copies[copy].clone();
                let label = (SnapshotKind::Diverged, *epoch, 0);
                self.upload((index, super::index(to)), volume, label, data, false)?;
            }
            Job::DeleteCopy(_, copy) => return Ok(self.delete_copy(index, volume, *copy)),
            Job::DeleteStaging(_) => {
                disk.staging = None;
                disk.is_standby = false;
            }
            Job::DiscardSnapshots(_, Branch { node, epoch }) => {
                let deleted: Vec<_> = disk
                    .repository
                    .extract_if(.., |(snapshot, _)| {
                        snapshot.kind == SnapshotKind::Diverged
                            && snapshot.primary == *node
                            && snapshot.epoch == *epoch
                    })
                    .collect();
                for (_, data) in deleted {
                    if self.is_discarded(volume, node, &data) {
                        self.release_unless_live(volume, &data);
                    }
                }
            }
            Job::Rekey(_) => unreachable!("the simulation has one cluster key"),
            Job::DeleteRepository(_) => {
                disk.stored_bytes = 0;
                disk.has_exceeded_offer = false;
                for (snapshot, data) in std::mem::take(&mut disk.repository) {
                    if self.now(index).wall.duration_since(snapshot.time) >= UNUSED_RETENTION {
                        self.release_unless_live(volume, &data);
                    }
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn delete_copy(&mut self, machine: usize, volume: VolumeId, copy: CopyId) -> Outcome {
        let Some(mut data) = self.machines[machine].disk(volume).copies.remove(&copy) else {
            return Outcome::Done;
        };
        let spared = data.excluded(&self.node(machine).kept_paths(volume, copy));
        let kept = Data {
            files: data.take_files(&spared),
            tags: data.tags.clone(),
            incarnation: data.incarnation,
            ..Data::default()
        };
        self.check_deletion(machine, volume, &data);
        if kept.files.is_empty() {
            return Outcome::Done;
        }
        self.ledger.coverage.insert("excluded files kept".into());
        self.machines[machine]
            .disk(volume)
            .copies
            .insert(copy, kept);
        Outcome::Kept
    }

    fn take_back_kept_paths(&mut self, machine: usize, volume: VolumeId) {
        for copy in self.node(machine).copies_with_kept_paths(volume) {
            let paths = self.node(machine).kept_paths(volume, copy);
            let disk = self.machines[machine].disk(volume);
            if let Some(old) = disk.copies.get_mut(&copy) {
                let files = old.take_files(&old.excluded(&paths));
                disk.live.as_mut().unwrap().files.extend(files);
            }
        }
    }

    fn connect(&self, (from, to): (usize, usize), id: VolumeId, access: Access) -> Result<()> {
        assert!(
            self.node(from).password(id).is_some(),
            "a job has no password"
        );
        if !self.is_connected(from, to) {
            return Err("timeout".into());
        }
        Ok(self.node(to).authorize(NAMES[from], id, access)?)
    }

    pub fn capture(
        &mut self,
        from: usize,
        capture: &Capture,
        kind: SnapshotKind,
        is_scheduled: bool,
    ) -> Result<Outcome> {
        let capture_id = self.random.next();
        let mut ids = Vec::new();
        for (volume, epoch) in &capture.volumes {
            let data = self.machines[from].disk(*volume).live.clone();
            let route = (from, index(&capture.to));
            let label = (kind, *epoch, capture_id);
            ids.push(self.upload(
                route,
                *volume,
                label,
                data.ok_or("no directory")?,
                is_scheduled,
            )?);
        }
        Ok(Outcome::Snapshots(ids))
    }

    fn upload(
        &mut self,
        (from, to): (usize, usize),
        volume: VolumeId,
        (kind, epoch, capture): (SnapshotKind, Epoch, u64),
        mut data: Data,
        is_scheduled: bool,
    ) -> Result<String> {
        self.connect((from, to), volume, Access::Append(kind, epoch))?;
        if self.machines[to].disk(volume).is_full {
            return Err("the offered space is full".into());
        }
        if self.random.percent(self.faults.network) {
            return Err("connection reset".into());
        }
        self.store(to, volume, data.bytes, is_scheduled && from != to)?;
        let excluded = data.excluded(&self.node(from).exclusions(volume));
        self.check_exclusions(&data, &excluded);
        data.take_files(&excluded);
        let snapshot = Snapshot {
            excluded,
            id: format!("{:x}", self.random.next()),
            capture: capture.to_string(),
            time: self.now(to).wall,
            captured: Some(hepto_base::Timestamp(self.now(to).wall.0.saturating_sub(7))),
            epoch,
            primary: NAMES[from].into(),
            kind,
            is_consistent: true,
            size: data.bytes + data.writes.len() as u64,
            data_size: None,
            files: 1,
            label: None,
        };
        let id = snapshot.id.clone();
        self.machines[to].disk(volume).last_commit = self.time;
        self.machines[to]
            .disk(volume)
            .repository
            .push((snapshot, data));
        self.refresh(to);
        Ok(id)
    }

    fn update_standby(&mut self, machine: usize, id: VolumeId) -> Result<Outcome> {
        let node = self.machines[machine].node.as_ref().unwrap();
        let snapshot = node.standby_source(id).unwrap().clone();
        let task = RestoreTask {
            source: None,
            id: crate::model::TaskId(0),
            node: NAMES[machine].into(),
            from: NAMES[machine].into(),
            snapshot: snapshot.id.clone(),
            path: None,
            destination: Destination::Staging,
        };
        self.restore(machine, id, &task)?;
        self.machines[machine].disk(id).is_standby = true;
        Ok(Outcome::Updated(snapshot))
    }

    fn restore(&mut self, machine: usize, id: VolumeId, task: &RestoreTask) -> Result<Outcome> {
        let from = index(&task.from);
        self.connect((machine, from), id, Access::Read)?;
        if self.machines[from].disk(id).is_repository_broken {
            return Err("damaged pack".into());
        }
        let mut repository = self.machines[from].disk(id).repository.iter();
        let found = repository.find(|(snapshot, _)| snapshot.id == task.snapshot);
        let data = found.ok_or("no such snapshot")?.1.clone();
        let destination = self.destination(machine, id, task);
        let skipped = self.skipped_by_restore(machine, id, task);
        let disk = self.machines[machine].disk(id);
        match destination {
            Destination::Staging => {
                disk.full_restores += u32::from(disk.staging.replace(data).is_none())
            }
            Destination::InPlace => {
                let incarnation = self.ledger.incarnation(id);
                let live = disk.live.get_or_insert(Data {
                    incarnation,
                    ..Data::default()
                });
                live.restore(data, &skipped);
            }
            Destination::NewDirectory(_) => {}
        }
        if destination == task.destination {
            Ok(Outcome::Done)
        } else {
            Ok(Outcome::Staged)
        }
    }
}

//! A model of one machine around the real [`Node`]: its disk, its service, its guard and its pod.

use std::collections::BTreeMap;
use std::time::Duration;

use super::api::{CLAIMS, volume_ids};
use super::data::Data;
use super::{NAMES, Random, SECOND, World, index};
use crate::core::controller::Effect;
use crate::core::node::{CopyId, Gate, Job, Node, Saved};
use crate::model::{
    DiskFailures, JobError, Now, Repository, Snapshot, SnapshotKind, Space, VolumeId,
};
use crate::requests::{RenewRequest, SyncRequest};

/// The guard freezes the pods this long after the lease has ended.
const GUARD_LATENCY: Duration = Duration::from_secs(1);

/// One volume on one machine.
#[derive(Debug, Default)]
pub struct Disk {
    pub live: Option<Data>,
    /// Checking the directory fails.
    pub is_unreadable: bool,
    pub staging: Option<Data>,
    /// The staging directory is or was a standby copy.
    pub is_standby: bool,
    /// How often the staging directory was restored from scratch.
    pub full_restores: u32,
    /// Restores from this repository fail.
    pub is_repository_broken: bool,
    /// The store refuses backups.
    pub is_full: bool,
    pub copies: BTreeMap<CopyId, Data>,
    pub repository: Vec<(Snapshot, Data)>,
    /// What the repository uses of the offer, including an incomplete upload.
    pub stored_bytes: u64,
    /// An upload has not fitted, and none was committed since.
    pub has_exceeded_offer: bool,
    /// When the last snapshot arrived.
    pub last_commit: Duration,
    /// See [`World::check_for_deletions`].
    pub checked_counts: [usize; 3],
}

impl Disk {
    /// Returns the live directory and those that were set aside.
    pub fn directories(&self) -> impl Iterator<Item = &Data> {
        self.live.iter().chain(self.copies.values())
    }
}

pub struct Machine {
    pub is_on: bool,
    pub booted_at: Duration,
    /// In percent of true time.
    pub clock_rate: u64,
    pub clock_offset: u64,
    /// `None` while the service is not running.
    pub node: Option<Node>,
    pub offer: u64,
    /// What repositories outside the model use of the offer.
    pub used: u64,
    /// Of a disk of 1 GiB.
    pub available: u64,
    /// Of a second such disk.
    pub bulk_available: Option<u64>,
    /// The pod keeps writing, as it could to the other disk.
    pub disk_failures: DiskFailures,
    pub disks: BTreeMap<VolumeId, Disk>,
    /// For the test that the invariants notice it.
    pub is_guard_broken: bool,
    /// The UID of the pod that the kubelet has mounted the volumes for.
    pub pod: Option<String>,
    /// Until then, its kubelet does not notice changes.
    pub kubelet_stalled_until: Duration,
    /// The guard enforces them while the service is not running, too.
    gates: BTreeMap<VolumeId, Gate>,
    pub saved: Saved,
    /// With the number of each run.
    jobs: Vec<(Job, u64)>,
    next_backup: Duration,
    has_stale_facts: bool,
}

impl Machine {
    pub fn new(random: &mut Random) -> Machine {
        Machine {
            is_on: false,
            booted_at: Duration::ZERO,
            clock_rate: random.within(96..105),
            clock_offset: random.within(0..60),
            node: None,
            offer: 1 << 30,
            used: 0,
            available: 1 << 30,
            bulk_available: None,
            disk_failures: DiskFailures::default(),
            disks: volume_ids().map(|id| (id, Disk::default())).into(),
            is_guard_broken: false,
            pod: None,
            kubelet_stalled_until: Duration::ZERO,
            gates: BTreeMap::new(),
            saved: Saved::default(),
            jobs: Vec::new(),
            next_backup: Duration::ZERO,
            has_stale_facts: false,
        }
    }

    /// Reinstalls hepto-node.
    pub fn forget(&mut self) {
        self.saved = Saved::default();
    }

    pub fn disk(&mut self, volume: VolumeId) -> &mut Disk {
        self.disks.get_mut(&volume).unwrap()
    }

    pub fn used_bytes(&self) -> u64 {
        self.used
            + self
                .disks
                .values()
                .map(|disk| disk.stored_bytes)
                .sum::<u64>()
    }

    /// Returns whether a pod can write to the volume.
    pub fn is_usable(&self, volume: VolumeId, now: Now) -> bool {
        let is_open = match self.gates.get(&volume) {
            None | Some(Gate::Open) => true,
            Some(Gate::Leased(end)) => now.boot < *end + GUARD_LATENCY,
            Some(Gate::Fenced) => false,
        };
        (is_open || self.is_guard_broken) && self.disks[&volume].live.is_some()
    }

    fn update_facts(&mut self) {
        let used = self.used_bytes();
        let Some(node) = &mut self.node else {
            return;
        };
        node.facts.offered = self.offer;
        node.facts.used = used;
        let space = |available| Space {
            available,
            capacity: 1 << 30,
        };
        node.facts.space = Some(space(self.available));
        node.facts.bulk_space = self.bulk_available.map(space);
        node.facts.disk_failures = self.disk_failures.clone();
        for (id, disk) in &self.disks {
            let of_kind = |kind| {
                let snapshots = disk.repository.iter().rev().map(|entry| &entry.0);
                snapshots
                    .filter(move |snapshot| snapshot.kind == kind)
                    .cloned()
            };
            let failure = node
                .assignment(*id)
                .and_then(|own| self.disk_failures.of(&own.volume));
            let facts = node.facts.volumes.entry(*id).or_default();
            facts.is_full = disk.is_full || disk.has_exceeded_offer;
            facts.is_unreadable = disk.is_unreadable || failure.is_some();
            facts.is_missing = disk.live.is_none() || facts.is_unreadable;
            let exists = !disk.repository.is_empty() || disk.stored_bytes > 0;
            facts.repository = exists.then(|| Repository {
                size: disk.stored_bytes.max(1),
                newest: of_kind(SnapshotKind::Regular).take(4).collect(),
                oldest: of_kind(SnapshotKind::Regular)
                    .map(|snapshot| snapshot.time)
                    .min(),
                has_safety_backup: of_kind(SnapshotKind::Safety).next().is_some(),
                diverged: of_kind(SnapshotKind::Diverged).collect(),
                ..Repository::default()
            });
        }
    }
}

/// A request that the simulation sends. In place of the others, it reads the disks.
pub trait Served: hepto_rpc::Request + Clone {
    fn serve(self, node: &mut Node, peer: &str, now: Now) -> Self::Response;
}

impl Served for SyncRequest {
    fn serve(self, node: &mut Node, _: &str, now: Now) -> Self::Response {
        node.sync(self, now)
    }
}

impl Served for RenewRequest {
    fn serve(self, node: &mut Node, peer: &str, now: Now) -> Self::Response {
        node.renew(peer, self.0, now)
    }
}

impl World {
    /// Does what the local-path provisioner does.
    pub fn provision(&mut self, machine: usize) {
        for (claim, id) in CLAIMS.into_iter().zip(volume_ids()) {
            self.machines[machine].disk(id).live = Some(Data::default());
            let manifest = claim.into();
            let node = Some(NAMES[machine].into());
            self.api.apply(Effect::Place { manifest, node });
        }
    }

    /// Starts the machine if it is off, and its service if that is not running.
    pub fn boot(&mut self, index: usize) {
        if !self.has_joined(index) {
            return;
        }
        let session = self.random.next();
        let machine = &mut self.machines[index];
        if machine.node.is_some() {
            return;
        }
        let is_same_boot = std::mem::replace(&mut machine.is_on, true);
        if !is_same_boot {
            machine.booted_at = self.time;
        }
        let json = serde_json::to_string(&machine.saved).unwrap();
        let saved = serde_json::from_str(&json).unwrap();
        machine.node = Some(Node::new(NAMES[index], saved, is_same_boot, session));
        self.log(|| format!("{} starts", NAMES[index]));
        self.refresh(index);
    }

    /// Kills hepto-node. The pod and the guard continue.
    pub fn crash(&mut self, index: usize) {
        self.log(|| format!("{} crashes", NAMES[index]));
        let machine = &mut self.machines[index];
        machine.node = None;
        machine.jobs = Vec::new();
        self.reset_master(index);
    }

    pub fn power_off(&mut self, index: usize) {
        self.crash(index);
        let machine = &mut self.machines[index];
        machine.is_on = false;
        machine.pod = None;
    }

    /// Returns whether the process has crashed just now. It restarts by itself.
    pub fn maybe_crash(&mut self, index: usize) -> bool {
        let crashes = self.random.percent(self.faults.crash);
        if crashes {
            self.crash(index);
            let delay = self.random.duration(Duration::from_millis(100)..5 * SECOND);
            self.after(delay, move |world| {
                if world.machines[index].is_on {
                    world.boot(index);
                }
            });
        }
        crashes
    }

    /// The kubelet, and one write of the application.
    pub fn run_pod(&mut self, index: usize) {
        let now = self.now(index);
        let reaches_api = self.reaches_api(index);
        let machine = &mut self.machines[index];
        let is_usable = volume_ids().iter().all(|id| machine.is_usable(*id, now));
        // A kubelet is slow, so a deleted pod may run a little longer.
        if reaches_api && self.time >= machine.kubelet_stalled_until && self.random.percent(50) {
            let is_own = |pod: &hepto_kube::storage::Pod| pod.node.as_deref() == Some(NAMES[index]);
            self.api
                .data
                .pod
                .take_if(|pod| is_own(pod) && pod.is_terminating);
            let own = self.api.data.pod.as_ref().filter(|pod| is_own(pod));
            machine
                .pod
                .take_if(|uid| own.is_none_or(|pod| pod.uid != *uid));
            if is_usable && self.api.attached_to() == Some(index) {
                machine.pod = own.map(|pod| pod.uid.clone());
            }
        }
        if machine.pod.is_some() && is_usable {
            self.write(index, &volume_ids());
        }
    }

    pub fn serve<R: Served>(&mut self, from: usize, to: usize, request: R) -> Option<R::Response> {
        self.flush_facts(to);
        let now = self.now(to);
        let node = self.machines[to].node.as_mut()?;
        let response = request.serve(node, NAMES[from], now);
        let machine = &mut self.machines[to];
        let mut is_relabelled = false;
        for (id, disk) in &mut machine.disks {
            let mut kind = SnapshotKind::Diverged;
            for (snapshot, _) in disk.repository.iter_mut().rev() {
                if machine.node.as_ref()?.is_abandoned(*id, snapshot) {
                    snapshot.kind = std::mem::replace(&mut kind, SnapshotKind::Safety);
                    is_relabelled = true;
                }
            }
        }
        if is_relabelled {
            machine.update_facts();
        }
        self.settle(to);
        Some(response)
    }

    /// Updates the facts after a change on the disk.
    pub fn refresh(&mut self, index: usize) {
        self.machines[index].has_stale_facts = true;
        if !self.is_large {
            self.flush_facts(index);
        }
    }

    pub fn flush_facts(&mut self, index: usize) {
        if std::mem::take(&mut self.machines[index].has_stale_facts) {
            self.machines[index].update_facts();
            self.settle(index);
        }
    }

    /// Does what [`Node`] requires after each call.
    fn settle(&mut self, index: usize) {
        let now = self.now(index);
        let machine = &mut self.machines[index];
        let Some(node) = &mut machine.node else {
            return;
        };
        node.reconcile_standby();
        if !machine.disk_failures.affects_state()
            && let Some(saved) = node.take_unsaved()
        {
            machine.saved = saved.clone();
        }
        machine.gates = node.gates(now);
        let mut jobs = node.jobs(now);
        machine.jobs.retain(|(job, _)| jobs.contains(job));
        jobs.retain(|job| machine.jobs.iter().all(|(running, _)| running != job));
        for job in jobs {
            self.begin(index, &job);
            let run = self.random.next();
            let delay = self.random.duration(Duration::from_millis(50)..3 * SECOND);
            self.machines[index].jobs.push((job.clone(), run));
            self.after(delay, move |world| world.complete(index, (job, run)));
        }
    }

    pub fn wake_service(&mut self, from: usize) {
        let now = self.now(from);
        let machine = &mut self.machines[from];
        let Some(node) = &mut machine.node else {
            return;
        };
        let requests = node.renewal_requests(now);
        let mut captures = Vec::new();
        let has_timer = node
            .next_wakeup(now.before(SECOND))
            .is_some_and(|time| time <= now.boot);
        if self.time >= machine.next_backup {
            captures = node.captures();
            machine.next_backup = self.time + 15 * SECOND;
        }
        if has_timer {
            self.settle(from);
        }
        for (capture, _) in captures {
            drop(self.capture(from, &capture, SnapshotKind::Regular, true));
        }
        for (peer, leases) in requests {
            let route = (from, index(&peer));
            self.call(route, RenewRequest(leases), move |world, result| {
                let now = world.now(from);
                if let (Ok(grants), Some(node)) = (result, &mut world.machines[from].node) {
                    node.renewed(&peer, grants, now);
                    world.settle(from);
                }
            });
        }
    }

    fn complete(&mut self, index: usize, run: (Job, u64)) {
        if !self.machines[index].jobs.contains(&run) {
            return;
        }
        let job = &run.0;
        if matches!(job, Job::AwaitUnused(..)) && self.machines[index].pod.is_some() {
            return self.after(SECOND, move |world| world.complete(index, run));
        }
        let result = self.execute(index, job);
        let result = result.map_err(|error| JobError::Transient(error.to_string()));
        self.log(|| format!("{} {job:?}: {result:?}", NAMES[index]));
        if !self.is_large {
            self.check_last_copies();
        }
        if self.maybe_crash(index) {
            return;
        }
        let now = self.now(index);
        let machine = &mut self.machines[index];
        machine.jobs.retain(|other| *other != run);
        machine.node.as_mut().unwrap().finished(job, result, now);
        self.refresh(index);
    }
}

impl Now {
    fn before(self, duration: Duration) -> Self {
        let boot = self.boot.saturating_sub(duration);
        Self { boot, ..self }
    }
}

//! What a master has received from the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;

use crate::history;
use crate::model::{
    Assignment, DiskFailure, LocalState, Report, Repository, Snapshot, Standby, Volume,
    VolumeFacts, VolumeId, VolumeReport,
};
use crate::requests::{SyncResponse, Token};

/// One node. Times are by the master's `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub struct Peer {
    /// The last report.
    pub report: Option<Report>,
    /// The last response, if the node cannot store its state. It counts as a failed request,
    /// because a restart would make the node forget these assignments.
    pub unstored: Option<Report>,
    /// The volumes in `report`, by application.
    pub volume_ids: BTreeMap<String, Vec<VolumeId>>,
    /// The digest of `report`.
    pub digest: Option<u64>,
    /// `report` differs from what the node has sent. A delta would preserve a correction that a
    /// wrong clock has caused.
    pub has_corrected_times: bool,
    /// From the last response.
    pub token: Option<Token>,
    /// The node's own clock in the last response. Older releases do not send it.
    pub time: Option<Timestamp>,
    /// When the last request that has completed was sent.
    pub polled_at: Option<Duration>,
    /// The last response, or else the first request.
    pub last_contact: Option<Duration>,
    /// The first of the requests that have failed since the last response.
    pub failing_since: Option<Duration>,
    /// The last request found no volume service.
    pub is_refusing: bool,
    /// Since when the node has reported each of these directories as unreadable.
    pub unreadable_since: BTreeMap<VolumeId, Duration>,
    /// Since when the node has reported that it has no room, or no disk, for each of these volumes.
    pub full_since: BTreeMap<VolumeId, Duration>,
    /// Until when each of these volumes counts as assigned to the node, whatever the view says.
    pub reserved_until: BTreeMap<VolumeId, Duration>,
}

impl Peer {
    fn snapshot_times(&self) -> Vec<Timestamp> {
        let volumes = self
            .report
            .iter()
            .flat_map(|report| report.volumes.values());
        let snapshots =
            volumes.flat_map(|volume| volume.newest().iter().chain(volume.facts.sent.values()));
        snapshots.map(|snapshot| snapshot.time).collect()
    }
}

/// The nodes that have been polled, by name.
#[derive(Debug, Default)]
pub struct Peers(pub BTreeMap<String, Peer>);

impl Peers {
    /// Records the result of a [`crate::requests::SyncRequest`] that was sent at `sent`.
    pub fn update(
        &mut self,
        node: &str,
        sent: Duration,
        result: Result<SyncResponse, hepto_rpc::Error>,
    ) {
        let peer = self.0.entry(node.into()).or_default();
        peer.polled_at = Some(sent);
        peer.is_refusing = result.as_ref().is_err_and(hepto_rpc::Error::is_unsupported);
        let mut response = result.ok();
        peer.token = response
            .as_ref()
            .map(|response| response.token)
            .or(peer.token);
        peer.unstored = response.as_mut().and_then(|response| {
            response
                .report
                .take_if(|report| report.disk_failures.affects_state())
        });
        if peer.unstored.is_none()
            && let Some(response) = response
        {
            peer.digest = Some(response.digest);
            peer.last_contact = Some(sent);
            peer.failing_since = None;
            peer.time = response.time;
            if response.report.is_some() {
                peer.report = response.report;
                peer.has_corrected_times = false;
            } else if let Some(delta) = response.delta {
                peer.report = peer.report.take().map(|known| delta.apply(known));
            }
            peer.volume_ids.clear();
            for (id, volume) in peer.report.iter().flat_map(|report| &report.volumes) {
                let application = volume.assignment.volume.application();
                peer.volume_ids.entry(application).or_default().push(*id);
            }
            let track = |old: &BTreeMap<VolumeId, Duration>, holds: fn(&VolumeFacts) -> bool| {
                let volumes = peer.report.iter().flat_map(|report| &report.volumes);
                let ids = volumes
                    .filter(|(_, volume)| holds(&volume.facts))
                    .map(|(id, _)| *id);
                ids.map(|id| (id, old.get(&id).copied().unwrap_or(sent)))
                    .collect()
            };
            peer.unreadable_since = track(&peer.unreadable_since, |facts| facts.is_unreadable);
            peer.full_since = track(&peer.full_since, |facts| {
                facts.is_full || facts.is_store_unavailable
            });
        } else {
            peer.last_contact.get_or_insert(sent);
            peer.failing_since.get_or_insert(sent);
        }
    }

    /// Corrects the times of the reported snapshots. Call it after [`Peers::update`].
    pub fn correct_times(&mut self, now: Timestamp) {
        let before: Vec<_> = self.0.values().map(Peer::snapshot_times).collect();
        let mut volumes = BTreeMap::<VolumeId, Vec<Vec<&mut Snapshot>>>::new();
        let reports = self.0.values_mut().filter_map(|peer| peer.report.as_mut());
        for (id, report) in reports.flat_map(|report| &mut report.volumes) {
            let lists = volumes.entry(*id).or_default();
            let stored = report.facts.repository.iter_mut();
            lists.extend(stored.map(|repository| repository.newest.iter_mut().rev().collect()));
            lists.extend(report.facts.sent.values_mut().map(|sent| vec![sent]));
        }
        for lists in volumes.into_values() {
            history::correct_times(lists, now);
        }
        for (peer, times) in self.0.values_mut().zip(before) {
            peer.has_corrected_times |= peer.snapshot_times() != times;
        }
    }

    /// Returns whether most clocks of a volume's nodes confirm that `time` has passed, as far as
    /// they are known after polling them all.
    pub fn has_passed(&self, assignment: &Assignment, time: Timestamp) -> bool {
        let nodes: BTreeSet<_> = assignment.participants().collect();
        let reachable = nodes.iter().filter(|node| self.is_reachable(node));
        let clocks = reachable.filter_map(|node| self.0.get(*node)?.time);
        let (later, earlier): (Vec<_>, Vec<_>) = clocks.partition(|clock| *clock >= time);
        nodes
            .iter()
            .all(|node| self.is_polled_since(node, Duration::ZERO))
            && (earlier.is_empty() || later.len() > earlier.len())
    }

    /// Returns the node's last report.
    pub fn report(&self, node: &str) -> Option<&Report> {
        self.0.get(node)?.report.as_ref()
    }

    /// Returns [`Peer::unstored`].
    pub fn unstored(&self, node: &str) -> Option<&Report> {
        self.0.get(node)?.unstored.as_ref()
    }

    /// Returns the report of a node that has responded to the last request, stored or not.
    pub fn current_report(&self, node: &str) -> Option<&Report> {
        if self.is_failing(node) {
            self.unstored(node)
        } else {
            self.report(node)
        }
    }

    /// Returns why the node cannot hold a volume.
    pub fn disk_failure(&self, node: &str, volume: &Volume) -> Option<&DiskFailure> {
        self.current_report(node)?.disk_failures.of(volume)
    }

    /// Returns what the node has last reported about a volume.
    pub fn volume(&self, node: &str, volume: VolumeId) -> Option<&VolumeReport> {
        self.report(node)?.volumes.get(&volume)
    }

    /// Returns every node's reports of every volume.
    pub fn volumes(&self) -> impl Iterator<Item = (&str, &VolumeReport)> + Clone {
        self.0.iter().flat_map(|(node, peer)| {
            let volumes = peer
                .report
                .iter()
                .flat_map(|report| report.volumes.values());
            volumes.map(move |volume| (node.as_str(), volume))
        })
    }

    /// Returns every node's reports of one application's volumes.
    pub fn volumes_in(&self, application: &str) -> impl Iterator<Item = &VolumeReport> {
        self.0.values().flat_map(move |peer| {
            let ids = peer.volume_ids.get(application).into_iter().flatten();
            ids.filter_map(move |id| peer.report.as_ref()?.volumes.get(id))
        })
    }

    /// Returns every node's report of one volume.
    pub fn holders(&self, volume: VolumeId) -> impl Iterator<Item = (&str, &VolumeReport)> + Clone {
        let nodes = self.0.keys();
        nodes.filter_map(move |node| Some((node.as_str(), self.volume(node, volume)?)))
    }

    /// Returns the node's report, if the node has stored exactly this assignment.
    pub fn confirmed(&self, node: &str, assignment: &Assignment) -> Option<&VolumeReport> {
        let report = self.volume(node, assignment.id());
        report.filter(|report| report.assignment.signature == assignment.signature)
    }

    /// Returns whether the node has responded to the last request.
    pub fn is_reachable(&self, node: &str) -> bool {
        self.report(node).is_some() && !self.is_failing(node)
    }

    /// Returns whether the last request to the node has failed.
    pub fn is_failing(&self, node: &str) -> bool {
        self.0
            .get(node)
            .is_some_and(|peer| peer.failing_since.is_some())
    }

    /// Returns whether the node is online without the volume service. After a downgrade, it runs its
    /// pods and enforces no lease.
    pub fn is_refusing(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|peer| peer.is_refusing)
    }

    /// Returns whether a request that was sent at `since` or later has completed.
    pub fn is_polled_since(&self, node: &str, since: Duration) -> bool {
        self.0
            .get(node)
            .is_some_and(|peer| peer.polled_at >= Some(since))
    }

    /// Returns for how long all requests to the node have failed.
    pub fn downtime(&self, node: &str, now: Duration) -> Duration {
        let since = self.0.get(node).and_then(|peer| peer.failing_since);
        since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// Returns whether the primary has reported that its directory is gone.
    pub fn is_missing(&self, assignment: &Assignment) -> bool {
        let report = self.volume(&assignment.primary, assignment.id());
        report.is_some_and(|report| report.state == LocalState::Missing)
    }

    /// Returns whether the primary has reported that it has the directory.
    pub fn has_directory(&self, assignment: &Assignment) -> bool {
        let report = self.volume(&assignment.primary, assignment.id());
        report.is_some_and(|report| !(assignment.may_adopt && report.facts.is_missing))
            && !self.is_missing(assignment)
    }

    /// Returns whether the primary has reported data that an empty backup lacks.
    pub fn has_unsaved_data(&self, assignment: &Assignment) -> bool {
        let report = self.volume(&assignment.primary, assignment.id());
        report.is_some_and(|report| report.facts.has_unsaved_data)
    }

    /// Returns whether the node has responded, and its release predates format 4 of the record.
    pub fn precedes_format_4(&self, node: &str) -> bool {
        self.report(node)
            .is_some_and(|report| report.record_format < 4)
    }

    /// Returns whether the node has responded, and lacks [`Report::supports_retention`].
    pub fn precedes_retention(&self, node: &str) -> bool {
        self.is_refusing(node)
            || self
                .report(node)
                .is_some_and(|report| !report.supports_retention)
    }

    /// Returns the reported repositories of a volume, each with its node.
    pub fn repositories(&self, volume: VolumeId) -> impl Iterator<Item = (&str, &Repository)> {
        self.holders(volume)
            .filter_map(|(node, report)| Some((node, report.facts.repository.as_ref()?)))
    }

    /// Returns the state of the standby copy, if the node may keep one and its release can.
    pub fn standby(&self, node: &str, assignment: &Assignment) -> Option<&Standby> {
        if !assignment.allows_standby_on(node) {
            return None;
        }
        self.volume(node, assignment.id())?.facts.standby.as_ref()
    }

    /// Returns whether the node has a complete standby copy.
    pub fn has_standby(&self, node: &str, assignment: &Assignment) -> bool {
        matches!(self.standby(node, assignment), Some(Standby::Ready(_)))
    }

    /// Returns the newest regular snapshot on any node.
    pub fn newest(&self, volume: VolumeId) -> Option<&Snapshot> {
        let newest = self
            .holders(volume)
            .filter_map(|(_, report)| report.newest().first());
        newest.max_by_key(|snapshot| snapshot.age_key())
    }
}

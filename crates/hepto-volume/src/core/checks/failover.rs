//! Selects the backup and the target of a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::capacity::Capacity;
use super::{Group, Pods, require};
use crate::model::{Assignment, Snapshot, VolumeId};

/// How much older than the newest capture a failover's may be.
const MAX_EXTRA_AGE: Duration = Duration::from_hours(1);

/// For each volume, a backup node and its snapshot.
pub type Points<'a> = BTreeMap<VolumeId, (&'a str, &'a Snapshot)>;

/// The nodes that may take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidates<'a> {
    /// The one that a person has specified.
    Node(&'a str),
    /// Those that may hold the application's data.
    Allowed,
    /// The same, as if the primary's home went offline now.
    OtherHomes,
}

impl<'a> Candidates<'a> {
    fn new(to: Option<&'a str>) -> Candidates<'a> {
        to.map_or(Candidates::Allowed, Candidates::Node)
    }
}

impl<'a> Group<'a> {
    /// Returns the nodes that can take over, best first and at least one, and what they would
    /// restore. Every failover and every report about one uses it, so that they cannot disagree.
    pub fn recovery(
        &self,
        candidates: Candidates<'a>,
        force: bool,
        pods: &Pods,
    ) -> Result<(Vec<&'a str>, Points<'a>), Diagnostic> {
        self.recovery_within(candidates, force, pods, &self.capacity(pods))
    }

    /// Like [`Group::recovery`], beside the other applications of a plan.
    pub fn recovery_within(
        &self,
        candidates: Candidates<'a>,
        force: bool,
        pods: &Pods,
        capacity: &Capacity,
    ) -> Result<(Vec<&'a str>, Points<'a>), Diagnostic> {
        let pods = &*self.without_replaced_instances(pods);
        let points = self.best_capture_for(candidates, force)?;
        if let Candidates::Node(node) = candidates {
            self.check_target(node, pods, force, capacity)?;
            return Ok((vec![node], points));
        }
        let view = self.world.view;
        let source = points.values().next().map_or("", |(node, _)| node);
        let nodes = view
            .cluster
            .nodes
            .keys()
            .map(String::as_str)
            .filter(|node| {
                candidates != Candidates::OtherHomes || !view.is_same_home(node, self.primary())
            });
        let mut targets = self.usable_nodes(nodes, source, |node| {
            self.check_target(node, pods, force, capacity)?;
            // An offline backup node needs --force too. Only a person who names a node overloads it.
            if force {
                capacity.check(*self, pods, node)
            } else {
                Ok(())
            }
        })?;
        self.rank(&mut targets, source, pods, capacity);
        if force {
            targets.sort_by_cached_key(|node| self.check_pods(pods, node).is_err());
        }
        Ok((targets, points))
    }

    /// Returns the target of a failover, and what it restores.
    pub fn failover_plan(
        &self,
        to: Option<&'a str>,
        force: bool,
        pods: &Pods,
    ) -> Result<(&'a str, Points<'a>), Diagnostic> {
        let (nodes, _) = self.recovery(Candidates::new(to), force, pods)?;
        Ok((nodes[0], self.best_capture(Some(nodes[0]), force)?))
    }

    /// Returns whether any node has reported a backup of each volume.
    pub fn has_backups(&self) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.all(|volume| self.world.peers.newest(volume.id()).is_some())
    }

    /// Returns a volume's snapshots that a failover may use, newest first.
    fn snapshots(
        &self,
        volume: VolumeId,
        to: Candidates,
        force: bool,
    ) -> Vec<(&'a str, &'a Snapshot)> {
        let peers = self.world.peers;
        // Any node can report a snapshot, and the source is the preferred target, which gets the
        // password. Former backup nodes matter only until the current ones have a backup.
        let is_source = |node: &str| {
            let mut volumes = self.volumes.iter();
            let is_needed =
                force || volumes.any(|volume| volume.is_backup_node(node) || !volume.is_replicated);
            let is_lost =
                to == Candidates::OtherHomes && self.world.view.is_same_home(node, self.primary());
            is_needed && !is_lost && peers.is_reachable(node)
        };
        let holders = peers.holders(volume).filter(|holder| is_source(holder.0));
        // A slow node may commit a capture after the other node has committed the next one.
        let first_arrival = |snapshot: &Snapshot| {
            let copies = holders.clone().flat_map(|(_, report)| report.newest());
            copies
                .filter(|copy| copy.capture == snapshot.capture)
                .map(Snapshot::age_key)
                .min()
        };
        let mut all = Vec::new();
        for (node, report) in holders.clone() {
            let arrivals: Vec<_> = report.newest().iter().map(first_arrival).collect();
            for (index, snapshot) in report.newest().iter().enumerate() {
                // Whatever the other node's clock says, a node's own order holds.
                let age = arrivals[index..].iter().copied().max();
                all.push((age, (node, snapshot)));
            }
        }
        // Of two snapshots from the same second, a node lists the newer one first.
        all.sort_by_key(|(age, (node, _))| std::cmp::Reverse((*age, Candidates::Node(node) == to)));
        all.into_iter().map(|(_, point)| point).collect()
    }

    /// Returns the recent captures that one node has for all the volumes: the consistent ones
    /// first, and otherwise the newest first.
    fn captures(&self, to: Candidates, force: bool) -> Vec<Points<'a>> {
        let ids = self.volumes.iter().map(|volume| volume.id());
        let all: Vec<_> = ids.map(|id| (id, self.snapshots(id, to, force))).collect();
        let complete = all[0].1.iter().filter_map(|(node, first)| {
            let is_part =
                |pair: &(&str, &Snapshot)| pair.0 == *node && pair.1.capture == first.capture;
            let parts = all
                .iter()
                .map(|(id, snapshots)| Some((*id, snapshots.iter().copied().find(is_part)?)));
            Some((first.age_key(), parts.collect::<Option<Points>>()?))
        });
        let mut captures: Vec<_> = complete.collect();
        if let Some(&((epoch, newest), _)) = captures.first() {
            // An earlier epoch may precede a restore.
            captures
                .retain(|(key, _)| key.0 == epoch && newest.duration_since(key.1) <= MAX_EXTRA_AGE);
        }
        captures.sort_by_key(|(_, points)| {
            points.values().any(|(_, snapshot)| !snapshot.is_consistent)
        });
        // One capture arrives on its nodes at different times. The target reads its own repository.
        let part = |points: &Points<'a>| points[&all[0].0];
        let local = captures.iter().position(|(_, points)| {
            let (node, snapshot) = part(points);
            let is_target = match to {
                Candidates::Node(target) => target == node,
                _ => self.has_standby(node),
            };
            is_target && snapshot.capture == part(&captures[0].1).1.capture
        });
        if let Some(index) = local {
            captures[..=index].rotate_right(1);
        }
        captures.into_iter().map(|(_, points)| points).collect()
    }

    /// Returns the capture to restore if the best one fails: another node's, or else the next one.
    /// There is only one, so that a fault of the target cannot lead to ever older data.
    pub fn fallback_capture(&self, to: Option<&str>, force: bool) -> Option<Points<'a>> {
        let source = |points: &Points<'a>| points.values().next().map(|(node, _)| *node);
        let mut captures = self.captures(Candidates::new(to), force).into_iter();
        let best = source(&captures.next()?);
        captures.min_by_key(|capture| source(capture) == best)
    }

    /// Returns the best capture. With `force`, falls back to the newest snapshot of each volume
    /// that has one.
    pub fn best_capture(&self, to: Option<&str>, force: bool) -> Result<Points<'a>, Diagnostic> {
        self.best_capture_for(Candidates::new(to), force)
    }

    fn best_capture_for(&self, to: Candidates, force: bool) -> Result<Points<'a>, Diagnostic> {
        let complete = self.captures(to, force).into_iter().next();
        let ids = self.volumes.iter().map(|volume| volume.id());
        let each = ids.filter_map(|id| Some((id, *self.snapshots(id, to, force).first()?)));
        let points = match complete {
            Some(points) => points,
            None if force => each.collect(),
            None => Default::default(),
        };
        let names: Vec<_> = self
            .volumes
            .iter()
            .map(|assignment| assignment.volume.name())
            .collect();
        let volumes = names.join(", ");
        require(!points.is_empty(), || {
            if self.captures(Candidates::Allowed, force).is_empty() {
                diagnostic!(E_VOLUME_REFUSED::no_backup, volumes)
            } else {
                diagnostic!(
                    E_VOLUME_REFUSED::no_backup_elsewhere,
                    node = self.primary(),
                    volumes
                )
            }
        })?;
        let is_empty = points.values().all(|(_, snapshot)| snapshot.size == 0);
        let has_data = |assignment: &Assignment| {
            let point = points.get(&assignment.id());
            point.is_none_or(|(_, snapshot)| !self.precedes_data(assignment, snapshot, is_empty))
        };
        self.check_each(
            |assignment| force || has_data(assignment),
            |volume| diagnostic!(E_VOLUME_REFUSED::empty_backup, volume),
        )?;
        Ok(points)
    }

    /// Returns whether the snapshot is of a new claim, from before its data arrived. An empty
    /// snapshot counts only if its whole capture `is_empty`: a claim for uploads often is.
    fn precedes_data(&self, assignment: &Assignment, snapshot: &Snapshot, is_empty: bool) -> bool {
        let record = self
            .world
            .view
            .records
            .get(&assignment.volume.application());
        let entry = record.and_then(|record| record.volumes.get(&assignment.id()));
        entry.is_some_and(|entry| {
            !entry.is_current(snapshot) || (entry.has_unsaved_data && is_empty)
        })
    }
}

//! Selects the backup and the target of a failover.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::{Group, Pods, require};
use crate::model::{Snapshot, VolumeId};

/// How much older than the newest capture a failover's may be, in seconds.
const MAX_EXTRA_AGE: u64 = 3600;

/// For each volume, a backup node and its snapshot.
pub type Points<'a> = BTreeMap<VolumeId, (&'a str, &'a Snapshot)>;

impl<'a> Group<'a> {
    /// Returns the target of a failover, and what it restores.
    pub fn failover_plan(
        &self,
        to: Option<&'a str>,
        force: bool,
        pods: &Pods,
    ) -> Result<(&'a str, Points<'a>), Diagnostic> {
        let points = self.best_capture(to, force)?;
        if let Some(node) = to {
            return self
                .check_target(node, pods, force)
                .map(|()| (node, points));
        }
        // The closer a node is to the backup, the faster it restores.
        let view = self.world.view;
        let source = points.values().next().map_or("", |(node, _)| node);
        let mut nodes: Vec<&str> = view.cluster.nodes.keys().map(String::as_str).collect();
        nodes.sort_by_key(|it| {
            (
                *it == self.primary(),
                *it != source,
                !view.is_same_home(it, source),
            )
        });
        let is_suitable = |node: &&&str| self.check_target(node, pods, false).is_ok();
        let is_healthy = |node: &&&str| self.check_target(node, pods, true).is_ok();
        let node = nodes
            .iter()
            .find(is_suitable)
            .or(nodes.iter().find(is_healthy));
        let node = *node.ok_or_else(|| diagnostic!(E_VOLUME_REFUSED::no_target))?;
        self.check_target(node, pods, force)
            .map(|()| (node, points))
    }

    /// Checks that a node in another home could take over if the primary's went offline now.
    pub fn check_any_target(&self, pods: &Pods) -> Result<(), Diagnostic> {
        let view = self.world.view;
        let nodes = view.cluster.nodes.keys();
        let nodes = nodes.filter(|node| !view.is_same_home(node, self.primary()));
        let results = nodes.map(|node| (self.check_target(node, pods, false), view.is_ready(node)));
        let best = results.max_by_key(|(result, is_ready)| (result.is_ok(), *is_ready));
        best.map_or(
            Err(diagnostic!(E_VOLUME_REFUSED::no_target)),
            |(result, _)| result,
        )
    }

    /// Returns a volume's snapshots that a failover may use, newest first.
    fn snapshots(
        &self,
        volume: VolumeId,
        to: Option<&str>,
        force: bool,
    ) -> Vec<(&'a str, &'a Snapshot)> {
        let peers = self.world.peers;
        // Any node can report a snapshot, and the source is the preferred target, which gets the
        // password. Former backup nodes matter only until the current ones have a backup.
        let is_source = |node: &str| {
            let mut volumes = self.volumes.iter();
            let is_needed = force || volumes.any(|it| it.is_backup_node(node) || !it.is_replicated);
            is_needed && peers.is_reachable(node)
        };
        let holders = peers.holders(volume).filter(|it| is_source(it.0));
        let mut all: Vec<_> = holders
            .flat_map(|(node, report)| report.newest().iter().map(move |it| (node, it)))
            .collect();
        // Of two snapshots from the same second, a node lists the newer one first.
        all.sort_by_key(|(node, it)| std::cmp::Reverse((it.age_key(), Some(*node) == to)));
        all
    }

    /// Returns the recent captures that one node has for all the volumes: the consistent ones
    /// first, and otherwise the newest first.
    fn captures(&self, to: Option<&str>, force: bool) -> Vec<Points<'a>> {
        let ids = self.volumes.iter().map(|it| it.id());
        let all: Vec<_> = ids.map(|id| (id, self.snapshots(id, to, force))).collect();
        let complete = all[0].1.iter().filter_map(|(node, first)| {
            let is_part = |it: &(&str, &Snapshot)| it.0 == *node && it.1.capture == first.capture;
            let parts = all
                .iter()
                .map(|(id, it)| Some((*id, it.iter().copied().find(is_part)?)));
            Some((first.age_key(), parts.collect::<Option<Points>>()?))
        });
        let mut captures: Vec<_> = complete.collect();
        if let Some(&((epoch, newest), _)) = captures.first() {
            // An earlier epoch may precede a restore.
            captures.retain(|(key, _)| key.0 == epoch && key.1.until(newest) <= MAX_EXTRA_AGE);
        }
        captures.sort_by_key(|(_, points)| points.values().any(|(_, it)| !it.is_consistent));
        captures.into_iter().map(|(_, points)| points).collect()
    }

    /// Returns the capture to restore if the best one fails: another node's, or else the next one.
    /// There is only one, so that a fault of the target cannot lead to ever older data.
    pub fn fallback_capture(&self, to: Option<&str>, force: bool) -> Option<Points<'a>> {
        let source = |points: &Points<'a>| points.values().next().map(|(node, _)| *node);
        let mut captures = self.captures(to, force).into_iter();
        let best = source(&captures.next()?);
        captures.min_by_key(|it| source(it) == best)
    }

    /// Returns the best capture. With `force`, falls back to the newest snapshot of each volume
    /// that has one.
    pub fn best_capture(&self, to: Option<&str>, force: bool) -> Result<Points<'a>, Diagnostic> {
        let complete = self.captures(to, force).into_iter().next();
        let ids = self.volumes.iter().map(|it| it.id());
        let each = ids.filter_map(|id| Some((id, *self.snapshots(id, to, force).first()?)));
        let points = complete.unwrap_or_else(|| each.filter(|_| force).collect());
        let names: Vec<_> = self.volumes.iter().map(|it| it.volume.name()).collect();
        let volumes = names.join(", ");
        require(!points.is_empty(), || {
            diagnostic!(E_VOLUME_REFUSED::no_backup, volumes)
        })?;
        Ok(points)
    }
}

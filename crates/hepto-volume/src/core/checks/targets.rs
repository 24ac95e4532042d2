//! Checks and ranks the nodes that could get an application's volumes.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::capacity::Capacity;
use super::colocation::Affinity;
use super::{Group, Pods, require};
use crate::core::{architecture, exclusions, images};

/// A node without a backup relieves the only master of data up to this size: 20 s at 20 Mbit/s.
const MAX_QUICK_BYTES: u64 = 50_000_000;
/// What that download adds to [`Capacity::score`].
const DOWNLOAD_SCORE: u64 = 300;

impl<'a> Group<'a> {
    /// Checks that `node` can run the pods and hold the data. With `force`, checks only the node and its disk.
    pub(super) fn check_target(
        &self,
        node: &str,
        pods: &Pods,
        force: bool,
        capacity: &Capacity,
    ) -> Result<(), Diagnostic> {
        self.check_destination(node, pods, force)?;
        let unlimited = Capacity::default();
        let capacity = if self.admitted_target() == Some(node) {
            &unlimited
        } else {
            capacity
        };
        if !force {
            capacity.check(*self, pods, node)?;
        }
        self.check_space(node, capacity.incoming(node), |volumes| {
            self.world.size_beyond_standby(node, volumes)
        })
    }

    pub(super) fn check_move(
        &self,
        to: &str,
        pods: &Pods,
        capacity: &Capacity,
    ) -> Result<(), Diagnostic> {
        self.check_bound()?;
        self.check_claims()?;
        require(to != self.primary(), || {
            diagnostic!(E_VOLUME_REFUSED::same_node, node = to)
        })?;
        self.check_reachable(self.primary())?;
        self.check_intact()?;
        exclusions::check_release(self.world, self.primary(), self.volumes)?;
        // The move may have to be undone.
        exclusions::check_release(self.world, to, self.volumes)?;
        self.source(to)?;
        self.check_target(to, pods, false, capacity)
    }

    /// Returns the nodes to which the volumes can move, best first and at least one.
    pub fn move_targets(
        &self,
        to: Option<&'a str>,
        pods: &Pods,
        capacity: &Capacity,
    ) -> Result<Vec<&'a str>, Diagnostic> {
        if let Some(node) = to {
            self.check_move(node, pods, capacity)?;
            return Ok(vec![node]);
        }
        let source = self.source(self.primary())?;
        let nodes = self.world.view.cluster.nodes.keys().map(String::as_str);
        let others = nodes.filter(|node| *node != self.primary());
        let mut targets =
            self.usable_nodes(others, source, |node| self.check_move(node, pods, capacity))?;
        self.rank(&mut targets, source, pods, capacity);
        Ok(targets)
    }

    /// Returns the nodes that pass `check` and may hold the data, or else the most plausible one's error.
    pub(super) fn usable_nodes(
        &self,
        nodes: impl Iterator<Item = &'a str>,
        source: &str,
        check: impl Fn(&str) -> Result<(), Diagnostic>,
    ) -> Result<Vec<&'a str>, Diagnostic> {
        let view = self.world.view;
        let application = &self.volumes[0].volume.application();
        let is_primary_plausible = self.world.peers.is_reachable(self.primary())
            && !self.is_primary_healthy()
            && self.check_disks(self.primary()).is_ok();
        let mut targets = Vec::new();
        let mut errors = Vec::new();
        for node in nodes {
            let is_allowed = view.may_hold(application, node);
            let rank = [
                node == self.primary() && !is_primary_plausible,
                !is_allowed,
                !view.is_ready(node),
                node != source,
            ];
            match check(node) {
                Ok(()) if is_allowed => targets.push(node),
                Ok(()) => errors.push((
                    rank,
                    diagnostic!(E_VOLUME_REFUSED::not_allowed, application, node),
                )),
                Err(error) => errors.push((rank, error)),
            }
        }
        require(!targets.is_empty(), || {
            match errors.into_iter().min_by_key(|(rank, _)| *rank) {
                Some((_, error)) => error,
                None => diagnostic!(E_VOLUME_REFUSED::no_target),
            }
        })?;
        Ok(targets)
    }

    /// Sorts the nodes, best first. `source` has the backup.
    pub(super) fn rank(&self, nodes: &mut [&str], source: &str, pods: &Pods, capacity: &Capacity) {
        let world = self.world;
        let application = &self.volumes[0].volume.application();
        let is_holder = |node: &str| node == source || self.volumes[0].is_backup_node(node);
        let mut holders = nodes.iter().filter(|node| is_holder(node));
        let relieves_master = holders.all(|node| capacity.is_only_master(node))
            && world.size(self.volumes) <= MAX_QUICK_BYTES;
        let can_copy_images = nodes
            .iter()
            .any(|node| images::has_all(world, application, node));
        nodes.sort_by_cached_key(|&node| {
            let has_backup = is_holder(node);
            let is_quick = !has_backup && relieves_master;
            let has_images = images::has_all(world, application, node);
            let drawbacks = [
                self.admitted_target() != Some(node),
                architecture::differs(world.view, self.volumes, node),
                node == self.primary(),
                self.shares_affinity(node, Affinity::Apart, pods),
                // A node of an earlier release would depend on the registries.
                !images::keeps_images(world, node),
                !self.shares_affinity(node, Affinity::Together, pods),
                can_copy_images && !has_images && !is_quick,
                // The closer a node is to a backup, the faster it restores.
                !self.has_standby(node),
                !has_backup && !is_quick,
                self.lacks_bulk_disk(node),
                !has_backup && !is_quick && !world.view.is_same_home(node, source),
                capacity.permille(*self, pods, node) > 1000,
            ];
            let download = if has_backup { 0 } else { DOWNLOAD_SCORE };
            let score = capacity.score(*self, pods, node).saturating_add(download);
            (
                drawbacks,
                score,
                node != source,
                !world.view.is_same_home(node, source),
            )
        });
    }

    pub(super) fn has_standby(&self, node: &str) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.any(|volume| self.world.peers.has_standby(node, volume))
    }
}

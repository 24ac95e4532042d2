//! Selects the backup node that keeps a standby copy. The choice follows from the reports and is in
//! no record, so a master that was restored from an old snapshot finds the existing copy.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::placement::World;
use crate::model::{Assignment, Standby};

impl<'a> World<'a> {
    fn standby_policy(&self, volume: &Assignment) -> Option<&'a str> {
        self.view.found.get(&volume.id())?.policy.standby.as_deref()
    }

    fn is_standby_candidate(&self, node: &str, volume: &Assignment) -> bool {
        let is_allowed = |value| value == "true" || value == node;
        self.standby_policy(volume).is_some_and(is_allowed)
            && self.peers.standby(node, volume).is_some()
    }

    /// Returns the best node, and whether it has copies of all the volumes that fail over together.
    fn standby_node(&self, volume: &'a Assignment) -> Option<(&'a str, bool)> {
        let group = self
            .view
            .records
            .get(&volume.volume.application())?
            .assignments();
        let group = group.filter(|other| other.primary == volume.primary);
        let nodes = volume
            .backup_nodes
            .iter()
            .filter(|node| self.is_standby_candidate(node, volume));
        let ranked = nodes.map(|node| {
            let wanted = group
                .clone()
                .filter(|other| self.standby_policy(other).is_some());
            let states = wanted.filter_map(|other| self.peers.standby(node, other));
            let is_complete = states.clone().all(|state| state.snapshot().is_some());
            let rank = [
                self.is_lost(node),
                group
                    .clone()
                    .any(|other| self.peers.disk_failure(node, &other.volume).is_some()),
                states.clone().any(|state| *state == Standby::NoSpace),
                !is_complete,
                states.clone().all(|state| *state == Standby::Off),
                !self.view.is_ready(node),
            ];
            (rank, node.as_str(), is_complete)
        });
        ranked
            .min()
            .map(|(_, node, is_complete)| (node, is_complete))
    }

    /// Returns whether the reports are complete. After a takeover, the annotation may be out of
    /// date, and the copy is about to be needed.
    fn can_place_standby(&self, volume: &Assignment) -> bool {
        let is_known =
            |node: &String| self.peers.volume(node, volume.id()).is_some() || self.is_lost(node);
        let record = self.view.records.get(&volume.volume.application());
        record.is_some_and(|record| record.operation.is_none())
            && self.view.found.contains_key(&volume.id())
            && self.peers.has_directory(volume)
            && (self.standby_policy(volume) != Some("true")
                || volume.backup_nodes.iter().all(is_known))
    }

    /// Returns whether `node` must start (true) or delete a standby copy now.
    pub fn standby_change(&self, node: &str, volume: &'a Assignment) -> Option<bool> {
        self.peers.confirmed(node, volume)?;
        let is_on = *self.peers.standby(node, volume)? != Standby::Off;
        // A node is released only once its successor is complete. Otherwise two full ones would take turns.
        let is_selected =
            |(best, is_complete): (&str, bool)| best == node || (is_on && !is_complete);
        let is_wanted = self.is_standby_candidate(node, volume)
            && self.standby_node(volume).is_some_and(is_selected);
        (is_wanted != is_on && self.can_place_standby(volume)).then_some(is_wanted)
    }

    /// Returns why the volume lacks the standby copy that its annotation requests.
    pub fn standby_problem(&self, assignment: &'a Assignment) -> Option<Diagnostic> {
        self.standby_policy(assignment)?;
        if !self.can_place_standby(assignment) || !assignment.is_replicated {
            return None;
        }
        let volume = assignment.volume.name();
        let Some((node, _)) = self.standby_node(assignment) else {
            return Some(diagnostic!(W_VOLUME_STANDBY::no_node, volume));
        };
        let facts = &self.peers.volume(node, assignment.id())?.facts;
        if let Err(error) = self.peers.check_disk(node, &assignment.volume) {
            return Some(diagnostic!(
                W_VOLUME_STANDBY::failed,
                node,
                volume,
                error = error.message()
            ));
        }
        if facts.standby == Some(Standby::NoSpace) {
            return Some(diagnostic!(W_VOLUME_STANDBY::no_space, node, volume));
        }
        let error = facts.standby_error.as_ref()?;
        Some(diagnostic!(W_VOLUME_STANDBY::failed, node, volume, error))
    }

    /// Returns the bytes that a move or a failover adds to the disk of `node`.
    pub fn size_beyond_standby(&self, node: &str, group: &[&Assignment]) -> u64 {
        let copies = group
            .iter()
            .filter_map(|volume| self.peers.standby(node, volume)?.size());
        copies.fold(self.size(group), u64::saturating_sub)
    }
}

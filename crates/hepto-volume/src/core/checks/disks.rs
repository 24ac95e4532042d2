//! Checks that a node's disks work, and have room for the volumes.

use hepto_diagnostic::{Diagnostic, diagnostic, text};

use super::capacity::Incoming;
use super::{Group, Pods};
use crate::model::Assignment;

const MIB: u64 = 1 << 20;

impl Group<'_> {
    /// Fails if a disk that these volumes need on `node` has failed or is not mounted.
    pub fn check_disks(&self, node: &str) -> Result<(), Diagnostic> {
        let mut volumes = self.volumes.iter();
        volumes.try_for_each(|assignment| self.world.peers.check_disk(node, &assignment.volume))
    }

    /// Checks that `node` can hold new copies of the volumes.
    pub fn check_space_for_copies(&self, node: &str) -> Result<(), Diagnostic> {
        self.check_disks(node)?;
        let incoming = self.capacity(&Pods::default()).incoming(node);
        self.check_space(node, incoming, |volumes| self.world.size(volumes))
    }

    /// Checks each disk. `size` returns the bytes that some of the volumes add to it.
    pub(super) fn check_space(
        &self,
        node: &str,
        incoming: Incoming,
        size: impl Fn(&[&Assignment]) -> u64,
    ) -> Result<(), Diagnostic> {
        self.compare_space(node, incoming, size).map_err(|refusal| {
            let mut branches = self
                .world
                .view
                .assignments()
                .flat_map(|volume| &volume.diverged);
            if branches.any(|branch| branch.node == node) {
                refusal.with_fix(text!(space_fix_diverged, node))
            } else {
                refusal
            }
        })
    }

    fn compare_space(
        &self,
        node: &str,
        mut incoming: Incoming,
        size: impl Fn(&[&Assignment]) -> u64,
    ) -> Result<(), Diagnostic> {
        let Some(report) = self.world.peers.report(node) else {
            return Ok(());
        };
        let is_on_bulk_disk =
            |own: &&Assignment| own.volume.is_bulk() && report.bulk_available.is_some();
        let (bulk, main): (Vec<_>, Vec<_>) =
            self.volumes.iter().copied().partition(is_on_bulk_disk);
        if report.bulk_available.is_none() {
            incoming.main = incoming.main.saturating_add(incoming.bulk);
        }
        let disks = [
            (report.available, incoming.main, size(&main)),
            (report.bulk_available, incoming.bulk, size(&bulk)),
        ];
        for (available, reserved, needed) in disks {
            if available
                .is_some_and(|bytes| needed <= bytes && needed > bytes.saturating_sub(reserved))
            {
                let needed = needed.div_ceil(MIB);
                return Err(diagnostic!(E_VOLUME_REFUSED::disk_taken, node, needed));
            }
        }
        let shortfall = |available: Option<u64>, needed: u64| {
            let available = available.filter(|bytes| *bytes < needed)?;
            Some((available / MIB, needed.div_ceil(MIB)))
        };
        if let Some((available, needed)) = shortfall(report.available, size(&main)) {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::too_small,
                node,
                available,
                needed
            ));
        }
        if let Some((available, needed)) = shortfall(report.bulk_available, size(&bulk)) {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::bulk_too_small,
                node,
                available,
                needed
            ));
        }
        Ok(())
    }

    /// Returns whether bulk volumes would take space on the node's only disk.
    pub(super) fn lacks_bulk_disk(&self, node: &str) -> bool {
        let report = self.world.peers.report(node);
        report.is_none_or(|report| report.bulk_available.is_none())
            && self.volumes.iter().any(|own| own.volume.is_bulk())
    }
}

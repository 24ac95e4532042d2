//! Tracks what has changed in a node's report, so that each master receives only what it lacks.

use std::collections::BTreeMap;

use crate::model::{Report, ReportDelta, VolumeId};

/// The last report, and when its parts changed. Versions count from the start of the service.
#[derive(Debug, Default)]
pub struct ReportVersions {
    /// Digests count from here, so that they differ after a restart.
    session: u64,
    report: Report,
    version: u64,
    /// The first version with the present set of volumes.
    oldest_base: u64,
    /// The version in which each volume last changed, if that is after `oldest_base`.
    changed_in: BTreeMap<VolumeId, u64>,
}

impl ReportVersions {
    pub fn new(session: u64) -> ReportVersions {
        ReportVersions {
            session,
            ..ReportVersions::default()
        }
    }

    pub fn update(&mut self, report: Report) {
        if report == self.report {
            return;
        }
        self.version += 1;
        if report.volumes.keys().eq(self.report.volumes.keys()) {
            for (id, volume) in &report.volumes {
                if self.report.volumes[id] != *volume {
                    self.changed_in.insert(*id, self.version);
                }
            }
        } else {
            self.oldest_base = self.version;
            self.changed_in.clear();
        }
        self.report = report;
    }

    pub fn digest(&self) -> u64 {
        self.session.wrapping_add(self.version)
    }

    /// Returns what a master with the digest `known` needs: the whole report, a delta or nothing.
    pub fn since(
        &mut self,
        known: Option<u64>,
        accepts_delta: bool,
    ) -> (Option<Report>, Option<ReportDelta>) {
        // A master keeps a report that the node could not store apart from the known one.
        let allows_delta = accepts_delta && !self.report.disk_failures.affects_state();
        match known.map(|digest| digest.wrapping_sub(self.session)) {
            Some(base) if base == self.version => (None, None),
            Some(base) if allows_delta && (self.oldest_base..self.version).contains(&base) => {
                // The unchanged volumes are most of the report, so they are not cloned.
                let volumes = std::mem::take(&mut self.report.volumes);
                let mut changes = self.report.clone();
                for (id, version) in &self.changed_in {
                    if *version > base {
                        changes.volumes.insert(*id, volumes[id].clone());
                    }
                }
                self.report.volumes = volumes;
                (None, Some(ReportDelta(changes)))
            }
            _ => (Some(self.report.clone()), None),
        }
    }
}

//! Keeps the facts about the sandbox, the disks and the volumes' directories current.

use std::time::Duration;

use hepto_diagnostic::log;
use hepto_volume::core::disk_failure;
use hepto_volume::fence::{Enforcer, hide};
use hepto_volume::model::{Assignment, VolumeId};
use hepto_volume::sandbox::Sandbox;
use hepto_volume::system::now;

use super::{State, Work};
use crate::service::first_data::has_data;
use crate::service::live_directory::inspect;
use crate::service::settings::Settings;
use crate::service::volume_disks;

/// Up to this many volumes are all checked at every observation.
const MAX_UNTHROTTLED_VOLUMES: usize = 8;
/// With more, this is the minimum interval for those that no assignment or job has touched.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(3);

impl State {
    pub fn find_sandbox(&mut self, settings: &Settings) {
        let find = || Sandbox::find(&settings.run_directory, self.sandbox.clone());
        let sandbox = settings.sandbox.clone().or_else(find);
        if sandbox != self.sandbox {
            self.sandbox = sandbox;
            self.next_inspection = Duration::ZERO;
            self.enforcer = Enforcer::default();
        }
    }

    /// Records that a job has ended, and may have changed its directories.
    pub fn touch(&mut self, work: &Work) {
        for id in work.volumes() {
            self.touched.insert(id);
            if let Some(assignment) = self.node.assignment(id) {
                self.enforcer.recheck(&assignment.volume.path);
            }
        }
    }

    /// Finds the sandbox, and checks the disks, the directories of `volumes`, and any that are due.
    pub fn observe(&mut self, settings: &Settings, volumes: &[VolumeId]) {
        self.find_sandbox(settings);
        let previous = self.node.facts.disk_failures.clone();
        volume_disks::observe(settings, self.sandbox.as_ref(), &mut self.node.facts);
        let now = now();
        if self.node.facts.disk_failures != previous {
            self.next_inspection = Duration::ZERO;
            for problem in disk_failure::problems(&settings.name, &self.node.report(now)) {
                log!(ERROR, problem);
            }
        }
        let mut due = std::mem::take(&mut self.touched);
        due.extend(volumes);
        if now.boot >= self.next_inspection
            || self.node.assignments().count() <= MAX_UNTHROTTLED_VOLUMES
        {
            self.next_inspection = now.boot + INSPECTION_INTERVAL;
            due.extend(self.node.assignments().map(Assignment::id));
        }
        let due: Vec<_> = due.into_iter().collect();
        self.inspect_directories(settings, &due);
    }

    /// Checks those of the volumes of which this node is the primary.
    pub fn inspect_directories(&mut self, settings: &Settings, volumes: &[VolumeId]) {
        let Some(sandbox) = self.sandbox.clone() else {
            return;
        };
        let mut results = Vec::new();
        for &id in volumes {
            if let Some(assignment) = self.node.assignment(id)
                && let Some(found) = inspect(settings, &sandbox, &self.node.facts, assignment)
            {
                results.push((id, found));
            }
        }
        if sandbox.is_running() {
            for (id, found) in results {
                found.record(self.facts(id));
                self.facts(id).has_unsaved_data = self.has_unsaved_data(settings, &sandbox, id);
            }
        }
    }

    fn has_unsaved_data(&self, settings: &Settings, sandbox: &Sandbox, id: VolumeId) -> bool {
        let facts = self.node.facts.volumes.get(&id).into_iter();
        let mut sent = facts.flat_map(|facts| facts.sent.values());
        if !sent.any(|snapshot| snapshot.size == 0) {
            return false;
        }
        let assignment = self.node.assignment(id);
        let paths = assignment.and_then(|own| settings.paths(sandbox, &own.volume).ok());
        paths.is_some_and(|paths| {
            has_data(
                &hide::locate(&paths.marked.directory),
                &self.node.exclusions(id),
            )
        })
    }
}

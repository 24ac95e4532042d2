//! How many jobs of each class may run at a time.

use hepto_volume::core::node::Job;

use super::state::Work;

/// Workers for standby copies. A first copy takes hours, and must not delay backups.
const MAX_STANDBY: usize = 2;
/// Workers that an operation waits for.
const MAX_URGENT: usize = 4;
/// Workers for regular backups and cleanup.
const MAX_BACKGROUND: usize = 3;

/// Which limit applies to a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// It needs no worker.
    Inline,
    Urgent,
    Standby,
    Background,
    /// The seeds of one backup node take turns. They run for days, so no other limit counts them.
    Seed,
    /// It has a worker of its own, because the others may never be idle.
    Housekeeping,
}

pub fn class(work: &Work) -> Class {
    match work {
        Work::Job(Job::Backup { .. } | Job::Restore(..)) => Class::Urgent,
        Work::Job(
            Job::Adopt(_)
            | Job::AwaitUnused(..)
            | Job::SetAside(..)
            | Job::Install(_)
            | Job::DiscardSnapshots(..),
        )
        | Work::StartGuard => Class::Inline,
        Work::Seed(_) => Class::Seed,
        Work::Housekeeping => Class::Housekeeping,
        Work::Job(Job::UpdateStandby(_)) => Class::Standby,
        _ => Class::Background,
    }
}

/// Returns the backup node that a job uploads to.
pub fn destination(work: &Work) -> Option<&str> {
    match work {
        Work::Seed(capture) | Work::Scheduled(capture) | Work::Job(Job::Backup { capture, .. }) => {
            Some(&capture.to)
        }
        Work::Job(Job::UploadDiverged { to, .. }) => Some(to),
        _ => None,
    }
}

/// Counts the jobs that `work` competes with. All uploads to another node count as one, so that a
/// slow node cannot occupy every worker.
fn load<'a>(work: &Work, running: impl Iterator<Item = &'a Work>) -> usize {
    let mut counted = Vec::new();
    for node in running.map(destination) {
        if node.is_none() || node == destination(work) || !counted.contains(&node) {
            counted.push(node);
        }
    }
    counted.len()
}

/// Returns whether the limits let `work` start beside the `running` jobs.
pub fn has_room<'a>(work: &Work, running: impl Iterator<Item = &'a Work>) -> bool {
    let mut peers = running.filter(|other| class(other) == class(work));
    let limit = match class(work) {
        Class::Inline => return true,
        Class::Seed => return peers.all(|other| destination(other) != destination(work)),
        Class::Housekeeping => 1,
        Class::Urgent => MAX_URGENT,
        Class::Standby => MAX_STANDBY,
        Class::Background => MAX_BACKGROUND,
    };
    load(work, peers) < limit
}

#[cfg(test)]
mod tests {
    use hepto_volume::core::node::Capture;

    use super::*;

    fn backup(to: &str) -> Work {
        Work::Scheduled(Capture {
            application: String::new(),
            to: to.into(),
            volumes: Vec::new(),
        })
    }

    #[test]
    fn slow_node_leaves_a_worker_for_the_others() {
        let running = ["slow"; 6].map(backup);
        assert!(!has_room(&backup("slow"), running.iter()));
        assert!(has_room(&backup("fast"), running.iter()));
    }

    #[test]
    fn housekeeping_starts_while_backups_occupy_every_worker() {
        let running = ["mars", "venus", "pluto"].map(backup);
        assert!(!has_room(&backup("ceres"), running.iter()));
        assert!(has_room(&Work::Housekeeping, running.iter()));
    }
}

//! How many jobs of each class may run at a time.

use std::time::Duration;

use hepto_volume::core::node::{Job, MAX_URGENT_TRANSFERS, Position};

use super::state::Work;

/// Workers for standby copies. A first copy takes hours, and must not delay backups.
const MAX_STANDBY: usize = 2;
/// Workers for regular backups and cleanup.
const MAX_BACKGROUND: usize = 3;
/// Further workers for jobs that overtake others. Short transfers have as many again.
const EXTRA_WORKERS: usize = 2;
/// A background job that runs for longer can be overtaken.
const SLOW_JOB_TIME: Duration = Duration::from_secs(10);

/// A job that has or needs a worker.
pub struct Contender<'a> {
    pub work: &'a Work,
    /// Set for the transfers of operations.
    pub position: Option<Position>,
    /// How long it has been running.
    pub elapsed: Duration,
}

impl Contender<'_> {
    fn overtakes(&self, running: &Contender<'_>) -> bool {
        match (&self.position, &running.position) {
            (Some(own), Some(other)) => own.overtakes(other),
            _ => matches!(self.work, Work::Scheduled(_)) && running.elapsed > SLOW_JOB_TIME,
        }
    }
}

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
        // Backups wait for it, so it must not wait for their workers.
        Work::Housekeeping | Work::Maintenance | Work::Job(Job::Rekey(_)) => Class::Housekeeping,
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

/// Returns whether the limits let `job` start beside the `running` ones.
pub fn has_room(job: &Contender<'_>, running: &[Contender<'_>]) -> bool {
    let work = job.work;
    let mut peers = running
        .iter()
        .filter(|other| class(other.work) == class(work));
    let limit = match class(work) {
        Class::Inline => return true,
        Class::Seed => return peers.all(|other| destination(other.work) != destination(work)),
        Class::Housekeeping => 1,
        Class::Urgent => MAX_URGENT_TRANSFERS,
        Class::Standby => MAX_STANDBY,
        Class::Background => MAX_BACKGROUND,
    };
    let is_short = job.position.as_ref().is_some_and(Position::is_short);
    let extra = if is_short {
        2 * EXTRA_WORKERS
    } else {
        EXTRA_WORKERS
    };
    let ahead = peers.clone().filter(|other| !job.overtakes(other));
    load(work, ahead.map(|other| other.work)) < limit
        && load(work, peers.map(|other| other.work)) < limit + extra
}

#[cfg(test)]
mod tests {
    use hepto_volume::core::node::Capture;
    use hepto_volume::model::{Phase, SnapshotKind, TaskId};
    use hepto_volume::requests::Rank;

    use super::*;

    fn backup(to: &str) -> Work {
        Work::Scheduled(Capture {
            application: String::new(),
            to: to.into(),
            volumes: Vec::new(),
        })
    }

    fn starts(work: &Work, running: &[Work], seconds: u64) -> bool {
        let contender = |work| Contender {
            work,
            position: None,
            elapsed: Duration::from_secs(seconds),
        };
        let running: Vec<_> = running.iter().map(contender).collect();
        has_room(&contender(work), &running)
    }

    #[test]
    fn two_slow_captures_do_not_hold_up_the_other_namespaces() {
        let running = ["mars", "venus"].repeat(4);
        let running: Vec<_> = running.into_iter().map(backup).collect();
        assert!(!starts(&backup("mars"), &running[..4], 1));
        assert!(starts(&backup("mars"), &running[..4], 30));
        assert!(!starts(&backup("mars"), &running, 30));
    }

    #[test]
    fn small_site_does_not_wait_for_photo_archives() {
        let work = &Work::Job(Job::Backup {
            task: TaskId(1),
            capture: Capture {
                application: String::new(),
                to: "mars".into(),
                volumes: Vec::new(),
            },
            kind: SnapshotKind::Regular,
        });
        let contender = |phase, rank| Contender {
            work,
            position: Some(Position::new(String::new(), phase, rank)),
            elapsed: Duration::ZERO,
        };
        let archive = Rank {
            priority: 0,
            bytes: 1 << 38,
        };
        for (phase, priority, bytes, max_archives) in [
            (Phase::Active, 0, 1 << 37, 3),
            (Phase::Active, -1, 1 << 20, 3),
            (Phase::Active, 1, 1 << 38, 5),
            (Phase::Active, 0, 1 << 30, 5),
            (Phase::Active, 0, 1 << 20, 7),
            (Phase::Stopped, -1, 1 << 38, 7),
        ] {
            let job = contender(phase, Rank { priority, bytes });
            let running: Vec<_> = (0..=max_archives)
                .map(|_| contender(Phase::Active, archive))
                .collect();
            assert!(has_room(&job, &running[1..]), "{:?}", job.position);
            assert!(!has_room(&job, &running), "{:?}", job.position);
        }
    }

    #[test]
    fn slow_node_leaves_a_worker_for_the_others() {
        let running = ["slow"; 6].map(backup);
        assert!(!starts(&backup("slow"), &running, 0));
        assert!(starts(&backup("fast"), &running, 0));
    }

    #[test]
    fn housekeeping_starts_while_backups_occupy_every_worker() {
        let running = ["mars", "venus", "pluto"].map(backup);
        assert!(!starts(&backup("ceres"), &running, 0));
        assert!(starts(&Work::Housekeeping, &running, 0));
    }
}

//! The event loop's periodic jobs and their intervals. They share one timer, so that an idle node
//! wakes up only once per second for all of them. A feature does not add one: it is a service.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::reload_guard::PROBATION_PERIOD;

/// Resolution of the schedule.
const TICK: Duration = Duration::from_secs(1);

/// Work that is triggered by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// Report all sessions even if none has changed, because their ages and counters have.
    Sessions,
    /// Release the guard after a reload.
    EndProbation,
    /// Apply new k3s server settings once all masters have them.
    ServerSettings,
    /// Restart k3s if its certificates or etcd need it.
    Maintenance,
    /// Propagate the mesh state to Kubernetes.
    Kubernetes,
    /// Update the members and their homes for the Kubernetes controllers.
    Members,
    /// Log OOM kills, and collect the result of a disk check.
    Limits,
    /// Sample the CPU time. Usage is averaged over the job's interval.
    Cpu,
    /// Sample the traffic of the uplink. While the node is busy, shaping has its own timer.
    Shaping,
    /// Read the ARP frames that have arrived.
    AddressConflicts,
    /// Run the jobs of the services.
    Services,
    /// Pass new resolvers and public addresses to the firewall.
    LanFilter,
    /// Sample the node's state for the status history.
    History,
    /// Log how many lines the log's rate limit has suppressed.
    SuppressedLogs,
}

/// When a job runs.
struct Timing {
    /// The time until its first run.
    delay: Duration,
    /// `None` if it runs only once.
    interval: Option<Duration>,
}

impl Timing {
    const fn every(interval: Duration) -> Timing {
        Timing {
            delay: Duration::ZERO,
            interval: Some(interval),
        }
    }
}

/// Jobs that are due together run in this order.
const JOBS: [(Job, Timing); 14] = [
    // First, because later jobs read which nodes are live.
    (Job::Sessions, Timing::every(TICK)),
    (
        Job::EndProbation,
        Timing {
            delay: PROBATION_PERIOD,
            interval: None,
        },
    ),
    (Job::ServerSettings, Timing::every(TICK)),
    (Job::Maintenance, Timing::every(TICK)),
    (Job::Kubernetes, Timing::every(TICK)),
    (Job::Members, Timing::every(Duration::from_secs(5))),
    (Job::Limits, Timing::every(TICK)),
    (Job::Cpu, Timing::every(Duration::from_secs(30))),
    (Job::Shaping, Timing::every(TICK)),
    (Job::AddressConflicts, Timing::every(TICK)),
    (Job::Services, Timing::every(TICK)),
    (Job::LanFilter, Timing::every(TICK)),
    (
        Job::History,
        Timing {
            delay: Duration::from_secs(60),
            interval: Some(Duration::from_secs(60)),
        },
    ),
    (Job::SuppressedLogs, Timing::every(TICK)),
];

/// Tracks when each job is due.
pub(super) struct Schedule {
    timer: Interval,
    /// The next run of each entry of [`JOBS`]; `None` if there is none.
    deadlines: [Option<Instant>; JOBS.len()],
}

impl Schedule {
    /// Creates a schedule whose initial delays count from `start`.
    pub fn new(start: Instant) -> Self {
        let mut timer = interval_at(start, TICK);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Schedule {
            timer,
            deadlines: JOBS.map(|(_, timing)| Some(start + timing.delay)),
        }
    }

    /// Waits for the next tick and returns the jobs that are due. Cancel-safe.
    pub async fn tick(&mut self) -> Vec<Job> {
        // This is the scheduled time of the tick, so jitter cannot make a job miss the next one.
        let now = self.timer.tick().await;
        self.take_due(now)
    }

    fn take_due(&mut self, now: Instant) -> Vec<Job> {
        let mut due = Vec::new();
        for ((job, timing), deadline) in JOBS.into_iter().zip(&mut self.deadlines) {
            if deadline.is_some_and(|at| at <= now) {
                *deadline = timing.interval.map(|interval| now + interval);
                due.push(job);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks, in seconds from the start, at which `job` runs.
    fn runs(job: Job, ticks: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        let is_due = |tick: &u32| schedule.take_due(start + TICK * *tick).contains(&job);
        ticks.into_iter().filter(is_due).collect()
    }

    #[tokio::test]
    async fn jobs_run_at_their_intervals() {
        assert_eq!(runs(Job::Sessions, 0..3), [0, 1, 2]);
        assert_eq!(runs(Job::EndProbation, 0..100), [3]);
        assert_eq!(runs(Job::Cpu, 0..70), [0, 30, 60]);
        assert_eq!(runs(Job::History, 0..130), [60, 120]);
    }

    #[tokio::test]
    async fn overdue_job_runs_once() {
        assert_eq!(runs(Job::Cpu, [0, 100, 101, 130]), [0, 100, 130]);
    }
}

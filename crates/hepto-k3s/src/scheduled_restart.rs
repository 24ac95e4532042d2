//! Schedules restarts for work that k3s does only at startup: renewing certificates and
//! defragmenting etcd. This module is pure: the time is an argument. Pods keep running, and masters
//! restart one at a time, as for any other restart.

mod certificate_renewal;

use std::time::{Duration, Instant, SystemTime};

use self::certificate_renewal::renewal;
use crate::certificate_expiry::{Certificates, DAY};
use crate::datastore_size::DatastoreSize;

/// Minimum interval between restarts of a ready node, if the first did not help.
const RETRY_INTERVAL: Duration = DAY;
/// Minimum interval between restarts while the node is not ready.
const UNREADY_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Urgency of a restart, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// Restart once the node is ready and the other masters keep the quorum.
    Routine,
    /// Restart once the node is ready, even if that costs the quorum for a minute.
    Urgent,
    /// The node does not work without it.
    Overdue,
}

/// The values last read from the disk.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// The certificates that expire first.
    pub certificates: Certificates,
    /// On a master, the size of the datastore.
    pub datastore: Option<DatastoreSize>,
}

/// Current state of k3s and its cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The node is ready. On an agent, this shows that a master can issue certificates.
    pub is_ready: bool,
    /// No other master is offline; always true on an agent.
    pub masters_online: bool,
}

/// One reason to restart.
#[derive(Debug, Default)]
struct Task {
    /// Time of the last start or restart request while the task was due.
    attempted: Option<Instant>,
}

impl Task {
    fn needs_restart(
        &mut self,
        urgency: Option<Urgency>,
        conditions: Conditions,
        now: Instant,
    ) -> bool {
        let Some(urgency) = urgency else {
            self.attempted = None;
            return false;
        };
        let is_allowed = match urgency {
            Urgency::Routine => conditions.is_ready && conditions.masters_online,
            Urgency::Urgent => conditions.is_ready,
            Urgency::Overdue => true,
        };
        let interval = if conditions.is_ready {
            RETRY_INTERVAL
        } else {
            UNREADY_RETRY_INTERVAL
        };
        let is_recent = |at| now.saturating_duration_since(at) < interval;
        is_allowed && !self.attempted.is_some_and(is_recent)
    }
}

/// The schedule of one node.
#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    renewal: Task,
    defragmentation: Task,
}

impl Maintenance {
    /// Records a start of k3s. Whatever caused it, it is an attempt at every task that is due.
    pub fn record_start(&mut self, observed: &Observation, now: Instant, wall: SystemTime) {
        self.renewal.attempted = renewal(observed, wall).map(|_| now);
        self.defragmentation.attempted = defragmentation(observed).map(|_| now);
    }

    /// Returns the reason if k3s must be restarted now.
    pub fn poll(
        &mut self,
        observed: &Observation,
        conditions: Conditions,
        now: Instant,
        wall: SystemTime,
    ) -> Option<&'static str> {
        let renews = self
            .renewal
            .needs_restart(renewal(observed, wall), conditions, now);
        let defragments =
            self.defragmentation
                .needs_restart(defragmentation(observed), conditions, now);
        let reason = match (renews, defragments) {
            (true, _) => "its certificates are due for renewal",
            (false, true) => "etcd is close to its quota and needs defragmentation",
            (false, false) => return None,
        };
        self.record_start(observed, now, wall);
        Some(reason)
    }
}

fn defragmentation(observed: &Observation) -> Option<Urgency> {
    match observed.datastore? {
        size if size.is_full() => Some(Urgency::Overdue),
        size => size.is_nearly_full().then_some(Urgency::Routine),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::certificate_expiry::Expiry;

    const HOUR: Duration = Duration::from_secs(3600);
    const HEALTHY: Conditions = Conditions {
        is_ready: true,
        masters_online: true,
    };
    const MASTER_OFFLINE: Conditions = Conditions {
        masters_online: false,
        ..HEALTHY
    };
    const NOT_READY: Conditions = Conditions {
        is_ready: false,
        ..HEALTHY
    };

    /// A k3s that started at hour 0 with new certificates, on a simulated clock.
    struct Node {
        maintenance: Maintenance,
        observed: Observation,
        boot: Instant,
        hour: u32,
        /// Total forward step of the wall clock.
        step: Duration,
        /// Whether a restart renews the certificates.
        renews: bool,
    }

    impl Node {
        fn new() -> Node {
            let mut node = Node {
                maintenance: Maintenance::default(),
                observed: Observation::default(),
                boot: Instant::now(),
                hour: 0,
                step: Duration::ZERO,
                renews: true,
            };
            node.start();
            node
        }

        fn clocks(&self) -> (Instant, SystemTime) {
            let uptime = HOUR * self.hour;
            (self.boot + uptime, UNIX_EPOCH + uptime + self.step)
        }

        fn start(&mut self) {
            let (now, wall) = self.clocks();
            self.maintenance.record_start(&self.observed, now, wall);
            let leaf = &mut self.observed.certificates.leaf;
            // Model the k3s with the shortest renewal window.
            if self.renews
                && leaf
                    .as_ref()
                    .is_none_or(|leaf| leaf.remaining(wall) <= 90 * DAY)
            {
                *leaf = Some(Expiry {
                    file: "leaf.crt".into(),
                    not_after: wall + 365 * DAY,
                });
            }
        }

        /// Runs for `days`, and returns the days on which k3s was restarted.
        fn run(&mut self, days: u32, conditions: Conditions) -> Vec<u32> {
            let mut restarts = Vec::new();
            for _ in 0..days * 24 {
                let (now, wall) = self.clocks();
                let reason = self.maintenance.poll(&self.observed, conditions, now, wall);
                if reason.is_some() {
                    restarts.push(self.hour / 24);
                    self.start();
                }
                self.hour += 1;
            }
            restarts
        }

        fn set_etcd_size(&mut self, bytes: u64) {
            self.observed.datastore = Some(DatastoreSize {
                bytes,
                quota_bytes: Some(1000),
            });
        }
    }

    #[test]
    fn five_years_of_uptime_take_six_restarts() {
        let restarts = Node::new().run(5 * 365, HEALTHY);
        assert_eq!(restarts, [285, 570, 855, 1140, 1425, 1710]);
    }

    #[test]
    fn renewal_waits_for_an_offline_master_until_the_last_week() {
        assert_eq!(Node::new().run(400, MASTER_OFFLINE), [358]);
        let mut node = Node::new();
        assert!(node.run(300, MASTER_OFFLINE).is_empty());
        assert_eq!(node.run(1, HEALTHY), [300]);
    }

    #[test]
    fn unready_node_is_restarted_only_after_expiry() {
        assert_eq!(Node::new().run(400, NOT_READY), [365]);
    }

    #[test]
    fn failed_renewal_is_retried_without_a_restart_loop() {
        let mut node = Node::new();
        node.renews = false;
        assert_eq!(node.run(288, HEALTHY), [285, 286, 287]);
        node.run(100, HEALTHY);
        assert_eq!(node.run(2, HEALTHY).len(), 2, "an unused file has expired");
        assert_eq!(node.run(1, NOT_READY).len(), 24);
    }

    #[test]
    fn starting_k3s_gets_time_to_renew() {
        let mut node = Node::new();
        node.step = 400 * DAY;
        node.renews = false;
        node.start();
        let (now, wall) = node.clocks();
        let mut poll = |at| node.maintenance.poll(&node.observed, NOT_READY, at, wall);
        assert_eq!(poll(now + HOUR / 2), None);
        assert!(poll(now + HOUR).is_some());
    }

    #[test]
    fn clock_step_after_startup_renews_at_once() {
        let mut node = Node::new();
        node.step = 400 * DAY;
        assert_eq!(node.run(1, NOT_READY), [0]);
    }

    #[test]
    fn nearly_full_etcd_is_defragmented_at_most_daily() {
        let mut node = Node::new();
        node.set_etcd_size(799);
        assert!(node.run(10, HEALTHY).is_empty());
        node.set_etcd_size(800);
        assert!(node.run(10, MASTER_OFFLINE).is_empty());
        assert_eq!(node.run(2, HEALTHY), [20, 21]);
        node.set_etcd_size(1000);
        assert_eq!(node.run(1, MASTER_OFFLINE), [22]);
        node.set_etcd_size(100);
        assert!(node.run(10, HEALTHY).is_empty());
    }
}

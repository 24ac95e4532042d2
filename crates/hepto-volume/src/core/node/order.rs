//! The order in which a node runs the transfers of several operations.

use std::cmp::Reverse;

use super::Node;
use super::job::Job;
use crate::model::Phase;
use crate::requests::Rank;

/// How many transfers of operations a node runs at a time, besides those that overtake them.
pub const MAX_URGENT_TRANSFERS: usize = 4;
/// Less than half a minute at 20 Mbit/s.
const MAX_SMALL_BYTES: u64 = 64 << 20;
/// A transfer does not wait for one that is this many times as large.
const SIZE_RATIO: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The pods were stopped for this transfer, which has only the last changes.
    Stopped,
    /// A failover.
    Down,
    Running,
}

/// A transfer's place in the queue. The lowest starts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    urgency: Urgency,
    priority: Reverse<i32>,
    bytes: u64,
    /// Keeps an application's volumes together.
    application: String,
}

impl Position {
    /// Returns the position of a transfer of a volume in this phase.
    pub fn new(application: String, phase: Phase, rank: Rank) -> Position {
        Position {
            urgency: match phase {
                Phase::Stopped => Urgency::Stopped,
                Phase::Revoked => Urgency::Down,
                Phase::Active => Urgency::Running,
            },
            priority: Reverse(rank.priority),
            bytes: rank.bytes,
            application,
        }
    }

    /// Returns whether the transfer is expected to end soon.
    pub fn is_short(&self) -> bool {
        self.urgency == Urgency::Stopped || self.bytes <= MAX_SMALL_BYTES
    }

    /// Returns whether it must not wait for a transfer that has started earlier.
    pub fn overtakes(&self, running: &Position) -> bool {
        let limit = self.bytes.saturating_mul(SIZE_RATIO).max(MAX_SMALL_BYTES);
        // Both applications are down, and a large restore in place can take hours.
        if self.urgency == Urgency::Down && running.urgency == Urgency::Stopped {
            return limit < running.bytes;
        }
        (self.urgency, self.priority, limit) < (running.urgency, running.priority, running.bytes)
    }
}

impl Node {
    /// Returns the position of an operation's backup or restore.
    pub fn position(&self, job: &Job) -> Option<Position> {
        let volume = match job {
            Job::Backup { capture, .. } => capture.volumes.first()?.0,
            Job::Restore(volume, _) => *volume,
            _ => return None,
        };
        let entry = self.saved.volumes.get(&volume)?;
        Some(Position::new(
            entry.assignment.volume.application(),
            entry.assignment.version.phase,
            entry.rank.unwrap_or_default(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_does_not_wait_for_a_large_restore_in_place() {
        let position =
            |phase, bytes| Position::new(String::new(), phase, Rank { priority: 0, bytes });
        let failover = position(Phase::Revoked, 1 << 20);
        assert!(failover.overtakes(&position(Phase::Stopped, 1 << 38)));
        assert!(!failover.overtakes(&position(Phase::Stopped, 1 << 20)));
    }
}

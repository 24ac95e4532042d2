//! Decides when each regular backup is due. It does no I/O and reads no clock.
//!
//! A backup is **triggered** if it starts during an operation that stops or restores the
//! application, or less than an interval after one or after the last backup that was not triggered.
//! It may hold the very damage that a person is repairing, so a restore does not use it by default.
//!
//! Wall times are by this machine's own clock, since the cluster time is unknown after a restart.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_volume::core::node::{Capture, RETRY_BACKOFF};
use hepto_volume::model::{
    Assignment, Destination, Epoch, Lifecycle, Now, Phase, SnapshotKind, VolumeId,
};
use serde::{Deserialize, Serialize};

/// A new volume is backed up before its application has written to it. While it is empty, a few
/// more backups follow at this interval, and so does one after its first data.
pub const EMPTY_INTERVAL: Duration = Duration::from_secs(180);
const MAX_EMPTY_REPEATS: u8 = 3;

/// The last result of each capture. Only successes are stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Schedule(Vec<Entry>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Entry {
    application: String,
    to: String,
    volumes: Vec<(VolumeId, Epoch)>,
    /// The start of the last successful capture, for use after a restart.
    succeeded: Option<Timestamp>,
    /// The age of that capture at a boot time.
    #[serde(skip)]
    age: Option<(Duration, Duration)>,
    #[serde(skip)]
    retry: Retry,
    #[serde(default)]
    successes: u8,
    /// Unlike the fields above, it outlasts a change of the volumes or their epochs.
    #[serde(default)]
    period: Option<Period>,
}

/// The backoff of a backup or a seed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Retry {
    /// The failures in a row.
    pub failures: u32,
    /// The boot time at which the last attempt ended.
    ended: Duration,
}

impl Retry {
    pub fn new(failures: u32, ended: Duration) -> Retry {
        Retry { failures, ended }
    }

    /// Records a failure, and returns how many there were in a row.
    pub fn failed(&mut self, boot: Duration) -> u32 {
        *self = Retry::new(self.failures.saturating_add(1), boot);
        self.failures
    }

    /// Returns the earliest boot time for the next attempt.
    pub fn due(self, max_delay: Duration) -> Duration {
        match self.failures {
            0 => self.ended,
            count => self.ended + RETRY_BACKOFF.delay(count - 1).min(max_delay),
        }
    }
}

/// The interval in which backups are triggered.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Period {
    /// For use after a restart.
    start: Timestamp,
    /// An operation is in progress. The period starts again when it ends.
    is_interrupted: bool,
    /// The period's age at a boot time.
    #[serde(skip)]
    age: (Duration, Duration),
}

impl Period {
    fn new(start: Timestamp, is_interrupted: bool, now: Now) -> Period {
        let age = (now.wall.duration_since(start), now.boot);
        Period {
            start,
            is_interrupted,
            age,
        }
    }
}

fn is_interrupted(assignment: &Assignment) -> bool {
    let backup = assignment.backup.as_ref();
    let restore = assignment.restore.as_ref();
    assignment.version.phase != Phase::Active
        || backup.is_some_and(|task| task.kind == SnapshotKind::Safety)
        || restore.is_some_and(|task| task.destination == Destination::InPlace)
}

impl Entry {
    fn is_interrupted(&self) -> bool {
        self.period.is_some_and(|period| period.is_interrupted)
    }

    fn is_for(&self, capture: &Capture) -> bool {
        self.to == capture.to && self.volumes == capture.volumes
    }
}

impl Schedule {
    /// Continues a stored schedule. A backup from the future does not count.
    pub fn resume(&mut self, now: Now) {
        for entry in &mut self.0 {
            let past = entry.succeeded.filter(|time| *time <= now.wall);
            entry.age = past.map(|time| (now.wall.duration_since(time), now.boot));
            let start = entry.period.map(|period| period.start).or(entry.succeeded);
            entry.period = start.map(|start| Period::new(start, entry.is_interrupted(), now));
        }
    }

    /// Tracks the operations on the volumes of which `node` is the primary. Call it before a
    /// capture starts.
    pub fn observe<'a>(
        &mut self,
        node: &str,
        assignments: impl Iterator<Item = &'a Assignment>,
        now: Now,
    ) {
        let mut interrupted = Vec::new();
        for assignment in assignments {
            if assignment.primary != node || assignment.lifecycle != Lifecycle::Bound {
                continue;
            }
            let application = assignment.volume.application();
            let is_new_primary = assignment.origin.is_some() && !assignment.has_backup;
            if is_new_primary && self.period(&application, "").is_none() {
                for to in &assignment.backup_nodes {
                    let capture = Capture {
                        application: application.clone(),
                        to: to.clone(),
                        volumes: vec![(assignment.id(), assignment.version.epoch)],
                    };
                    self.entry(&capture).period = Some(Period::new(now.wall, false, now));
                }
            }
            if is_interrupted(assignment) {
                interrupted.push(application);
            }
        }
        for entry in &mut self.0 {
            let is_interrupted = interrupted.contains(&entry.application);
            if is_interrupted != entry.is_interrupted() {
                entry.period = Some(Period::new(now.wall, is_interrupted, now));
            }
        }
    }

    /// Returns whether a capture that nobody has requested is triggered if it starts at `boot`.
    pub fn is_triggered(&self, capture: &Capture, interval: Duration, boot: Duration) -> bool {
        self.period(&capture.application, &capture.to)
            .is_some_and(|period| {
                let (age, at) = period.age;
                period.is_interrupted || age + boot.saturating_sub(at) < interval
            })
    }

    /// A new backup node continues the period of another.
    fn period(&self, application: &str, to: &str) -> Option<Period> {
        let entries = self
            .0
            .iter()
            .filter(|entry| entry.application == application);
        entries
            .min_by_key(|entry| (entry.to != to, entry.period.is_none()))?
            .period
    }

    /// Returns the boot time at which a capture is due. A new or changed one is due at once.
    pub fn due(&self, capture: &Capture, interval: Duration) -> Duration {
        let Some(entry) = self.0.iter().find(|entry| entry.is_for(capture)) else {
            return Duration::ZERO;
        };
        let regular = entry.age.map(|(age, at)| at + interval.saturating_sub(age));
        regular.unwrap_or_default().max(entry.retry.due(interval))
    }

    /// Returns whether the last attempt at a capture has succeeded.
    pub fn is_steady(&self, capture: &Capture) -> bool {
        let is_steady = |entry: &Entry| entry.age.is_some() && entry.retry.failures == 0;
        (self.0.iter()).any(|entry| entry.is_for(capture) && is_steady(entry))
    }

    /// Returns the interval for a capture whose last backup of a new volume was empty.
    pub fn interval_while_empty(&self, capture: &Capture, interval: Duration) -> Duration {
        let is_new = |entry: &Entry| entry.is_for(capture) && entry.successes <= MAX_EMPTY_REPEATS;
        if self.0.iter().any(is_new) {
            interval.min(EMPTY_INTERVAL)
        } else {
            interval
        }
    }

    /// Records a capture that started at the boot time `boot`.
    pub fn succeeded(&mut self, capture: &Capture, boot: Duration, is_triggered: bool, now: Now) {
        let wall = now.wall - now.boot.saturating_sub(boot);
        // A node that was too slow for a round waits for the next, which saves a freeze.
        let others = (self.0.iter()).filter(|entry| entry.volumes == capture.volumes);
        let last_round = others
            .filter_map(|entry| Some(entry.age?.1))
            .fold(boot, Duration::max);
        let entry = self.entry(capture);
        if !is_triggered {
            entry.period = Some(Period::new(
                wall,
                entry.is_interrupted(),
                Now { boot, wall },
            ));
        }
        entry.succeeded = Some(wall);
        entry.successes = entry.successes.saturating_add(1);
        entry.age = Some((Duration::ZERO, last_round));
        entry.retry = Retry::default();
    }

    /// Records a failure, and returns how many there were in a row.
    pub fn failed(&mut self, capture: &Capture, now: Now) -> u32 {
        self.entry(capture).retry.failed(now.boot)
    }

    /// Records a failure that a prompt retry would repeat, so the longest delay applies.
    pub fn failed_permanently(&mut self, capture: &Capture, now: Now) {
        self.entry(capture).retry = Retry::new(u32::MAX, now.boot);
    }

    /// Puts a capture behind those that are due now.
    pub fn postpone(&mut self, capture: &Capture, now: Now) {
        self.entry(capture).retry = Retry::new(0, now.boot);
    }

    /// Forgets the captures of which no volume is in use any more.
    pub fn retain(&mut self, is_used: impl Fn(VolumeId, &str) -> bool) {
        let is_needed = |entry: &Entry| entry.volumes.iter().any(|(id, _)| is_used(*id, &entry.to));
        self.0.retain(is_needed);
    }

    fn entry(&mut self, capture: &Capture) -> &mut Entry {
        let index = self.0.iter().position(|entry| entry.is_for(capture));
        let index = index.unwrap_or_else(|| {
            let application = &capture.application;
            let to = &capture.to;
            let period = self.period(application, to);
            self.0
                .retain(|old| (&old.application, &old.to) != (application, to));
            self.0.push(Entry {
                application: application.clone(),
                to: to.clone(),
                volumes: capture.volumes.clone(),
                period,
                ..Entry::default()
            });
            self.0.len() - 1
        });
        &mut self.0[index]
    }
}

#[cfg(test)]
mod tests {
    use hepto_volume::model::fixtures::{at, claim};
    use hepto_volume::model::{BackupTask, TaskId};

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(900);

    fn capture(epoch: Epoch) -> Capture {
        Capture {
            application: "blog".into(),
            to: "happy".into(),
            volumes: vec![(VolumeId::of_claim("uid"), epoch)],
        }
    }

    #[test]
    fn failures_back_off_until_a_success() {
        let mut schedule = Schedule::default();
        let mut delays = Vec::new();
        for _ in 0..11 {
            schedule.failed(&capture(1), at(0, 0));
            delays.push(schedule.due(&capture(1), INTERVAL).as_secs());
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        let short = Duration::from_secs(5);
        assert_eq!(schedule.due(&capture(1), short), short);
        back_up(&mut schedule, &capture(1), 50);
        assert_eq!(schedule.due(&capture(1), INTERVAL).as_secs(), 950);
        assert_eq!(schedule.due(&capture(2), INTERVAL), Duration::ZERO);
    }

    #[test]
    fn schedule_survives_a_reboot_and_a_wrong_clock() {
        let mut schedule = Schedule::default();
        schedule.succeeded(
            &capture(1),
            Duration::from_secs(7000),
            false,
            at(7020, 10_020),
        );
        for (wall, due) in [(10_600, 310), (20_000, 10), (5, 0)] {
            let schedule = restart(&schedule, at(10, wall));
            assert_eq!(schedule.due(&capture(1), INTERVAL).as_secs(), due);
        }
    }

    #[test]
    fn node_that_missed_a_round_waits_for_the_next() {
        let mut schedule = Schedule::default();
        let to = "grumpy".into();
        let slow = Capture { to, ..capture(1) };
        back_up(&mut schedule, &capture(1), 0);
        back_up(&mut schedule, &capture(1), 900);
        assert!(!schedule.is_steady(&slow));
        schedule.succeeded(&slow, Duration::ZERO, false, at(1000, 1000));
        assert_eq!(schedule.due(&slow, INTERVAL).as_secs(), 1800);
        assert!(schedule.is_steady(&slow));
        schedule.failed(&slow, at(1800, 1800));
        assert!(!schedule.is_steady(&slow));
    }

    /// Returns whether the backup is triggered.
    fn back_up(schedule: &mut Schedule, capture: &Capture, seconds: u64) -> bool {
        let now = at(seconds, seconds);
        let is_triggered = schedule.is_triggered(capture, INTERVAL, now.boot);
        schedule.succeeded(capture, now.boot, is_triggered, now);
        is_triggered
    }

    fn observe(schedule: &mut Schedule, seconds: u64, edit: fn(&mut Assignment)) {
        let mut assignment = Assignment::new(claim("uid"), "sleepy");
        assignment.backup_nodes.push("happy".into());
        edit(&mut assignment);
        schedule.observe("sleepy", [&assignment].into_iter(), at(seconds, seconds));
    }

    fn restart(schedule: &Schedule, now: Now) -> Schedule {
        let json = serde_json::to_string(schedule).unwrap();
        let mut schedule: Schedule = serde_json::from_str(&json).unwrap();
        schedule.resume(now);
        schedule
    }

    #[test]
    fn empty_first_backup_is_repeated_soon_but_not_forever() {
        let mut schedule = Schedule::default();
        let capture = &capture(1);
        let times = [(); 5].map(|()| {
            let due = schedule.due(capture, schedule.interval_while_empty(capture, INTERVAL));
            back_up(&mut schedule, capture, due.as_secs());
            schedule = restart(&schedule, at(due.as_secs(), due.as_secs()));
            due.as_secs()
        });
        assert_eq!(times, [0, 180, 360, 540, 1440]);
    }

    #[test]
    fn frequent_changes_do_not_starve_scheduled_backups() {
        let mut schedule = Schedule::default();
        let marks = [0, 1, 2, 3, 4].map(|step| back_up(&mut schedule, &capture(step), 300 * step));
        assert_eq!(marks, [false, true, true, false, true]);
    }

    #[test]
    fn backup_that_falls_due_during_a_restore_is_triggered() {
        let stop: fn(&mut Assignment) = |volume| volume.version.phase = Phase::Stopped;
        let save: fn(&mut Assignment) = |volume| {
            let id = TaskId(1);
            let nodes = Vec::new();
            let kind = SnapshotKind::Safety;
            volume.backup = Some(BackupTask { id, nodes, kind });
        };
        for interrupt in [stop, save] {
            let mut schedule = Schedule::default();
            back_up(&mut schedule, &capture(1), 0);
            observe(&mut schedule, 890, interrupt);
            assert!(back_up(&mut schedule, &capture(1), 3000));
            let mut schedule = restart(&schedule, at(5000, 5000));
            observe(&mut schedule, 5000, |_| ());
            schedule.failed(&capture(2), at(5000, 5000));
            assert!(back_up(&mut schedule, &capture(2), 5001));
            assert_eq!(schedule.due(&capture(2), INTERVAL).as_secs(), 5901);
            assert!(!back_up(&mut schedule, &capture(2), 5901));
        }
    }

    #[test]
    fn first_backup_of_a_new_primary_or_to_a_new_node_is_triggered() {
        let mut schedule = Schedule::default();
        for (seconds, is_triggered) in [(0, true), (900, false)] {
            observe(&mut schedule, seconds, |volume| {
                volume.origin = Some(TaskId(1))
            });
            assert_eq!(back_up(&mut schedule, &capture(2), seconds), is_triggered);
        }
        let to = "grumpy".into();
        assert!(back_up(&mut schedule, &Capture { to, ..capture(2) }, 910));
    }

    #[test]
    fn backup_after_an_upgrade_or_restart_is_triggered_unless_overdue() {
        let released = r#"[{"application":"blog","to":"happy","volumes":[],"succeeded":10000}]"#;
        for (wall, is_triggered) in [(10_600, true), (5, true), (20_000, false)] {
            let mut schedule = restart(&serde_json::from_str(released).unwrap(), at(10, wall));
            assert_eq!(back_up(&mut schedule, &capture(1), 10), is_triggered);
        }
    }
}

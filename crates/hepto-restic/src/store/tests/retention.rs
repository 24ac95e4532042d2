//! The retention policy over simulated time.

use super::super::retention::retain;
use super::*;

const INTERVAL: Duration = Duration::from_mins(15);

#[derive(Default)]
struct History(Vec<CatalogEntry>, Retention);

impl History {
    fn add(&mut self, time: Timestamp, kind: SnapshotKind) -> &mut CatalogEntry {
        self.0.push(entry(Id::default(), time, kind));
        self.0.last_mut().unwrap()
    }

    fn prune(&mut self) {
        self.0 = retain(&self.0, &self.1, &HashMap::new())
            .into_iter()
            .map(|position| self.0[position].clone())
            .collect();
    }

    /// Backs up every 15 minutes, and prunes daily.
    fn run(&mut self, start: Timestamp, days: u32) {
        for day in 0..days {
            for round in 0..24 * 4 {
                self.add(start + DAY * day + INTERVAL * round, SnapshotKind::Regular);
            }
            self.prune();
        }
    }

    fn times(&self, kind: SnapshotKind) -> Vec<Timestamp> {
        self.0
            .iter()
            .filter(|entry| entry.kind == kind)
            .map(|entry| entry.time)
            .collect()
    }

    fn has(&self, time: Timestamp) -> bool {
        self.0.iter().any(|entry| entry.time == time)
    }
}

#[test]
fn a_year_leaves_thirty_days_two_days_of_hours_and_the_newest_four() {
    let mut history = History::default();
    history.run(START, 365);
    let end = START + 365 * DAY;
    let days = (3..=30).rev().map(|age| end - DAY * age);
    let hours = (1..=48).rev().map(|age| end - HOUR * age);
    let newest = (1..=3).rev().map(|age| end - INTERVAL * age);
    assert_eq!(
        history.times(SnapshotKind::Regular),
        days.chain(hours).chain(newest).collect::<Vec<_>>()
    );
}

#[test]
fn flood_displaces_no_hourly_or_daily_snapshot() {
    let mut history = History::default();
    history.run(START, 40);
    let mut protected = history.times(SnapshotKind::Regular);
    protected.retain(|time| time.0 % HOUR.as_secs() == 0);
    for number in 0..3000 {
        let kind = [SnapshotKind::Regular, SnapshotKind::Safety][number % 2];
        // The primary chooses the time of capture, but not that of arrival.
        history.add(START + 40 * DAY - SECOND, kind).captured = START + DAY * number as u32;
        if number % 100 == 99 {
            history.prune();
        }
    }
    assert!(protected.iter().all(|&time| history.has(time)));
    assert_eq!(history.0.len(), protected.len() + 4 + 16);
}

#[test]
fn clock_jumps_and_outages_cost_one_slot_each() {
    for wrong_time in [Timestamp::EPOCH, START + 10 * DAY, START + 3650 * DAY] {
        let mut history = History::default();
        history.run(START, 40);
        history.add(wrong_time, SnapshotKind::Regular);
        history.prune();
        assert!(
            (11..40).all(|day| history.has(START + DAY * day)),
            "{wrong_time}"
        );
        assert!(
            (1..48).all(|age| history.has(START + 40 * DAY - HOUR * age)),
            "{wrong_time}"
        );
        // The entry with the wrong time expires like any other.
        history.run(START + 40 * DAY, 30);
        assert_eq!(history.0[0].time, START + 40 * DAY);
        assert_eq!(history.0.len(), 28 + 48 + 3);
    }
}

#[test]
fn clock_that_is_set_back_still_yields_hourly_snapshots() {
    let mut history = History::default();
    history.run(START, 5);
    history.run(START + 4 * DAY, 1);
    assert_eq!(
        history
            .0
            .iter()
            .filter(|entry| entry.time == START + 4 * DAY + 5 * HOUR)
            .count(),
        2
    );
}

#[test]
fn safety_copies_last_thirty_days_and_diverged_snapshots_forever() {
    let mut history = History::default();
    history.run(START, 1);
    history.add(START + DAY - 2 * SECOND, SnapshotKind::Safety);
    history.add(START + DAY - SECOND, SnapshotKind::Diverged);
    history.run(START + DAY, 29);
    assert_eq!(history.times(SnapshotKind::Safety).len(), 1);
    history.run(START + 30 * DAY, 1);
    assert_eq!(history.times(SnapshotKind::Safety).len(), 0);
    history.run(START + 31 * DAY, 60);
    assert_eq!(history.times(SnapshotKind::Diverged).len(), 1);
}

#[test]
fn damaged_and_live_snapshots_do_not_displace_the_last_good_one() {
    for (damaged, consistent) in [(true, true), (false, false)] {
        let mut history = History::default();
        history.add(START, SnapshotKind::Regular);
        history.add(START + SECOND, SnapshotKind::Regular);
        for day in 0..40 {
            let entry = history.add(START + DAY * day + 2 * SECOND, SnapshotKind::Regular);
            entry.damaged = damaged;
            entry.consistent = consistent;
            history.prune();
        }
        assert!(history.has(START + SECOND));
    }
}

#[test]
fn triggered_backups_displace_no_other() {
    let mut history = History::default();
    history.run(START, 3);
    let planned = history.times(SnapshotKind::Regular);
    for hour in 0..100 {
        let entry = history.add(START + 3 * DAY + HOUR * hour, SnapshotKind::Regular);
        entry.capture_id += TRIGGERED_SUFFIX;
        history.prune();
    }
    assert!(planned.iter().all(|&time| history.has(time)));
    assert!(history.has(START + 3 * DAY + 99 * HOUR));
    history.run(START + 8 * DAY, 30);
    assert_eq!(history.0.len(), 28 + 48 + 3);
}

#[test]
fn clock_that_keeps_jumping_costs_no_day() {
    for wrong_time in [Timestamp::EPOCH, START + 1825 * DAY] {
        let mut history = History::default();
        history.run(START, 30);
        for hour in 0..24 {
            let time = START + 30 * DAY + HOUR * hour;
            history.add(time, SnapshotKind::Regular);
            history.add(time + INTERVAL, SnapshotKind::Regular).time = wrong_time;
            history.prune();
        }
        assert!(
            (2..30).all(|day| history.has(START + DAY * day)),
            "{wrong_time}"
        );
    }
}

#[test]
fn restored_snapshot_outlasts_three_maintenances() {
    let fixture = Fixture::new();
    let backups: Vec<_> = (0..6)
        .map(|round| fixture.back_up(START + SECOND * round))
        .collect();
    fixture.store.pin(VOLUME, backups[1].0).unwrap();
    // A later restore does not release it.
    fixture.store.pin(VOLUME, backups[5].0).unwrap();
    let expired = [Timestamp::EPOCH, START + 20_000 * DAY, START, START]
        .map(|now| fixture.maintain(now).unwrap().expired_snapshots);
    assert_eq!(expired, [0, 0, 0, 1]);
}

#[test]
fn monthly_backups_outlast_a_summer_and_a_flood_with_forged_times() {
    let mut history = History(Vec::new(), Retention::new(7, 6));
    // From 2024-10-04 to 2025-10-03.
    for hour in (0..365 * 24).step_by(8) {
        history.add(START + HOUR * hour, SnapshotKind::Regular);
        history.prune();
    }
    for month in 0..100 {
        history
            .add(START + 365 * DAY - SECOND, SnapshotKind::Regular)
            .captured += DAY * 31 * month;
    }
    history.prune();
    let times = history.times(SnapshotKind::Regular);
    // The first days of April to September.
    assert_eq!(
        times[..6],
        [179, 209, 240, 270, 301, 332].map(|day| START + DAY * day)
    );
    assert!(times[6] > START + 345 * DAY);
}

#[test]
fn last_intact_backup_does_not_expire() {
    let mut history = History::default();
    history.add(START, SnapshotKind::Safety);
    for day in 1..40 {
        history
            .add(START + DAY * day, SnapshotKind::Regular)
            .damaged = true;
    }
    history.prune();
    assert!(history.has(START));
}

#[test]
fn retention_is_compared_and_timed_by_both_days_and_months() {
    let retention = Retention::new(40, 2);
    assert!(retention.covers(&retention));
    assert!(!retention.covers(&Retention::new(41, 0)));
    assert!(!retention.covers(&Retention::new(1, 3)));
    assert_eq!(retention.period(), 62 * DAY);
    assert_eq!(Retention::new(40, 1).period(), 40 * DAY);
    assert!(retention.is_unset());
    assert!(
        !Retention {
            revision: 1,
            ..retention
        }
        .is_unset()
    );
}

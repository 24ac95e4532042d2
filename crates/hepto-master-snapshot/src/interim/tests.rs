//! The limits, over a simulated day.

use super::*;

const POLLS_PER_DAY: u32 = 24 * 180;

/// Returns the polls at which a snapshot is taken, given the keys that each poll finds.
fn simulate(writes: impl Fn(u32) -> Vec<String>) -> Vec<u32> {
    let start = Instant::now();
    let mut changes = Changes::new(start);
    let takes_snapshot = |poll: &u32| {
        let now = start + POLL_INTERVAL * *poll;
        let is_due = changes.is_due(now);
        changes.start_poll(now);
        for key in writes(*poll) {
            changes.record(&key, now);
        }
        assert!(changes.objects.len() <= MAX_TRACKED_OBJECTS);
        if is_due {
            changes.on_snapshot(now);
        }
        is_due
    };
    (0..POLLS_PER_DAY).filter(takes_snapshot).collect()
}

#[test]
fn related_changes_cause_one_snapshot() {
    let writes = |poll| match poll {
        5 | 6 => vec![format!("{poll}")],
        _ => Vec::new(),
    };
    assert_eq!(simulate(writes), [6]);
}

#[test]
fn endless_writers_are_limited_and_do_not_delay_other_changes() {
    let snapshots = simulate(|poll| {
        let person = (poll == 3000).then(|| "person".to_owned());
        person
            .into_iter()
            .chain([format!("{}", poll % 5)])
            .collect()
    });
    assert!(snapshots.contains(&3001));
    let late = snapshots.iter().filter(|poll| **poll > POLLS_PER_DAY / 2);
    assert!((24..=25).contains(&late.count()), "{snapshots:?}");
}

#[test]
fn endless_new_objects_hit_the_total_limit() {
    let snapshots = simulate(|poll| (0..9).map(|index| format!("{poll}/{index}")).collect());
    assert_eq!(snapshots.len(), 60 + 143);
}

#[test]
fn change_beyond_the_limit_is_deferred() {
    let snapshots = simulate(|poll| {
        if poll < 40 {
            vec![String::new()]
        } else {
            Vec::new()
        }
    });
    assert_eq!(snapshots[11..], [23, 91]);
}

#[test]
fn bulk_change_defers_its_snapshot_for_a_limited_time() {
    let until = |end: u32| {
        simulate(|poll| {
            let count = if poll < end { BULK_WRITES } else { 0 };
            (0..count).map(|index| index.to_string()).collect()
        })
    };
    assert_eq!(until(1), [2]);
    assert_eq!(until(10), [4, 9]);
}

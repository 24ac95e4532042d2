//! Estimates how fast a volume grows, from the sizes of its backups.
//!
//! An estimate is the slowest of several consecutive periods, so that one upload is no trend.

use std::borrow::Borrow;
use std::time::Duration;

use super::volume::Snapshot;

/// The unit of time of all rates.
pub const DAY: Duration = Duration::from_hours(24);
/// A report lists one more backup than this.
const PERIODS: usize = 3;

/// Returns the bytes per day by which each of the last backups has grown, if all have.
/// `snapshots` are newest first.
pub fn recent(snapshots: &[Snapshot]) -> Option<u64> {
    slowest_rate(snapshots.iter(), Duration::from_secs(1))
}

/// Like [`recent`], for backups at least a day apart. It finds growth in bursts, such as nightly dumps.
pub fn over_days(snapshots: impl Iterator<Item = Snapshot>) -> Option<u64> {
    slowest_rate(snapshots, DAY)
}

fn slowest_rate<S: Borrow<Snapshot>>(
    mut snapshots: impl Iterator<Item = S>,
    min_period: Duration,
) -> Option<u64> {
    let mut end = snapshots.next()?;
    let mut slowest = u64::MAX;
    for _ in 0..PERIODS {
        let period_from = |start: &S| {
            let end_time = end.borrow().data_time();
            end_time.duration_since(start.borrow().data_time())
        };
        let start = snapshots.find(|start| period_from(start) >= min_period)?;
        let bytes = end.borrow().data_bytes();
        let added = bytes.saturating_sub(start.borrow().data_bytes());
        slowest = slowest.min(added.saturating_mul(DAY.as_secs()) / period_from(&start).as_secs());
        end = start;
    }
    (slowest > 0).then_some(slowest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixtures::snapshot;

    /// Takes the sizes of hourly backups, oldest first.
    fn hourly(sizes: impl IntoIterator<Item = u64>) -> Vec<Snapshot> {
        let backup = |(hour, size): (u64, u64)| Snapshot {
            data_size: Some(size),
            ..snapshot("", hour * 3600)
        };
        let mut snapshots: Vec<_> = (0..).zip(sizes).map(backup).collect();
        snapshots.reverse();
        snapshots
    }

    #[test]
    fn rate_is_that_of_the_slowest_period() {
        assert_eq!(recent(&hourly([0, 10, 500, 520])), Some(240));
        for sizes in [&[0, 0, 900, 900][..], &[0, 10, 20, 5], &[0, 10, 20], &[]] {
            assert_eq!(recent(&hourly(sizes.to_vec())), None, "{sizes:?}");
        }
    }

    #[test]
    fn backups_of_one_second_form_no_period() {
        let mut snapshots = hourly([0, 10, 20, 30]);
        snapshots[0].time = snapshots[1].time;
        assert_eq!(recent(&snapshots), None);
    }

    #[test]
    fn nightly_dumps_are_growth_and_one_import_is_not() {
        let dumps = hourly((0..90).map(|hour| hour / 24 * 1000));
        assert_eq!(recent(&dumps), None);
        assert_eq!(over_days(dumps.into_iter()), Some(1000));
        let import = hourly((0..90).map(|hour| u64::from(hour > 50) * 1000));
        assert_eq!(over_days(import.into_iter()), None);
    }
}

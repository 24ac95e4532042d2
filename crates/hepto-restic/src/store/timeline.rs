//! Determines the times of a repository's snapshots although a clock was wrong for some of them.
//!
//! The order of arrival is certain. A snapshot has two clock readings, the backup node's and the primary's. The
//! readings that count are the longest series that never goes back in time.

use std::time::Duration;

use hepto_base::Timestamp;

/// 2026-01-01. No repository is older.
const EARLIEST: Timestamp = Timestamp(1_767_225_600);
/// Clocks that differ by at most this much agree.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(30);
/// A time that is further ahead is wrong. Below that, the current time may as well be.
pub const MAX_CLOCK_LEAD: Duration = Duration::from_hours(24);

/// Returns a time for each snapshot. The times never decrease.
///
/// `readings` is in order of arrival, with the more trusted reading of each snapshot first. A snapshot without a usable
/// reading is placed between its neighbours.
pub fn ordered_times(readings: &[[Timestamp; 2]], now: Timestamp) -> Vec<Timestamp> {
    let usable = usable_readings(readings, Some(now));
    let known = |position: usize| Some((position as u64, usable[position]?));
    let estimate = |position: usize| {
        let before = (0..=position).rev().find_map(known);
        let after = (position + 1..usable.len()).find_map(known);
        let position = position as u64;
        match (before, after) {
            (Some((first, start)), Some((last, end))) => {
                let step = end.duration_since(start).as_secs() / (last - first);
                start + Duration::from_secs(step * (position - first))
            }
            (Some((first, start)), None) => start + Duration::from_secs(position - first),
            (None, Some((last, end))) => end - Duration::from_secs(last - position),
            (None, None) => now,
        }
    };
    (0..usable.len()).map(estimate).collect()
}

/// The last reading of a series.
struct Link {
    position: usize,
    time: Timestamp,
    /// The series' numbers of readings, of plausible ones, and of more trusted ones.
    score: (usize, usize, usize),
    previous: Option<usize>,
}

/// Returns the reading of each snapshot that belongs to the best series. Without `now`, only the order counts.
pub(super) fn usable_readings(
    readings: &[[Timestamp; 2]],
    now: Option<Timestamp>,
) -> Vec<Option<Timestamp>> {
    let is_plausible =
        |time: &Timestamp| now.is_some_and(|now| (EARLIEST..=now + CLOCK_TOLERANCE).contains(time));
    // If even the newest snapshot is in the future, `now` may be what is wrong.
    let limit = match readings.last().zip(now) {
        Some((newest, now)) if newest.iter().all(is_plausible) => now + MAX_CLOCK_LEAD,
        _ => Timestamp::MAX,
    };
    let best = |links: &[Link], until: Timestamp| {
        let earlier = (0..links.len()).filter(|&index| links[index].time <= until);
        earlier.max_by_key(|&index| links[index].score)
    };
    let mut links: Vec<Link> = Vec::new();
    for (position, pair) in readings.iter().enumerate() {
        let earlier = links.len();
        for &time in pair.iter().filter(|&&time| time <= limit) {
            let previous = best(&links[..earlier], time);
            let (count, plausible, trusted) =
                previous.map_or((0, 0, 0), |index| links[index].score);
            let score = (
                count + 1,
                plausible + usize::from(is_plausible(&time)),
                trusted + usize::from(time == pair[0]),
            );
            links.push(Link {
                position,
                time,
                score,
                previous,
            });
        }
    }
    let mut usable = vec![None; readings.len()];
    for index in std::iter::successors(best(&links, Timestamp::MAX), |&index| links[index].previous)
    {
        usable[links[index].position] = Some(links[index].time);
    }
    usable
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600;
    const FIVE_YEARS: i64 = 5 * 365 * DAY as i64;
    const MONDAY: Timestamp = Timestamp(EARLIEST.0 + 361 * DAY);
    const FRIDAY: Timestamp = Timestamp(MONDAY.0 + 4 * DAY);

    fn week() -> Vec<Timestamp> {
        (0..5)
            .map(|day| MONDAY + Duration::from_secs(day * DAY))
            .collect()
    }

    /// The errors of both clocks apply on the days whose bits are set.
    fn readings(days: u8, errors: [i64; 2]) -> Vec<[Timestamp; 2]> {
        let read = |(day, time): (usize, Timestamp)| {
            errors.map(|error| {
                Timestamp(
                    time.0
                        .saturating_add_signed(error * i64::from(days >> day & 1)),
                )
            })
        };
        week().into_iter().enumerate().map(read).collect()
    }

    #[test]
    fn one_wrong_clock_on_any_days_changes_no_time() {
        for error in [FIVE_YEARS, -FIVE_YEARS, -20 * FIVE_YEARS, 7 * DAY as i64] {
            for days in 0..32 {
                for errors in [[error, 0], [0, error]] {
                    let times = ordered_times(&readings(days, errors), FRIDAY);
                    assert_eq!(times, week(), "{days:05b} {errors:?}");
                }
            }
        }
    }

    #[test]
    fn snapshots_without_a_right_reading_are_interpolated() {
        for (days, error) in [(0b00100, -FIVE_YEARS), (0b01110, FIVE_YEARS)] {
            assert_eq!(ordered_times(&readings(days, [error; 2]), FRIDAY), week());
        }
        for days in 0..32 {
            for error in [FIVE_YEARS, -FIVE_YEARS, i64::MAX] {
                assert!(ordered_times(&readings(days, [error; 2]), FRIDAY).is_sorted());
            }
        }
    }

    #[test]
    fn wrong_current_time_changes_no_time() {
        for now in [Timestamp::EPOCH, MONDAY, Timestamp::MAX] {
            assert_eq!(ordered_times(&readings(0, [0; 2]), now), week());
            let set_back = readings(0b10000, [-4 * DAY as i64, 0]);
            assert_eq!(ordered_times(&set_back, now), week());
        }
    }
}

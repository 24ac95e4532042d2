//! Wall-clock time with a resolution of one second, formatted as in file names: `20261124T170020Z`.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Seconds since the Unix epoch.
#[derive(
    Debug,
    Default,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    schemars::JsonSchema,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The earliest time, and the default.
    pub const EPOCH: Timestamp = Timestamp(0);
    /// The latest time.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// The current time, or the epoch if the clock is earlier than that.
    pub fn now() -> Timestamp {
        SystemTime::now().into()
    }

    /// The time from `earlier` to `self`, or zero if `earlier` is later.
    pub const fn duration_since(self, earlier: Timestamp) -> Duration {
        Duration::from_secs(self.0.saturating_sub(earlier.0))
    }

    /// The time between `self` and `other`, whichever is earlier.
    pub const fn abs_diff(self, other: Timestamp) -> Duration {
        Duration::from_secs(self.0.abs_diff(other.0))
    }
}

impl Add<Duration> for Timestamp {
    type Output = Timestamp;

    /// Adds whole seconds, saturating at [`Timestamp::MAX`].
    fn add(self, duration: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(duration.as_secs()))
    }
}

impl AddAssign<Duration> for Timestamp {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Timestamp;

    /// Subtracts whole seconds, saturating at [`Timestamp::EPOCH`].
    fn sub(self, duration: Duration) -> Timestamp {
        Timestamp(self.0.saturating_sub(duration.as_secs()))
    }
}

impl From<SystemTime> for Timestamp {
    /// Truncates to whole seconds. Times before the epoch become the epoch.
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH);
        Timestamp(since.map_or(0, |since| since.as_secs()))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_secs(self.0);
        let rfc3339 = humantime::format_rfc3339_seconds(time).to_string();
        f.write_str(&rfc3339.replace(['-', ':'], ""))
    }
}

impl FromStr for Timestamp {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if text.len() != 16 || !text.is_ascii() {
            return Err(());
        }
        let part = |from: usize, to: usize| &text[from..to];
        let day = [part(0, 4), part(4, 6), part(6, 8)];
        let time = [part(8, 11), part(11, 13), part(13, 16)];
        let full = format!("{}{}", day.join("-"), time.join(":"));
        let time = humantime::parse_rfc3339(&full).map_err(drop)?;
        let since = time.duration_since(UNIX_EPOCH).map_err(drop)?;
        // Accept only the canonical form.
        let stamp = Timestamp(since.as_secs());
        if stamp.to_string() != text {
            return Err(());
        }
        Ok(stamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_truncates_and_saturates() {
        let duration = Duration::from_millis(2900);
        assert_eq!(Timestamp(5) + duration, Timestamp(7));
        assert_eq!(Timestamp(5) - duration, Timestamp(3));
        assert_eq!(Timestamp::MAX + duration, Timestamp::MAX);
        assert_eq!(Timestamp(1) - duration, Timestamp::EPOCH);
        assert_eq!(Timestamp(7).duration_since(Timestamp(5)).as_secs(), 2);
        assert_eq!(Timestamp(5).duration_since(Timestamp(7)), Duration::ZERO);
    }

    #[test]
    fn formats_and_parses_known_dates() {
        // Generated with `date -u -d @SECONDS`.
        for (seconds, text) in [
            (0, "19700101T000000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_827_696, "20000229T123456Z"),
            (1_709_164_800, "20240229T000000Z"),
            (1_767_225_599, "20251231T235959Z"),
            (1_795_539_620, "20261124T170020Z"),
            (4_107_542_400, "21000301T000000Z"),
        ] {
            assert_eq!(Timestamp(seconds).to_string(), text);
            assert_eq!(text.parse(), Ok(Timestamp(seconds)));
        }
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "20261324T000000Z",
            "20260230T000000Z",
            "20260101T240000Z",
            "19691231T235959Z",
            "2026-11-24T17:00Z",
            "+0261124T170020Z",
        ] {
            assert_eq!(text.parse::<Timestamp>(), Err(()), "{text}");
        }
    }
}

//! The TIME argument of `volume restore --at`.

use std::str::FromStr;
use std::time::UNIX_EPOCH;

use hepto_base::Timestamp;
use hepto_base::units::parse_duration;

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// No time zone is further from UTC.
const MAX_OFFSET: i64 = 14 * 3600;

/// The text is not a point in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write a time such as \"2026-12-25 18:00\", \"yesterday 18:00\", \"18:00\" or \"2h ago\"; \
     it is in UTC unless it ends with an offset such as +01:00"
)]
pub struct ParseTimeError;

/// A valid time, which may be relative. This machine's clock may be wrong, so it is resolved later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct When(String);

impl FromStr for When {
    type Err = ParseTimeError;

    fn from_str(text: &str) -> Result<When, ParseTimeError> {
        // Any current time will do to check the syntax.
        parse_at(text.trim(), Timestamp(100 * 365 * SECONDS_PER_DAY)).ok_or(ParseTimeError)?;
        Ok(When(text.trim().to_owned()))
    }
}

impl When {
    /// Returns the time, or the Unix epoch if it is earlier.
    pub fn resolve(&self, now: Timestamp) -> Timestamp {
        parse_at(&self.0, now).unwrap_or(Timestamp::EPOCH)
    }
}

/// Returns `None` if the text is malformed, or the time is before the Unix epoch.
fn parse_at(text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Some(age) = text.strip_suffix("ago") {
        let age = parse_duration(age).ok()?;
        return now.0.checked_sub(age.as_secs()).map(Timestamp);
    }
    // Only now, because a duration's "M" is months and its "m" minutes.
    let text = &*text.to_lowercase();
    let (text, offset) = split_offset(text)?;
    // Around midnight, "today" in the given time zone is not today in UTC.
    let today = now.0.checked_add_signed(offset)? / SECONDS_PER_DAY * SECONDS_PER_DAY;
    let (day, clock) = if let Some(clock) = text.strip_prefix("yesterday") {
        (today.checked_sub(SECONDS_PER_DAY)?, clock)
    } else if let Some(clock) = text.strip_prefix("today") {
        (today, clock)
    } else if let Some((date, clock)) = text.split_at_checked(10)
        && let Ok(midnight) = humantime::parse_rfc3339(&format!("{date}T00:00:00Z"))
    {
        let day = midnight.duration_since(UNIX_EPOCH).ok()?.as_secs();
        (day, clock.strip_prefix('t').unwrap_or(clock))
    } else if text.is_empty() {
        return None;
    } else {
        (today, text)
    };
    let after_midnight = if clock.is_empty() { 0 } else { seconds(clock)? };
    day.checked_add_signed(after_midnight - offset)
        .map(Timestamp)
}

/// Splits off `z`, `utc`, `±HH`, `±HHMM` or `±HH:MM`, as seconds ahead of UTC.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    if let Some(rest) = text.strip_suffix('z').or(text.strip_suffix("utc")) {
        return Some((rest.trim_end(), 0));
    }
    // The hyphens of a date precede any space or colon.
    let split = text.rsplit_once(['+', '-']);
    let Some((rest, offset)) = split.filter(|(rest, _)| rest.contains([' ', ':'])) else {
        return Some((text, 0));
    };
    let offset = match offset.split_at_checked(2) {
        _ if offset.contains(':') => seconds(offset)?,
        Some((hours, minutes)) if minutes.len() == 2 => seconds(&format!("{hours}:{minutes}"))?,
        _ => seconds(&format!("{offset}:00"))?,
    };
    let sign = if text[rest.len()..].starts_with('-') {
        -1
    } else {
        1
    };
    (offset <= MAX_OFFSET).then_some((rest.trim_end(), sign * offset))
}

/// Parses `HH:MM[:SS[.FRACTION]]`.
fn seconds(clock: &str) -> Option<i64> {
    let clock = match clock.split_once('.') {
        Some((whole, fraction)) if whole.matches(':').count() == 2 => {
            fraction.parse::<u64>().ok().and(Some(whole))?
        }
        _ => clock,
    };
    // `parse` would accept a sign.
    if clock.contains('+') {
        return None;
    }
    let fields = clock
        .trim()
        .split(':')
        .map(|field| field.parse::<u8>().ok());
    let (hours, minutes, seconds) = match fields.collect::<Option<Vec<_>>>()?[..] {
        [hours, minutes] => (hours, minutes, 0),
        [hours, minutes, seconds] => (hours, minutes, seconds),
        _ => return None,
    };
    let total = i64::from(hours) * 3600 + i64::from(minutes) * 60 + i64::from(seconds);
    (hours < 24 && minutes < 60 && seconds < 60).then_some(total)
}

#[cfg(test)]
mod tests {
    use hepto_status::format::rfc3339;

    use super::*;

    /// 2027-01-15T08:00:00Z.
    const NOW: Timestamp = Timestamp(1_800_000_000);

    #[test]
    fn absolute_and_relative_times_are_parsed() {
        for (text, expected) in [
            ("2026-12-25T18:00:07Z", "2026-12-25T18:00:07Z"),
            ("2026-12-25 18:00", "2026-12-25T18:00:00Z"),
            ("2026-12-25 00:30 +01:00", "2026-12-24T23:30:00Z"),
            ("2026-12-25T18:00:00-05:00", "2026-12-25T23:00:00Z"),
            ("2026-12-25", "2026-12-25T00:00:00Z"),
            ("Yesterday 18:00", "2027-01-14T18:00:00Z"),
            ("today 6:15", "2027-01-15T06:15:00Z"),
            ("06:15", "2027-01-15T06:15:00Z"),
            ("yesterday 18:00 -10:00", "2027-01-14T04:00:00Z"),
            ("21:00 -10:00", "2027-01-15T07:00:00Z"),
            ("2026-12-25 +01:00", "2026-12-24T23:00:00Z"),
            ("2026-12-25 -05", "2026-12-25T05:00:00Z"),
            ("2026-12-25 18:00:07 +0530", "2026-12-25T12:30:07Z"),
            ("2026-12-25 18:00:07.123 UTC", "2026-12-25T18:00:07Z"),
            ("2h ago", "2027-01-15T06:00:00Z"),
            ("3 days ago", "2027-01-12T08:00:00Z"),
        ] {
            let parsed = parse_at(text, NOW).map(rfc3339);
            assert_eq!(parsed.as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn malformed_times_are_rejected() {
        for text in [
            "",
            "18",
            "24:00",
            "2026-02-30",
            "25/12/2026",
            "2026-12-25 18h",
            "hier à 18:00",
            "2h",
            "+01:00",
            "18:00 CET",
            "18:00.5",
            "17:00-18:00",
            "2026-12-25-10:00",
            "2026-12-25+01:00",
            "6:00 pm",
            "900 years ago",
        ] {
            assert_eq!(text.parse::<When>(), Err(ParseTimeError), "{text}");
        }
    }
}

//! Human-readable formatting of numbers and lists.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Text, text};

/// Joins the items with commas.
pub fn join(items: impl IntoIterator<Item: Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(", ")
}

/// Joins translatable phrases with commas. Returns `None` if there are none.
pub fn join_texts(items: impl IntoIterator<Item = Text>) -> Option<Text> {
    items
        .into_iter()
        .reduce(|items, last| text!(status_list, items, last))
}

/// `3 s`, `2 min`, `5 h` or `4 d`: the largest unit that is not zero.
pub fn duration(time: impl Into<Seconds>) -> String {
    hepto_diagnostic::duration::short(time.into().duration())
}

/// Formats a time as `2026-12-25T18:00:00Z`.
pub fn rfc3339(time: Timestamp) -> String {
    // The end of the year 9999, after which formatting fails. The value may come from a peer.
    const MAX_SECONDS: u64 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs(time.0.min(MAX_SECONDS));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Formats bytes in the largest binary unit in which the value is at least 1.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let unit = (0..UNITS.len() - 1)
        .find(|unit| count >> (10 * (unit + 1)) == 0)
        .unwrap_or(UNITS.len() - 1);
    match unit {
        0 => format!("{count} B"),
        _ => format!(
            "{:.1} {}",
            count as f64 / (1u64 << (10 * unit)) as f64,
            UNITS[unit]
        ),
    }
}

/// Formats bits per second in the largest decimal unit, as is usual for networks.
pub fn bits(rate: u64) -> String {
    match rate {
        0..1_000 => format!("{rate} bit/s"),
        1_000..1_000_000 => format!("{:.1} kbit/s", rate as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} Mbit/s", rate as f64 / 1e6),
        _ => format!("{:.1} Gbit/s", rate as f64 / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_the_largest_that_fit() {
        assert_eq!(
            [bytes(0), bytes(1023), bytes(1024), bytes(3 << 30)],
            ["0 B", "1023 B", "1.0 KiB", "3.0 GiB"]
        );
        assert_eq!(
            [59, 60, 7_200, 200_000].map(Seconds).map(duration),
            ["59 s", "1 min", "2 h", "2 d"]
        );
    }
}

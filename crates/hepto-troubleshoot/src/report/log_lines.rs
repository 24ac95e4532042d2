//! Splits a log into lines, and selects those that a request covers.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use hepto_base::secret_patterns::HIDDEN;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

/// Longer lines are omitted: a truncated secret would not be recognized.
const MAX_LINE_BYTES: usize = 32 << 10;

/// A writer that passes on each complete line.
pub struct Lines<'a> {
    line: Vec<u8>,
    is_in_private_key: bool,
    output: &'a mut dyn FnMut(&str) -> io::Result<()>,
    /// `None` once a line is recent enough.
    since: Option<Since>,
    /// The last lines so far and their maximum number, until [`Write::flush`].
    tail: Option<(VecDeque<String>, usize)>,
}

impl<'a> Lines<'a> {
    pub fn new(output: &'a mut dyn FnMut(&str) -> io::Result<()>) -> Self {
        Lines {
            line: Vec::new(),
            is_in_private_key: false,
            output,
            since: None,
            tail: None,
        }
    }

    /// Limits the age and the number of the lines before the first flush.
    pub(super) fn select(&mut self, now: Timestamp, age: Option<Duration>, count: Option<u32>) {
        let start = age.and_then(|age| now.checked_sub(age).ok());
        self.since = start.map(|start| Since {
            start,
            latest: now + SignedDuration::from_hours(24),
            offset: Offset::UTC,
        });
        self.tail = count.map(|count| (VecDeque::new(), count as usize));
    }

    fn end_line(&mut self) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.line);
        let text = String::from_utf8_lossy(&bytes);
        let mut line = text.trim_end();
        self.since.take_if(|since| since.is_reached(line));
        // The selection may start inside a PEM block, where no pattern would match.
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
        if self.is_in_private_key && line.trim_start().bytes().all(is_base64) {
            line = HIDDEN;
        } else {
            self.is_in_private_key =
                line.ends_with("PRIVATE KEY-----") && line.contains("-----BEGIN");
        }
        if bytes.len() > MAX_LINE_BYTES {
            line = "[a very long line was omitted]";
        }
        if self.since.is_some() {
            return Ok(());
        }
        let Some((tail, count)) = &mut self.tail else {
            return (self.output)(line);
        };
        tail.push_back(line.to_owned());
        if tail.len() > *count {
            tail.pop_front();
        }
        Ok(())
    }
}

impl Write for Lines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() <= MAX_LINE_BYTES {
                self.line.extend_from_slice(part);
            }
            if part.ends_with(b"\n") {
                self.end_line()?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.since = None;
        let (tail, _) = self.tail.take().unwrap_or_default();
        tail.iter().try_for_each(|line| (self.output)(line))
    }
}

struct Since {
    start: Timestamp,
    /// Later times come from a wrong clock.
    latest: Timestamp,
    /// The last UTC offset in the log. klog writes local time without one.
    offset: Offset,
}

impl Since {
    fn is_reached(&mut self, line: &str) -> bool {
        let time = self.rfc3339_time(line).or_else(|| self.klog_time(line));
        time.is_some_and(|time| (self.start..=self.latest).contains(&time))
    }

    /// Reads the time of our own lines, and those of logrus and zap.
    fn rfc3339_time(&mut self, line: &str) -> Option<Timestamp> {
        let rest = match line.strip_prefix('{') {
            Some(json) => json.split_once("\"ts\":\"")?.1,
            None => line.trim_start_matches("time=\""),
        };
        let word = rest.split([' ', '"']).next()?;
        self.offset = jiff::fmt::temporal::Pieces::parse(word)
            .ok()?
            .to_numeric_offset()?;
        word.parse().ok()
    }

    /// Reads `E1218 21:15:07`, as the last such time that is not more than a day ahead.
    fn klog_time(&self, line: &str) -> Option<Timestamp> {
        let (day, time) = line
            .strip_prefix(['I', 'W', 'E', 'F'])?
            .get(..13)?
            .split_once(' ')?;
        let year = TimeZone::UTC.to_datetime(self.latest).year();
        [year, year - 1].into_iter().find_map(|year| {
            let local = format!("{year}{day}T{time}").parse().ok()?;
            self.offset
                .to_timestamp(local)
                .ok()
                .filter(|time| *time <= self.latest)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(log: &str, minutes: Option<u64>, count: Option<u32>) -> Vec<String> {
        let mut selected = Vec::new();
        let mut output = |line: &str| {
            selected.push(line.to_owned());
            Ok(())
        };
        let mut lines = Lines::new(&mut output);
        let now = "2027-01-01T00:00:00Z".parse().expect("a time");
        lines.select(now, minutes.map(Duration::from_mins), count);
        for chunk in log.as_bytes().chunks(7) {
            lines.write_all(chunk).expect("a write");
        }
        lines.flush().expect("a flush");
        selected
    }

    #[test]
    fn since_handles_each_format_with_time_zone_and_new_year() {
        let log = "2026-12-31T20:00:00.000Z  INFO started\n\
                   time=\"2026-12-31T22:00:00+01:00\" level=info\n\
                   I1231 23:00:00.000001 1 a.go:1] été\n\
                   E0101 00:00:00.000001 1 a.go:1] error\n\
                   {\"level\":\"warn\",\"ts\":\"2027-01-01T00:30:00.5+0100\"}\n\
                   no time\n";
        for (minutes, skipped) in [
            (1 << 50, 0),
            (240, 0),
            (239, 1),
            (179, 2),
            (119, 3),
            (59, 4),
            (29, 6),
        ] {
            let expected: Vec<_> = log.lines().skip(skipped).collect();
            assert_eq!(select(log, Some(minutes), None), expected, "{minutes}");
        }
    }

    #[test]
    fn tail_that_starts_inside_a_private_key_is_redacted() {
        let log =
            "-----BEGIN EC PRIVATE KEY-----\nMHcC\nAQ==\n-----END EC PRIVATE KEY-----\nnext\n";
        assert_eq!(
            select(log, None, Some(3)),
            [HIDDEN, "-----END EC PRIVATE KEY-----", "next"]
        );
        assert!(select(log, None, Some(0)).is_empty());
    }

    #[test]
    fn since_ignores_a_clock_that_was_ahead() {
        let log = "2030-01-01T00:00:00Z ahead\n2026-01-01T00:00:00Z old\n";
        assert!(select(log, Some(10), None).is_empty());
    }

    #[test]
    fn no_partial_line_is_printed() {
        let log = "x".repeat(2 * MAX_LINE_BYTES) + "\nnext\nhalf a secr";
        assert_eq!(
            select(&log, None, None),
            ["[a very long line was omitted]", "next"]
        );
    }
}

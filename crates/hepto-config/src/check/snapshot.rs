//! `[snapshot]`: interval, recipient and retention.

use std::ops::RangeInclusive;
use std::time::Duration;

use hepto_age::Recipient;
use hepto_base::units;
use hepto_diagnostic::diagnostic;

use super::Checker;
use super::units::explain;
use crate::Snapshot;
use crate::file::{MasterSnapshotSection, Spanned, Text};

/// Four snapshots per day.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// A datastore of a few MB is copied in a second; a shorter interval would only wear the disk.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// Two days at the default interval.
const DEFAULT_KEEP: usize = 8;
const DEFAULT_SPACE: u64 = 1 << 30;
const DEFAULT_AGENTS: usize = 2;
/// About 4 Mbit/s, which a home uplink can spare.
const DEFAULT_RATE: u64 = 512 << 10;

pub(super) fn snapshot(
    file: &MasterSnapshotSection,
    checker: &mut Checker<'_>,
) -> Option<Snapshot> {
    let every = match &file.every {
        Some(text) => interval(text, checker),
        None => Some(Some(DEFAULT_INTERVAL)),
    };
    let recipient = match &file.recipient {
        Some(text) => recipient(text, checker).map(Some),
        None => Some(None),
    };
    let keep = count(file.keep.as_ref(), "keep", 0..=1000, DEFAULT_KEEP, checker);
    let agents = count(
        file.agents.as_ref(),
        "agents",
        0..=50,
        DEFAULT_AGENTS,
        checker,
    );
    let space = file.space.as_ref().map_or(Some(DEFAULT_SPACE), |text| {
        quantity(text, "space", units::parse_size, 0, checker)
    });
    let rate = file.rate.as_ref().map_or(Some(DEFAULT_RATE), |text| {
        quantity(text, "rate", units::parse_byte_rate, 1 << 10, checker)
    });
    Some(Snapshot {
        every: every?,
        recipient: recipient?,
        keep: keep?,
        space: space?,
        agents: agents?,
        rate: rate?,
    })
}

fn interval(text: &Text, checker: &mut Checker<'_>) -> Option<Option<Duration>> {
    let written = text.get_ref();
    if written == "never" {
        return Some(None);
    }
    let diagnostic = match units::parse_duration(written) {
        Ok(every) if every >= MIN_INTERVAL => return Some(Some(every)),
        Ok(_) => diagnostic!(E_SNAPSHOT_EVERY::too_short, interval = written),
        Err(error) => explain(
            error,
            diagnostic!(E_SNAPSHOT_EVERY::malformed, value = written),
        ),
    };
    checker.report_at(text.span(), diagnostic);
    None
}

fn recipient(text: &Text, checker: &mut Checker<'_>) -> Option<Recipient> {
    let written = text.get_ref();
    let error = match written.parse() {
        Ok(recipient) => return Some(recipient),
        Err(error) => error,
    };
    let is_secret = written.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-");
    let diagnostic = if is_secret {
        checker.secrets.push(text.span());
        diagnostic!(E_KEY_INLINE::recipient)
    } else {
        match error {
            hepto_age::Error::Kind(kind) => diagnostic!(E_SNAPSHOT_KEY::unsupported, kind),
            _ => diagnostic!(E_SNAPSHOT_KEY::malformed, value = written),
        }
    };
    checker.report_at(text.span(), diagnostic);
    None
}

fn count(
    value: Option<&Spanned<i64>>,
    key: &str,
    range: RangeInclusive<i64>,
    default: usize,
    checker: &mut Checker<'_>,
) -> Option<usize> {
    let Some(value) = value else {
        return Some(default);
    };
    let number = *value.get_ref();
    if range.contains(&number) {
        return usize::try_from(number).ok();
    }
    let (min, max) = range.into_inner();
    let diagnostic = diagnostic!(E_SNAPSHOT_COUNT, key, value = number, min, max);
    checker.report_at(value.span(), diagnostic);
    None
}

fn quantity(
    text: &Text,
    key: &str,
    parse: fn(&str) -> Result<u64, units::ParseError>,
    min: u64,
    checker: &mut Checker<'_>,
) -> Option<u64> {
    let value = text.get_ref();
    let invalid = diagnostic!(E_SNAPSHOT_SIZE, key, value);
    let diagnostic = match parse(value) {
        Ok(bytes) if bytes >= min => return Some(bytes),
        Ok(_) => invalid,
        Err(error) => explain(error, invalid),
    };
    checker.report_at(text.span(), diagnostic);
    None
}

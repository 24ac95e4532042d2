//! `[snapshot]`: interval, recipient and retention.

use std::time::Duration;

use hepto_age::Recipient;
use hepto_base::units;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Checker;
use super::units::explain;
use crate::MasterSnapshotSettings;
use crate::defaults::{
    DEFAULT_MASTER_SNAPSHOT_AGENTS, DEFAULT_MASTER_SNAPSHOT_INTERVAL, DEFAULT_MASTER_SNAPSHOT_KEEP,
    DEFAULT_MASTER_SNAPSHOT_RATE, DEFAULT_MASTER_SNAPSHOT_SPACE,
};
use crate::file::{MasterSnapshotSection, Text};

/// A datastore of a few MB is copied in a second; a shorter interval would only wear the disk.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
const MIN_RATE: u64 = 1 << 10;
const MAX_KEEP: usize = 1000;
const MAX_AGENTS: usize = 50;

pub(super) fn settings(
    file: &MasterSnapshotSection,
    checker: &mut Checker<'_>,
) -> MasterSnapshotSettings {
    let mut every = checker.optional(&file.every, interval);
    let keep = checker.optional(&file.keep, |value| count(*value, "keep", MAX_KEEP));
    let mut agents = checker.optional(&file.agents, |value| count(*value, "agents", MAX_AGENTS));
    let space = checker.optional(&file.space, |value| {
        quantity(value, "space", units::parse_size, 0)
    });
    let rate = checker.optional(&file.rate, |value| {
        quantity(value, "rate", units::parse_byte_rate, MIN_RATE)
    });
    let key = file.recipient.as_ref();
    let mut recipient = key.and_then(|text| recipient(text, checker));
    if let Some(grant) = &checker.master_state.grant {
        every.get_or_insert(grant.snapshot_interval);
        agents.get_or_insert(grant.snapshot_agents);
        recipient = recipient.or_else(|| grant.snapshot_recipient.as_ref()?.parse().ok());
    }
    MasterSnapshotSettings {
        every: every.unwrap_or(Some(DEFAULT_MASTER_SNAPSHOT_INTERVAL)),
        recipient,
        keep: keep.unwrap_or(DEFAULT_MASTER_SNAPSHOT_KEEP),
        space: space.unwrap_or(DEFAULT_MASTER_SNAPSHOT_SPACE),
        agents: agents.unwrap_or(DEFAULT_MASTER_SNAPSHOT_AGENTS),
        rate: rate.unwrap_or(DEFAULT_MASTER_SNAPSHOT_RATE),
    }
}

fn interval(value: &str) -> Result<Option<Duration>, Diagnostic> {
    if value == "never" {
        return Ok(None);
    }
    let malformed = |error| explain(error, diagnostic!(E_SNAPSHOT_EVERY::malformed, value));
    match units::parse_duration(value).map_err(malformed)? {
        every if every >= MIN_INTERVAL => Ok(Some(every)),
        _ => Err(diagnostic!(E_SNAPSHOT_EVERY::too_short, interval = value)),
    }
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
    checker.reject(text, diagnostic)
}

fn count(value: i64, key: &str, max: usize) -> Result<usize, Diagnostic> {
    let count = usize::try_from(value).ok().filter(|count| *count <= max);
    count.ok_or_else(|| diagnostic!(E_SNAPSHOT_COUNT, key, value, min = 0, max))
}

fn quantity(
    value: &str,
    key: &str,
    parse: fn(&str) -> Result<u64, units::ParseError>,
    min: u64,
) -> Result<u64, Diagnostic> {
    let invalid = diagnostic!(E_SNAPSHOT_SIZE, key, value);
    match parse(value) {
        Ok(bytes) if bytes >= min => Ok(bytes),
        Ok(_) => Err(invalid),
        Err(error) => Err(explain(error, invalid)),
    }
}

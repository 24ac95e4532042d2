//! The backup policy of a volume, from the annotations of its claim and its namespace.

use std::ops::RangeInclusive;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Annotations;
use hepto_restic::Exclusions;

use crate::quantity::parse_quantity;

const BACKUP: &str = "hepto-node/backup";
const CACHES: &str = "hepto-node/backup-caches";
const EXCLUDE: &str = "hepto-node/backup-exclude";
const EXPECTED_SIZE: &str = "hepto-node/expected-size";
const COLOCATE: &str = "hepto-node/colocate";
const INTERVAL: &str = "hepto-node/backup-interval";
const FAILOVER: &str = "hepto-node/failover";
const DELAY: &str = "hepto-node/failover-delay";
const MAX_AGE: &str = "hepto-node/failover-max-age";
const READY_TIMEOUT: &str = "hepto-node/ready-timeout";
const STANDBY: &str = "hepto-node/standby";

const DEFAULT_INTERVAL: Duration = Duration::from_secs(15 * 60);
const DEFAULT_DELAY: Duration = Duration::from_secs(5 * 60);
const DEFAULT_READY_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The default maximum age is this many intervals, but at least the time that a backup may take.
const DEFAULT_AGE_INTERVALS: u32 = 4;
const MIN_DEFAULT_AGE: Duration = Duration::from_secs(30);
const MAX_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=MAX_DURATION;
const DELAYS: RangeInclusive<Duration> = Duration::from_secs(10)..=MAX_DURATION;

/// What the annotations require.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// `None` if the volume is excluded.
    pub interval: Option<Duration>,
    /// Set if failover is automatic.
    pub failover_delay: Option<Duration>,
    /// How much of the application's latest writes an automatic failover may give up.
    pub failover_max_age: Duration,
    /// How long an operation waits for the pods to be Ready.
    pub ready_timeout: Duration,
    /// It belongs on the node of the application's other volumes, unless it is a replica's.
    pub is_colocated: bool,
    /// Set if it needs a standby copy: `true`, or the node to keep it.
    pub standby: Option<String>,
    /// What its backups leave out.
    pub exclusions: Exclusions,
    /// The bytes above which it is reported, in place of its request.
    pub expected_size: Option<u64>,
    /// One for each invalid annotation, which has its default instead.
    pub problems: Vec<Diagnostic>,
}

struct Parser<'a> {
    volume: &'a str,
    sources: &'a [&'a Annotations],
    problems: Vec<Diagnostic>,
}

impl Parser<'_> {
    fn get<T>(&mut self, name: &str, valid: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.sources.iter().find_map(|source| source.get(name))?;
        let parsed = parse(text);
        if parsed.is_none() {
            let value = format!("{:?}", text.chars().take(40).collect::<String>());
            let volume = self.volume;
            let annotation = name;
            let problem = diagnostic!(W_VOLUME_POLICY::invalid, volume, annotation, value, valid);
            self.problems.push(problem);
        }
        parsed
    }

    fn duration(&mut self, name: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
        let valid = format!("{}s .. 7d", range.start().as_secs());
        let parse = |text: &str| hepto_base::units::parse_duration(text).ok();
        self.get(name, &valid, |text| {
            parse(text).filter(|value| range.contains(value))
        })
    }
}

impl Policy {
    /// Returns the policy without backups, and without what depends on them.
    pub fn excluded(self) -> Policy {
        Policy {
            interval: None,
            failover_delay: None,
            standby: None,
            ..self
        }
    }

    /// The first of `sources` that has an annotation decides.
    pub fn parse(volume: &str, sources: &[&Annotations]) -> Policy {
        let mut parser = Parser {
            volume,
            sources,
            problems: Vec::new(),
        };
        let is_enabled = parser.get(BACKUP, "true, false", |text| text.parse().ok()) != Some(false);
        let interval = parser
            .duration(INTERVAL, INTERVALS)
            .unwrap_or(DEFAULT_INTERVAL);
        let is_automatic = parser.get(FAILOVER, "manual, automatic", |text| match text {
            "manual" => Some(false),
            "automatic" => Some(true),
            _ => None,
        });
        let delay = parser.duration(DELAY, DELAYS).unwrap_or(DEFAULT_DELAY);
        let default_age = (interval * DEFAULT_AGE_INTERVALS).max(MIN_DEFAULT_AGE);
        let standby = parser.get(STANDBY, "true, false, NODE", |text| Some(text.to_owned()));
        let valid_paths = "up to 32 paths in the volume, separated by commas, without `..` or `**`";
        let patterns = parser.get(EXCLUDE, valid_paths, Exclusions::parse_patterns);
        let includes_caches = parser.get(CACHES, "true, false", |text| text.parse().ok());
        Policy {
            exclusions: Exclusions {
                patterns: patterns.unwrap_or_default(),
                excludes_caches: includes_caches == Some(false),
            },
            interval: is_enabled.then_some(interval),
            failover_max_age: parser.duration(MAX_AGE, DELAYS).unwrap_or(default_age),
            ready_timeout: parser
                .duration(READY_TIMEOUT, DELAYS)
                .unwrap_or(DEFAULT_READY_TIMEOUT),
            failover_delay: (is_enabled && is_automatic == Some(true)).then_some(delay),
            is_colocated: parser.get(COLOCATE, "true, false", |text| text.parse().ok())
                != Some(false),
            standby: standby.filter(|value| is_enabled && value != "false"),
            expected_size: parser.get(EXPECTED_SIZE, "1Mi, 20Gi, …", |text| {
                parse_quantity(text).filter(|bytes| *bytes > 0)
            }),
            problems: parser.problems,
        }
    }
}

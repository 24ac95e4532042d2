//! What each ingress node has last observed of a site.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::protocol::{SiteFailure, SiteRequest, SiteResult};
use super::targets::Target;

/// An older result shows nothing about the time since.
pub const MAX_AGE: Duration = Duration::from_secs(1500);
/// A failure is reported once a later request has failed too.
const CONFIRMATION_TIME: Duration = Duration::from_secs(20);
/// A failure of this length is notified.
const MIN_LASTING_TIME: Duration = Duration::from_secs(120);
/// After a deployment or a reboot, an application may need this long to start, and a new site to
/// get its certificate.
const GRACE_PERIOD: Duration = Duration::from_secs(480);

/// One node's last result.
pub struct Observation {
    pub revision: u32,
    pub checked_at: Instant,
    pub failure: Option<SiteFailure>,
    /// The time of the first of its consecutive failures, or successes.
    pub since: Instant,
}

impl Observation {
    pub fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.checked_at)
    }

    pub fn is_confirmed(&self) -> bool {
        self.checked_at.duration_since(self.since) >= CONFIRMATION_TIME
    }
}

/// A site that is being checked.
pub struct SiteState {
    pub target: Target,
    /// When its routes or endpoints last changed, or a node of the cluster stopped or started.
    pub changed_at: Instant,
    pub last_get: Option<Instant>,
    /// By node.
    pub observations: BTreeMap<String, Observation>,
}

impl SiteState {
    pub fn new(target: Target, now: Instant) -> SiteState {
        SiteState {
            target,
            changed_at: now,
            last_get: None,
            observations: BTreeMap::new(),
        }
    }

    pub fn record(&mut self, node: &str, request: &SiteRequest, result: SiteResult, now: Instant) {
        let age = result.age_s.unwrap_or_default().min(request.max_age_s);
        let checked_at = now.checked_sub(age.duration()).unwrap_or(now);
        let previous = self.observations.get(node);
        let same = previous.filter(|last| {
            last.failure.is_some() == result.failure.is_some() && last.age(now) < MAX_AGE
        });
        let observation = Observation {
            revision: request.revision,
            checked_at,
            failure: result.failure,
            since: same.map_or(checked_at, |last| last.since),
        };
        self.observations.insert(node.into(), observation);
        if request.get {
            self.last_get = Some(now);
        }
    }

    pub fn latest(&self) -> Option<&Observation> {
        let observations = self.observations.values();
        observations.max_by_key(|observation| observation.checked_at)
    }

    /// Returns since when it fails through some node.
    pub fn failing_since(&self) -> Option<Instant> {
        let observations = self.observations.values();
        let failures = observations.filter(|observation| observation.failure.is_some());
        failures.map(|failure| failure.since).min()
    }

    /// Whether a failure has lasted, counting from `since`, too long for a deployment or a
    /// restart to explain it.
    pub fn is_lasting(&self, observation: &Observation, since: Instant) -> bool {
        let failing_for = observation.checked_at.duration_since(since);
        let unchanged_for = observation.checked_at.duration_since(self.changed_at);
        failing_for >= MIN_LASTING_TIME && failing_for.max(unchanged_for) >= GRACE_PERIOD
    }
}

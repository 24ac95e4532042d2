//! When the provider's limits permit a request.
//!
//! deSEC accepts two requests in 120 s for a whole zone (`throttling.py` and `views/dyndns.py` in
//! desec-io/desec-stack). Clients report their [`Usage`] to each other where they can, and
//! otherwise learn of each other from `Retry-After`. Requests that can wait leave one of the two
//! for a takeover.

use std::time::Duration;

use hepto_base::{Seconds, Timestamp};

use super::{SETTLE_TIME, Updater};
use crate::retry::Failure;
use crate::settings::{Settings, is_in_zone};
use crate::shared_rate_limit::Usage;

/// At most two updates start within this window.
const RATE_WINDOW: Duration = Duration::from_secs(125);
/// The outage that isolates a node may also cause a takeover, which is done after this time.
const TAKEOVER_TIME: Duration = Duration::from_secs(75);

/// A rate limit, and what is known of its other clients.
#[derive(Debug, Default)]
pub(super) struct SharedLimit {
    /// See [`Usage::bucket`].
    bucket: String,
    request_times: Vec<Timestamp>,
    retry_at: Timestamp,
    /// The zone has ingress names, and this is not one of them.
    is_yielding: bool,
}

impl SharedLimit {
    /// Assumes the largest zone that the name can be in; see [`Updater::narrow_zone`].
    pub fn new(settings: &Settings) -> Self {
        let bucket = if settings.provider.has_zone_limit() {
            let labels = if is_in_zone(&settings.name, "dedyn.io") {
                3
            } else {
                2
            };
            last_labels(&settings.name, labels).to_owned()
        } else {
            settings.server().unwrap_or_default().0
        };
        SharedLimit {
            bucket,
            ..SharedLimit::default()
        }
    }
}

fn last_labels(name: &str, count: usize) -> &str {
    let dot = name.rmatch_indices('.').nth(count - 1);
    dot.map_or(name, |(index, _)| &name[index + 1..])
}

impl Updater {
    /// The presumed zone, if the provider's limit is per zone.
    pub fn zone(&self) -> Option<&str> {
        self.provider.has_zone_limit().then_some(&self.limit.bucket)
    }

    /// Presumes a zone with one more label, because the provider has refused a request for several
    /// names. Returns false if the zone is the name already.
    pub fn narrow_zone(&mut self) -> bool {
        let zone = last_labels(&self.name, self.limit.bucket.split('.').count() + 1);
        std::mem::replace(&mut self.limit.bucket, zone.to_owned()) != zone
    }

    /// Whether `usage` counts against the same limit as this name.
    pub fn shares_limit(&self, usage: &Usage) -> bool {
        usage.bucket == self.limit.bucket
            || (self.provider.has_zone_limit() && is_in_zone(&self.name, &usage.bucket))
    }

    /// This updater's own use of the limit.
    pub fn usage(&self, now: Timestamp) -> Usage {
        // A client whose requests keep failing must not use up the limit of the others.
        let times = match self.state.failure {
            None => self.state.attempts,
            Some(_) => [None, self.state.updated_at],
        };
        let ages = times.into_iter().flatten().map(|at| now.duration_since(at));
        let is_counted = |age: &Duration| self.provider.has_zone_limit() && *age < RATE_WINDOW;
        Usage {
            bucket: self.limit.bucket.clone(),
            request_ages: ages.filter(is_counted).map(Seconds::from).collect(),
            retry_after: self.throttled_until().duration_since(now).into(),
        }
    }

    /// Takes the current usage of other clients, and ignores that of other limits.
    pub fn set_shared_usage<'a>(
        &mut self,
        others: impl IntoIterator<Item = &'a Usage>,
        now: Timestamp,
    ) {
        let mut total = Usage::default();
        let shared = others.into_iter().filter(|usage| self.shares_limit(usage));
        shared.for_each(|usage| total.merge(usage));
        let ages = total.request_ages.iter();
        self.limit.request_times = ages.map(|age| now - age.duration()).collect();
        self.limit.retry_at = now + total.retry_after.duration();
    }

    /// Gives priority to those of `others` that are in the same zone.
    pub(crate) fn yield_to(&mut self, others: &[Usage]) {
        self.limit.is_yielding =
            self.provider.has_zone_limit() && others.iter().any(|usage| self.shares_limit(usage));
    }

    /// Stops counting the last request, which the provider has not processed.
    pub fn discard_attempt(&mut self) {
        self.state.attempts = [None, self.state.attempts[0]];
    }

    /// The end of a delay that the provider has demanded from this updater.
    pub fn throttled_until(&self) -> Timestamp {
        if self.failure().is_some_and(Failure::is_throttling) {
            self.state.retry_at
        } else {
            Timestamp::EPOCH
        }
    }

    /// The time from which the last failure and the rate limit permit an update.
    pub fn blocked_until(&self) -> Timestamp {
        let state = &self.state;
        let limit = &self.limit;
        if matches!(state.failure, Some(Failure::Rejected(_))) {
            return Timestamp::MAX;
        }
        let mut times = limit.request_times.clone();
        times.extend(state.attempts.iter().flatten());
        times.sort_unstable();
        // The window starts at the second last request. A name that yields leaves one request free.
        let mut window_start = times.into_iter().nth_back(1);
        if limit.is_yielding {
            window_start = window_start.max(state.updated_at);
        }
        let window_end = window_start.map_or(Timestamp::EPOCH, |at| at + RATE_WINDOW);
        window_end.max(state.retry_at).max(limit.retry_at)
    }

    /// Whether to send an update that probably changes nothing, and has been wanted `since`.
    pub(super) fn has_spare_request(&self, since: Timestamp, now: Timestamp) -> bool {
        let has_expired = |at: &Timestamp| now >= *at + RATE_WINDOW;
        if self.limit.is_yielding {
            return now >= since + TAKEOVER_TIME
                && self.limit.request_times.iter().all(has_expired);
        }
        now >= since + SETTLE_TIME
            && (!self.provider.has_zone_limit() || self.state.updated_at.iter().all(has_expired))
    }
}

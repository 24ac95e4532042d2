//! The limit of one direction: when it starts, how it follows the delay, and when it ends.

use std::time::Duration;

use crate::queueing_delay::Signal;

/// The lowest limit of each direction, which keeps a node in its cluster. Downlinks are faster, so
/// limiting a small download would not help the household.
pub(crate) const MIN_RATES: [f64; 2] = [1e6, 4e6];

/// Above this rate the node neither probes nor limits: a router's buffer drains within
/// milliseconds, and a qdisc would cost CPU time.
pub(crate) const MAX_RATE: f64 = 500e6;

/// The node yields to other traffic down to this share of the estimated capacity.
const FLOOR_SHARE: f64 = 0.1;

/// The floor's share while the queue may be a peer's.
const UNCONFIRMED_FLOOR_SHARE: f64 = 0.4;

/// While the node yields, the estimated capacity approaches the limit with this time constant in
/// seconds, since the connection itself may have become slower.
const CAPACITY_DECAY_SECS: f64 = 300.0;

/// A limit is in use while the traffic exceeds this share of it.
const IN_USE_SHARE: f64 = 0.7;

/// A limit that has not been in use for this long is removed.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(30);

/// Time in which an unconfirmed queue must drain after the rate was lowered.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);

/// Time without a limit after a queue did not drain.
const UNCONFIRMED_BACKOFF: Duration = Duration::from_secs(60);

/// Growth per second after congestion, as a share of the limit. It is slow enough for the probes to
/// detect the next queue at about 20 ms.
const SLOW_GROWTH: f64 = 0.015;

/// Additional growth in bits per second squared, which equalizes the nodes of one home.
const ADDITIVE_GROWTH: f64 = 40e3;

/// After this many seconds without congestion, growth doubles every second, up to [`FAST_GROWTH`].
const SLOW_GROWTH_SECS: f64 = 8.0;
const FAST_GROWTH: f64 = 0.25;

/// The measurements of one direction at one time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    /// The node's current rate.
    pub rate: f64,
    /// `None` if no peer replies.
    pub signal: Option<Signal>,
    /// False if the queue may be a peer's, which most of the node's traffic does not pass.
    pub is_confirmed: bool,
}

/// The state of one direction.
#[derive(Debug)]
pub(crate) struct Limiter {
    min_rate: f64,
    /// The configured limit, or [`MAX_RATE`].
    max_rate: f64,
    limit: Option<Limit>,
    /// The last estimate of the connection's rate. It remains after the limit is removed.
    capacity: Option<f64>,
    suspended_until: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Limit {
    rate: f64,
    /// The rate at which to continue once the queue has drained.
    resume_rate: f64,
    last_decrease: Duration,
    last_congested: Duration,
    last_clear: Duration,
    last_in_use: Duration,
}

impl Limiter {
    pub(crate) fn new(min_rate: f64, cap: Option<u64>) -> Limiter {
        Limiter {
            min_rate,
            max_rate: cap.map_or(MAX_RATE, |cap| MAX_RATE.min(cap as f64)),
            limit: None,
            capacity: None,
            suspended_until: Duration::ZERO,
        }
    }

    pub(crate) fn limit(&self) -> Option<f64> {
        self.limit.map(|limit| limit.rate)
    }

    pub(crate) fn capacity(&self) -> Option<f64> {
        self.capacity
    }

    pub(crate) fn last_decrease(&self) -> Duration {
        self.limit
            .map_or(Duration::ZERO, |limit| limit.last_decrease)
    }

    /// Removes the limit, and sets none before `until`.
    pub(crate) fn suspend(&mut self, until: Duration) {
        self.limit = None;
        self.suspended_until = self.suspended_until.max(until);
    }

    /// Removes a limit that was set for a delay that has turned out to be a longer route.
    pub(crate) fn on_route_change(&mut self, now: Duration) {
        self.limit
            .take_if(|limit| now.saturating_sub(limit.last_clear) > CONFIRMATION_TIMEOUT);
    }

    /// Advances the state by `elapsed`, to `now`.
    pub(crate) fn update(&mut self, now: Duration, elapsed: Duration, observed: Observation) {
        let Some(mut limit) = self.limit.or_else(|| self.start(now, observed)) else {
            return;
        };
        let is_in_use = observed.rate > IN_USE_SHARE * limit.rate;
        if is_in_use {
            limit.last_in_use = now;
        }
        let mut capacity = self.capacity.unwrap_or(limit.rate);
        match observed.signal {
            Some(signal) if signal.is_congested => {
                limit.last_congested = now;
                if let Some(trend) = signal.trend {
                    let sustainable = sustainable_rate(observed.rate.max(0.8 * limit.rate), trend);
                    // Only a queue that the node's own traffic dominates drains when it slows down.
                    if trend < -0.05 && limit.rate > 2.0 * FLOOR_SHARE * capacity {
                        capacity = sustainable;
                    }
                    let share = if observed.is_confirmed {
                        FLOOR_SHARE
                    } else {
                        UNCONFIRMED_FLOOR_SHARE
                    };
                    limit.decrease(
                        now,
                        sustainable,
                        signal.delay_ms,
                        self.min_rate.max(share * capacity),
                    );
                }
                capacity -= (capacity - limit.rate)
                    * (elapsed.as_secs_f64() / CAPACITY_DECAY_SECS).min(1.0);
            }
            Some(signal) if !signal.is_clear => {}
            // Without replies the limit grows too, so that it cannot outlive its cause.
            _ => {
                limit.last_clear = now;
                if is_in_use {
                    limit.increase(now, elapsed);
                    capacity = capacity.max(observed.rate.min(limit.rate));
                }
            }
        }
        self.capacity = Some(capacity);
        let is_needed =
            limit.rate < self.max_rate && now.saturating_sub(limit.last_in_use) < UNUSED_TIMEOUT;
        self.limit = is_needed.then_some(limit);
        if !observed.is_confirmed && now.saturating_sub(limit.last_clear) > CONFIRMATION_TIMEOUT {
            self.capacity = None;
            self.suspend(now + UNCONFIRMED_BACKOFF);
        }
    }

    /// Returns the first limit if there is a persistent queue that a limit could shorten.
    fn start(&mut self, now: Duration, observed: Observation) -> Option<Limit> {
        let signal = observed.signal.filter(|signal| signal.is_persistent)?;
        if now < self.suspended_until || !(self.min_rate..MAX_RATE).contains(&observed.rate) {
            return None;
        }
        let sustainable = sustainable_rate(observed.rate, signal.trend?.max(0.0));
        let mut limit = Limit {
            rate: sustainable.max(self.min_rate),
            resume_rate: 0.0,
            last_decrease: now,
            last_congested: now,
            last_clear: now,
            last_in_use: now,
        };
        limit.decrease(now, sustainable, signal.delay_ms, self.min_rate);
        self.capacity = Some(sustainable);
        Some(limit)
    }
}

/// The rate at which the queue would stop changing. A queue that is filled at `rate` and drained at
/// `capacity` changes by `rate / capacity - 1` seconds per second.
fn sustainable_rate(rate: f64, trend: f64) -> f64 {
    rate / (1.0 + trend.clamp(-0.4, 1.0))
}

impl Limit {
    /// Lowers the rate enough to drain the queue in about a second. If the queue is already
    /// draining that fast, nothing changes. If other traffic refills it, each call yields more.
    fn decrease(&mut self, now: Duration, sustainable: f64, delay_ms: f64, floor: f64) {
        let margin = (0.08 + delay_ms / 1e3).min(0.3);
        let rate = (sustainable * (1.0 - margin)).max(floor);
        self.resume_rate = 0.9 * sustainable;
        if rate < self.rate {
            self.rate = rate;
            self.last_decrease = now;
        }
    }

    fn increase(&mut self, now: Duration, elapsed: Duration) {
        let clear_secs = now.saturating_sub(self.last_congested).as_secs_f64();
        let growth =
            (SLOW_GROWTH * (clear_secs - SLOW_GROWTH_SECS).max(0.0).exp2()).min(FAST_GROWTH);
        let step = (growth * self.rate + ADDITIVE_GROWTH) * elapsed.as_secs_f64().min(1.0);
        self.rate = (self.rate + step).max(std::mem::take(&mut self.resume_rate));
    }
}

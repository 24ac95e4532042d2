//! Estimates the queueing delay of each direction from the probes of one peer.
//!
//! The lowest round trip is the baseline, and anything above it is queueing delay. The one-way
//! timestamps only divide that delay between the directions, so the peer's clock may have any
//! offset, and may drift or be set.

use std::collections::VecDeque;
use std::time::Duration;

use crate::UP;

/// Queueing delay above which a direction is congested, in milliseconds.
const THRESHOLD_MS: f64 = 10.0;

/// The baseline rises this fast, in milliseconds per second, so that it follows a longer route.
const BASELINE_RISE: f64 = 0.05;

/// Samples that are stored: 12 s, which covers the sawtooth of a TCP flow in a long queue.
const HISTORY: usize = 120;

/// Samples over which jitter is averaged.
const JITTER_SAMPLES: usize = 40;

/// Samples that a trend needs, and the most that it uses.
const TREND_SAMPLES: (usize, usize) = (4, 6);

/// A peer that has not replied for this long is ignored, and a longer gap restarts the history.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A delay that varies by no more than this is constant. Timestamps are rounded to 1 ms.
const CONSTANT_MS: f64 = 2.0;

/// The result of one probe.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// When the request was sent.
    pub sent: Duration,
    /// Delay of the request in milliseconds, plus the offset of the peer's clock.
    pub outbound_ms: f64,
    /// Delay of request and reply in milliseconds.
    pub round_trip_ms: f64,
}

/// What the probes show about one direction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Signal {
    /// The current queueing delay in milliseconds.
    pub delay_ms: f64,
    /// There is no queue.
    pub is_clear: bool,
    /// There is a queue now.
    pub is_congested: bool,
    /// There has been a queue for at least a second.
    pub is_persistent: bool,
    /// Change of the delay in seconds per second; `None` until there are enough new samples.
    pub trend: Option<f64>,
}

impl Signal {
    /// The part of both signals that a shared queue can explain.
    pub(crate) fn common(self, other: Signal) -> Signal {
        let lower = if self.delay_ms <= other.delay_ms {
            self
        } else {
            other
        };
        Signal {
            is_clear: self.is_clear || other.is_clear,
            is_congested: self.is_congested && other.is_congested,
            is_persistent: self.is_persistent && other.is_persistent,
            ..lower
        }
    }
}

/// The baselines and recent delays of one peer.
#[derive(Debug)]
pub(crate) struct Reflector {
    base_round_trip_ms: f64,
    /// The value of [`Sample::outbound_ms`] without a queue; `None` after a gap.
    base_outbound_ms: Option<f64>,
    last_reply: Option<Duration>,
    /// Send time and queueing delay per direction, newest first.
    history: VecDeque<(Duration, [f64; 2])>,
}

impl Reflector {
    pub(crate) fn new() -> Reflector {
        Reflector {
            base_round_trip_ms: f64::INFINITY,
            base_outbound_ms: None,
            last_reply: None,
            history: VecDeque::new(),
        }
    }

    /// Adds a sample. Probing starts when the queue may already be full, so `known_round_trip`,
    /// which was measured earlier, bounds the first baseline. Delay that exists by then is
    /// attributed to the `busier` direction.
    pub(crate) fn record(
        &mut self,
        now: Duration,
        sample: Sample,
        known_round_trip: Option<Duration>,
        busier: usize,
    ) {
        let gap = self
            .last_reply
            .replace(now)
            .map(|last| now.saturating_sub(last));
        self.base_round_trip_ms += BASELINE_RISE * gap.unwrap_or_default().as_secs_f64();
        if gap.is_none_or(|gap| gap > REPLY_TIMEOUT) {
            self.history.clear();
            self.base_outbound_ms = None;
            let known =
                known_round_trip.map_or(f64::INFINITY, |round_trip| round_trip.as_secs_f64() * 1e3);
            self.base_round_trip_ms = self.base_round_trip_ms.min(known);
        }
        self.base_round_trip_ms = self.base_round_trip_ms.min(sample.round_trip_ms);
        let queued = sample.round_trip_ms - self.base_round_trip_ms;
        let up = match self.base_outbound_ms {
            Some(base) => (sample.outbound_ms - base).clamp(0.0, queued),
            None if busier == UP => queued,
            None => 0.0,
        };
        self.base_outbound_ms = Some(sample.outbound_ms - up);
        self.history.push_front((sample.sent, [up, queued - up]));
        self.history.truncate(HISTORY);
    }

    /// Returns `None` if the peer has not replied recently. The trend uses only the probes that
    /// were sent after `changed`.
    pub(crate) fn signal(
        &self,
        now: Duration,
        direction: usize,
        changed: Duration,
    ) -> Option<Signal> {
        self.last_reply
            .filter(|last| now.saturating_sub(*last) <= REPLY_TIMEOUT)?;
        // A queue delays every packet, and jitter only some, so each test uses a minimum. The fewer
        // samples it covers, the further it must exceed the jitter.
        let jitter = self.jitter(direction);
        let exceeds = |samples, jitters: f64| {
            self.history.len() >= samples
                && self.minimum(direction, samples) > THRESHOLD_MS + jitters * jitter
        };
        let delay_ms = self.minimum(direction, 3);
        Some(Signal {
            delay_ms,
            is_clear: delay_ms < THRESHOLD_MS / 2.0 + 2.0 * jitter,
            is_congested: exceeds(3, 4.0) || exceeds(10, 1.0),
            is_persistent: exceeds(10, 3.0) || exceeds(30, 1.0),
            trend: self.trend(direction, changed),
        })
    }

    /// Moves a delay that has been constant for the whole history into the baseline, and returns
    /// whether there was one. It is a longer route: a queue that TCP fills rises and falls.
    pub(crate) fn absorb_constant_delay(&mut self, direction: usize) -> bool {
        if self.history.len() < HISTORY || self.minimum(direction, HISTORY) <= THRESHOLD_MS / 2.0 {
            return false;
        }
        let mut delays: Vec<f64> = self.delays(direction).collect();
        delays.sort_by(f64::total_cmp);
        // Jitter only adds delay, so the upper half is ignored. It also spreads the lower half.
        if delays[HISTORY / 2] - delays[0] > CONSTANT_MS.max(3.0 * self.jitter(direction)) {
            return false;
        }
        self.base_round_trip_ms += delays[0];
        if direction == UP
            && let Some(base) = &mut self.base_outbound_ms
        {
            *base += delays[0];
        }
        self.history.clear();
        true
    }

    fn delays(&self, direction: usize) -> impl Iterator<Item = f64> {
        self.history
            .iter()
            .map(move |(_, delays)| delays[direction])
    }

    fn minimum(&self, direction: usize, samples: usize) -> f64 {
        self.delays(direction)
            .take(samples)
            .reduce(f64::min)
            .unwrap_or(0.0)
    }

    /// The mean height of single-sample peaks and dips. A filling or draining queue has none.
    fn jitter(&self, direction: usize) -> f64 {
        let delays: Vec<f64> = self.delays(direction).take(JITTER_SAMPLES).collect();
        let heights = delays.windows(3).map(|three| {
            let before = three[1] - three[0];
            let after = three[1] - three[2];
            if before * after > 0.0 {
                before.abs().min(after.abs())
            } else {
                0.0
            }
        });
        heights.sum::<f64>() / delays.len().saturating_sub(2).max(1) as f64
    }

    fn trend(&self, direction: usize, changed: Duration) -> Option<f64> {
        let recent = self.history.iter().take(TREND_SAMPLES.1);
        let count = recent.take_while(|(sent, _)| *sent >= changed).count();
        if count < TREND_SAMPLES.0 {
            return None;
        }
        let newest = self.history[0];
        let oldest = self.history[count - 1];
        let elapsed = newest
            .0
            .checked_sub(oldest.0)
            .filter(|elapsed| !elapsed.is_zero())?;
        Some((newest.1[direction] - oldest.1[direction]) / 1e3 / elapsed.as_secs_f64())
    }
}

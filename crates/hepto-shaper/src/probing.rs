//! Selects the peers to probe, and decides whose queue their delay is in.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::limiter::{Limiter, MAX_RATE, MIN_RATES, Observation};
use crate::meter::Meter;
use crate::queueing_delay::{Reflector, Sample, Signal};
use crate::{DOWN, UP};

/// Time between calls of [`Controller::tick`] while it requests probes. Otherwise once per second
/// is enough.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The node probes above this rate. It is below the lowest limit, so a limit in use is monitored.
const BUSY_RATE: f64 = 0.7 * MIN_RATES[UP];

/// Probing continues for this long after the node was busy.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of peers that are probed.
const MAX_REFLECTORS: usize = 3;

/// Window of the node's own rate.
const RATE_WINDOW: Duration = Duration::from_millis(500);

/// Window of the tunnel's share in the traffic.
const SHARE_WINDOW: Duration = Duration::from_secs(3);

/// A peer with a session, outside the local network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// Its public key.
    pub key: [u8; 32],
    /// The address that its datagrams are sent to.
    pub endpoint: SocketAddr,
    /// Its smoothed round-trip time, from the liveness probes.
    pub round_trip: Option<Duration>,
}

impl Peer {
    /// Peers with the same IPv4 address or IPv6 /56 share a connection, and so its queues.
    fn site(&self) -> (bool, u128) {
        match self.endpoint.ip().to_canonical() {
            IpAddr::V4(ip) => (false, ip.to_bits().into()),
            IpAddr::V6(ip) => (true, ip.to_bits() >> (128 - 56)),
        }
    }
}

/// The bytes of one direction since the last tick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// All bytes through the Internet connection.
    pub total: u64,
    /// The part of them that was exchanged with peers.
    pub peers: u64,
}

/// The state of one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Estimate {
    /// The limit to enforce; `None` if there must be none.
    pub limit: Option<u64>,
    /// The connection's rate; `None` if it was never saturated.
    pub capacity: Option<u64>,
    /// The queueing delay in milliseconds; `None` while the node does not probe.
    pub delay_ms: Option<f64>,
    /// The node's rate over the last seconds.
    pub rate: u64,
}

#[derive(Debug)]
struct Direction {
    limiter: Limiter,
    rate: Meter,
    /// All traffic and that of peers, over [`SHARE_WINDOW`].
    shares: (Meter, Meter),
    delay_ms: Option<f64>,
}

/// The state machine.
#[derive(Debug)]
pub struct Controller {
    directions: [Direction; 2],
    /// The peers to probe, at most one per site.
    reflectors: BTreeMap<[u8; 32], (Peer, Reflector)>,
    last_tick: Duration,
    last_busy: Option<Duration>,
}

impl Controller {
    /// Creates a controller without limits. `caps` are the configured limits, which it stays below.
    pub fn new(caps: [Option<u64>; 2]) -> Controller {
        Controller {
            directions: [UP, DOWN].map(|index| Direction {
                limiter: Limiter::new(MIN_RATES[index], caps[index]),
                rate: Meter::new(RATE_WINDOW),
                shares: (Meter::new(SHARE_WINDOW), Meter::new(SHARE_WINDOW)),
                delay_ms: None,
            }),
            reflectors: BTreeMap::new(),
            last_tick: Duration::ZERO,
            last_busy: None,
        }
    }

    /// Updates the peers that can be probed. A selected peer stays selected until it leaves or
    /// moves, because its baseline is known. New ones are selected by round-trip time.
    pub fn set_peers(&mut self, peers: &[Peer]) {
        self.reflectors.retain(|key, (selected, _)| {
            let same = |peer: &&Peer| peer.key == *key && peer.endpoint == selected.endpoint;
            peers
                .iter()
                .find(same)
                .map(|peer| *selected = *peer)
                .is_some()
        });
        while self.reflectors.len() < MAX_REFLECTORS {
            let is_new_site = |peer: &&Peer| {
                self.reflectors
                    .values()
                    .all(|(reflector, _)| reflector.site() != peer.site())
            };
            let candidates = peers.iter().filter(is_new_site);
            let Some(peer) = candidates.min_by_key(|peer| peer.round_trip.unwrap_or(Duration::MAX))
            else {
                return;
            };
            self.reflectors.insert(peer.key, (*peer, Reflector::new()));
        }
    }

    /// Records the result of a probe.
    pub fn on_sample(&mut self, now: Duration, key: &[u8; 32], sample: Sample) {
        let [up, down] = self
            .directions
            .each_ref()
            .map(|direction| direction.rate.rate());
        if let Some((peer, reflector)) = self.reflectors.get_mut(key) {
            reflector.record(
                now,
                sample,
                peer.round_trip,
                if up >= down { UP } else { DOWN },
            );
        }
    }

    /// Updates the limits, and returns the peers to probe next: none while the node is idle.
    pub fn tick(&mut self, now: Duration, traffic: [Traffic; 2]) -> Vec<[u8; 32]> {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.last_tick, now));
        for index in [UP, DOWN] {
            self.update(index, now, elapsed, traffic[index]);
        }
        let rate = self.directions[UP]
            .rate
            .rate()
            .max(self.directions[DOWN].rate.rate());
        let is_limited = self
            .directions
            .iter()
            .any(|direction| direction.limiter.limit().is_some());
        if rate > BUSY_RATE && (rate < MAX_RATE || is_limited) {
            self.last_busy = Some(now);
        }
        match self.last_busy {
            Some(last) if now.saturating_sub(last) < BUSY_TIMEOUT => {
                self.reflectors.keys().copied().collect()
            }
            _ => Vec::new(),
        }
    }

    fn update(&mut self, index: usize, now: Duration, elapsed: Duration, traffic: Traffic) {
        let direction = &mut self.directions[index];
        direction.rate.record(now, traffic.total);
        direction.shares.0.record(now, traffic.total);
        direction.shares.1.record(now, traffic.peers);
        let changed = direction.limiter.last_decrease();
        let mut signals = Vec::new();
        for (_, reflector) in self.reflectors.values_mut() {
            if reflector.absorb_constant_delay(index) {
                direction.limiter.on_route_change(now);
            }
            signals.extend(reflector.signal(now, index, changed));
        }
        let signal = signals.iter().copied().reduce(Signal::common);
        direction.delay_ms = signal.map(|signal| signal.delay_ms);
        // With a single site, the queue may be at either end. That does not matter for an upload
        // that mostly goes there: it has to slow down in both cases. A download from there is left
        // to its sender, since two controllers on one queue would both back off.
        let is_single = signals.len() == 1;
        let is_mostly_peers = direction.shares.1.rate() >= direction.shares.0.rate() / 2.0;
        let observed = Observation {
            rate: direction.rate.rate(),
            signal: if is_single && is_mostly_peers && index == DOWN {
                None
            } else {
                signal
            },
            is_confirmed: !is_single || is_mostly_peers,
        };
        direction.limiter.update(now, elapsed, observed);
    }

    /// Removes the limit of a direction, and sets none before `until`.
    pub fn suspend(&mut self, direction: usize, until: Duration) {
        self.directions[direction].limiter.suspend(until);
    }

    /// Returns the state of both directions.
    pub fn estimates(&self) -> [Estimate; 2] {
        self.directions.each_ref().map(|direction| Estimate {
            limit: direction.limiter.limit().map(|rate| rate as u64),
            capacity: direction.limiter.capacity().map(|rate| rate as u64),
            delay_ms: direction.delay_ms,
            rate: direction.shares.0.rate() as u64,
        })
    }
}

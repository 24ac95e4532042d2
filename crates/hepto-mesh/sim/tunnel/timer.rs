//! The tunnel's timers: rekeying, keepalives, and liveness probes to idle peers.

use std::time::{Duration, Instant};

use super::{Key, Outgoing, Packet, PeerTunnel, REJECT_AFTER_TIME, REKEY_ATTEMPT_TIME, Tunnel};

const REKEY_TIMEOUT: Duration = Duration::from_secs(5);
/// Session age at which the initiator rekeys, and at which the responder does.
const REKEY_AFTER_TIME: Duration = Duration::from_secs(120);
const RESPONDER_REKEY_AFTER_TIME: Duration = Duration::from_secs(150);
/// Maximum time between our own packets.
const KEEPALIVE: Duration = Duration::from_secs(25);
/// Idle time before a peer is probed. Above `IDLE_SCALE_PEERS` peers it grows, up to the maximum.
/// The higher key waits longer.
const IDLE_TIMEOUT: Duration = Duration::from_millis(8500);
const IDLE_SCALE_PEERS: usize = 20;
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(17);
const TIE_BREAK_DELAY: Duration = Duration::from_millis(250);
/// Probe interval: initially, and once the peer seems to be offline.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_PROBE_AFTER: Duration = Duration::from_secs(5);

impl PeerTunnel {
    /// Whether a liveness probe is due. Records it if so.
    fn is_probe_due(&mut self, idle_timeout: Duration, now: Instant) -> bool {
        let due = match self.probed {
            Some((first, last)) if now - first < SLOW_PROBE_AFTER => now - last >= PROBE_INTERVAL,
            Some((_, last)) => now - last >= SLOW_PROBE_INTERVAL,
            None => self
                .last_received
                .is_some_and(|at| now - at >= idle_timeout),
        };
        if due {
            let first = self.probed.map_or(now, |(first, _)| first);
            self.probed = Some((first, now));
        }
        due
    }

    /// Whether an initiation is due: a first one for rekeying, or a retry.
    fn is_initiation_due(&mut self, now: Instant) -> bool {
        match self.initiation {
            Some((_, _, first)) if now - first >= REKEY_ATTEMPT_TIME => {
                self.initiation = None;
                self.session = None;
                self.ring.clear();
                false
            }
            Some((_, last, _)) => now - last >= REKEY_TIMEOUT,
            None => {
                let from = if self.initiator {
                    REKEY_AFTER_TIME
                } else {
                    RESPONDER_REKEY_AFTER_TIME
                };
                let old =
                    |(_, established)| (from..REJECT_AFTER_TIME).contains(&(now - established));
                let due = self.session.is_some_and(old);
                due && self.renewed.is_none_or(|at| now - at >= REKEY_TIMEOUT)
            }
        }
    }
}

impl Tunnel {
    /// Runs the timers. Called once per second.
    pub fn tick(&mut self, clock: Duration, now: Instant) -> Vec<Outgoing> {
        self.routes
            .retain(|_, route| now - route.used < REJECT_AFTER_TIME);
        let mut sent = Vec::new();
        let from = self.own;
        let mut index = self.index();
        for (to, peer) in &mut self.peers {
            let Some(attempt) = peer.attempt.or(peer.endpoint) else {
                continue;
            };
            if peer.is_initiation_due(now) {
                index += 1;
                let first = peer.initiation.map_or(now, |(_, _, first)| first);
                peer.initiation = Some((index, now, first));
                peer.renewed = Some(now);
                let to = *to;
                let timestamp = clock;
                let initiation = Packet::Initiation {
                    from,
                    to,
                    timestamp,
                    index,
                };
                sent.push((attempt, initiation));
            }
            if peer.last_sent.is_none_or(|at| now - at >= KEEPALIVE) {
                sent.extend(peer.data(from, *to, false, now));
            }
        }
        self.indexes += sent.len() as u64;
        sent.extend(self.probe(now));
        sent
    }

    /// Notifies every peer of our new address.
    pub fn moved(&mut self, now: Instant) -> Vec<Outgoing> {
        let from = self.own;
        let peers = self.peers.iter_mut();
        peers
            .filter_map(|(to, peer)| peer.data(from, *to, false, now))
            .collect()
    }

    /// Probes idle peers.
    pub fn probe(&mut self, now: Instant) -> Vec<Outgoing> {
        let from = self.own;
        let count = self.peers.len().max(IDLE_SCALE_PEERS);
        let idle_timeout =
            IDLE_TIMEOUT * u32::try_from(count).expect("count fits") / IDLE_SCALE_PEERS as u32;
        let idle_timeout = idle_timeout.min(MAX_IDLE_TIMEOUT);
        let probe = |(to, peer): (&Key, &mut PeerTunnel)| {
            let extra = if from > *to {
                TIE_BREAK_DELAY
            } else {
                Duration::ZERO
            };
            let due = peer.session.is_some() && peer.is_probe_due(idle_timeout + extra, now);
            if !due {
                return None;
            }
            peer.data(from, *to, true, now)
        };
        self.peers.iter_mut().filter_map(probe).collect()
    }

    /// Whether any probe is unanswered.
    pub fn is_probing(&self) -> bool {
        self.peers.values().any(|peer| peer.probed.is_some())
    }
}

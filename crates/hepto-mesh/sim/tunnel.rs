//! A model of boringtun's WireGuard, with the quirks that the core must handle: an incoming
//! initiation cancels our own, older timestamps are rejected, retries stop permanently after 90 s,
//! and a session expires after 180 s. Like our tunnel, it also probes idle peers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hepto_mesh::core::Session;

mod relay;
mod timer;

use relay::RelayRoute;
pub use timer::PROBE_INTERVAL;

pub type Key = [u8; 32];

const REKEY_ATTEMPT_TIME: Duration = Duration::from_secs(90);
const REJECT_AFTER_TIME: Duration = Duration::from_secs(180);
const MIN_HANDSHAKE_INTERVAL: Duration = Duration::from_secs(1);

/// A tunnel packet.
#[derive(Debug, Clone)]
pub enum Packet {
    Initiation {
        from: Key,
        to: Key,
        timestamp: Duration,
        index: u64,
    },
    Response {
        from: Key,
        to: Key,
        index: u64,
        session: u64,
        preshared: Key,
    },
    /// `is_probe` requests a response.
    Data {
        from: Key,
        to: Key,
        session: u64,
        is_probe: bool,
    },
    Disconnect {
        from: Key,
        to: Key,
    },
}

impl Packet {
    /// Returns the keys of the sender and the receiver.
    pub fn resolves(&self) -> (Key, Key) {
        match *self {
            Packet::Initiation { from, to, .. }
            | Packet::Response { from, to, .. }
            | Packet::Data { from, to, .. }
            | Packet::Disconnect { from, to } => (from, to),
        }
    }
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Packet::Initiation { index, .. } => write!(f, "initiation {:x}", index & 0xffff),
            Packet::Response { index, session, .. } => {
                write!(f, "response {:x} {:x}", index & 0xffff, session & 0xffff)
            }
            Packet::Data { session, .. } => write!(f, "data {:x}", session & 0xffff),
            Packet::Disconnect { .. } => write!(f, "disconnect"),
        }
    }
}

#[derive(Debug, Default)]
struct PeerTunnel {
    preshared: Key,
    endpoint: Option<SocketAddr>,
    /// Destination of initiations until a packet is received.
    attempt: Option<SocketAddr>,
    /// Our outstanding initiation: its index, and the times of the last and first transmission.
    initiation: Option<(u64, Instant, Instant)>,
    /// Time of our last rekey attempt.
    renewed: Option<Instant>,
    /// The session used for sending.
    session: Option<(u64, Instant)>,
    initiator: bool,
    /// All sessions accepted for receiving, including older ones and those that the peer has not
    /// used yet.
    ring: Vec<(u64, Instant)>,
    timestamp: Duration,
    stale: bool,
    forced: Option<Instant>,
    /// Time of the last authenticated packet.
    last_received: Option<Instant>,
    /// Times of the first and last probe since then.
    probed: Option<(Instant, Instant)>,
    /// Time of our last data packet.
    last_sent: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct Tunnel {
    own: Key,
    peers: BTreeMap<Key, PeerTunnel>,
    /// Permitted relay routes, one entry per direction.
    routes: BTreeMap<(Key, Key), RelayRoute>,
    indexes: u64,
}

impl PeerTunnel {
    fn on_received(&mut self, from: SocketAddr, now: Instant) {
        self.endpoint = Some(from);
        self.attempt = None;
        self.last_received = Some(now);
        self.probed = None;
    }

    /// Builds a data packet, if the session is usable.
    fn data(&mut self, from: Key, to: Key, is_probe: bool, now: Instant) -> Option<Outgoing> {
        let (session, _) = self
            .session
            .filter(|(_, established)| now - *established < REJECT_AFTER_TIME)?;
        self.last_sent = Some(now);
        let data = Packet::Data {
            from,
            to,
            session,
            is_probe,
        };
        Some((self.endpoint?, data))
    }

    fn add_session(&mut self, session: u64, now: Instant) {
        self.ring.push((session, now));
        if self.ring.len() > 8 {
            self.ring.remove(0);
        }
    }

    /// Returns the time at which `session` was established, if it is still accepted.
    fn established(&self, session: u64, now: Instant) -> Option<Instant> {
        let entry = self
            .ring
            .iter()
            .find(|(id, established)| *id == session && now - *established < REJECT_AFTER_TIME)?;
        Some(entry.1)
    }
}

/// A packet to send to an address.
pub type Outgoing = (SocketAddr, Packet);

impl Tunnel {
    pub fn new(own: Key) -> Self {
        Self {
            own,
            ..Self::default()
        }
    }

    /// Returns our public key.
    pub fn own(&self) -> &Key {
        &self.own
    }

    /// Adds a peer. A new preshared key resets its state but keeps its endpoint.
    pub fn add(&mut self, key: Key, preshared: Key) {
        let peer = self.peers.entry(key).or_default();
        if peer.preshared != preshared {
            let endpoint = peer.endpoint;
            *peer = PeerTunnel {
                preshared,
                endpoint,
                ..PeerTunnel::default()
            };
        }
    }

    pub fn remove(&mut self, key: &Key) {
        self.peers.remove(key);
        self.routes.retain(|(from, to), _| from != key && to != key);
    }

    pub fn has(&self, key: &Key) -> bool {
        self.peers.contains_key(key)
    }

    fn index(&mut self) -> u64 {
        self.indexes += 1;
        u64::from_be_bytes(*self.own.first_chunk().expect("32 bytes")).wrapping_add(self.indexes)
    }

    /// Initiates a handshake at the core's request.
    pub fn handshake(
        &mut self,
        key: &Key,
        endpoint: SocketAddr,
        clock: Duration,
        now: Instant,
    ) -> Option<Outgoing> {
        let index = self.index();
        let own = self.own;
        let peer = self.peers.get_mut(key)?;
        if peer
            .forced
            .is_some_and(|at| now - at < MIN_HANDSHAKE_INTERVAL)
        {
            return None;
        }
        peer.forced = Some(now);
        peer.attempt = Some(endpoint);
        peer.initiation = Some((index, now, now));
        Some((
            endpoint,
            Packet::Initiation {
                from: own,
                to: *key,
                timestamp: clock,
                index,
            },
        ))
    }

    /// Handles a packet. Returns whether the session state changed, and the response for `from`.
    pub fn receive(
        &mut self,
        packet: &Packet,
        from: SocketAddr,
        now: Instant,
    ) -> (bool, Option<Packet>) {
        let own = self.own;
        let session = self.index();
        match *packet {
            Packet::Initiation {
                from: key,
                to,
                timestamp,
                index,
            } if to == own => {
                let Some(peer) = self.peers.get_mut(&key) else {
                    return (false, None);
                };
                if timestamp <= peer.timestamp {
                    peer.stale = true;
                    return (true, None);
                }
                peer.timestamp = timestamp;
                peer.stale = false;
                peer.initiation = None;
                peer.add_session(session, now);
                (
                    false,
                    Some(Packet::Response {
                        from: own,
                        to: key,
                        index,
                        session,
                        preshared: peer.preshared,
                    }),
                )
            }
            Packet::Response {
                from: key,
                to,
                index,
                session,
                preshared,
            } if to == own => {
                let Some(peer) = self.peers.get_mut(&key) else {
                    return (false, None);
                };
                let is_ours = peer.initiation.is_some_and(|(sent, ..)| sent == index);
                if !is_ours || peer.preshared != preshared {
                    return (false, None);
                }
                peer.initiation = None;
                peer.add_session(session, now);
                peer.session = Some((session, now));
                peer.initiator = true;
                peer.on_received(from, now);
                let data = peer.data(own, key, false, now);
                (true, data.map(|(_, packet)| packet))
            }
            Packet::Data {
                from: key,
                to,
                session,
                is_probe,
            } if to == own => {
                let Some(peer) = self.peers.get_mut(&key) else {
                    return (false, None);
                };
                let Some(established) = peer.established(session, now) else {
                    return (false, None);
                };
                peer.on_received(from, now);
                // A different session with the same time counts as newer.
                let is_newer = |(id, current)| session != id && established >= current;
                let newer = peer.session.is_none_or(is_newer);
                if newer {
                    peer.session = Some((session, established));
                    peer.initiator = false;
                }
                let response = if is_probe {
                    peer.data(own, key, false, now)
                } else {
                    None
                };
                (newer, response.map(|(_, packet)| packet))
            }
            Packet::Disconnect { from: key, to } if to == own => {
                if let Some(peer) = self.peers.get_mut(&key) {
                    peer.session = None;
                }
                (true, None)
            }
            _ => (false, None),
        }
    }

    /// Returns the packets that notify the peers of a shutdown, three for each.
    pub fn disconnects(&self, now: Instant) -> Vec<Outgoing> {
        let live = self
            .peers
            .keys()
            .filter_map(|key| Some((*key, self.live(key, now)?.1)));
        let disconnect = |(key, endpoint)| {
            let from = self.own;
            let to = key;
            std::iter::repeat_n((endpoint, Packet::Disconnect { from, to }), 3)
        };
        live.flat_map(disconnect).collect()
    }

    pub fn sessions(&mut self, now: Instant) -> Vec<Session> {
        let session = |(key, peer): (&Key, &mut PeerTunnel)| Session {
            public_key: *key,
            age: peer.session.map(|(_, established)| now - established),
            unanswered: peer.probed.map(|(first, _)| now - first),
            endpoint: peer.endpoint,
            has_pending_traffic: false,
            stale_clock: peer.stale,
        };
        self.peers.iter_mut().map(session).collect()
    }

    /// Returns the usable session with a peer, and its endpoint.
    pub fn live(&self, key: &Key, now: Instant) -> Option<(u64, SocketAddr)> {
        let peer = self.peers.get(key)?;
        let (session, _) = peer
            .session
            .filter(|(_, established)| now - *established < REJECT_AFTER_TIME)?;
        Some((session, peer.endpoint?))
    }

    /// Whether a packet of `session` would be accepted.
    pub fn accepts(&self, key: &Key, session: u64, now: Instant) -> bool {
        self.peers
            .get(key)
            .is_some_and(|peer| peer.established(session, now).is_some())
    }
}

//! Client that probes the network path to a node without being a node itself. Used by `preflight`
//! and `mtu`.
//!
//! Like the core, it has no socket and no clock. Each client uses one local port and one remote
//! address, because a token is valid only for that pair. It has the overlay key but presents no
//! record, so it never becomes a member.

use std::net::SocketAddr;

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::core::BootId;
use crate::key_derivation::DerivedKeys;
use crate::seal::message::{Header, Hello, Kind, TokenReply};
use crate::seal::probe::{FLAG_DIALLED, Probe};
use crate::seal::token::{NONE, Token};
use crate::seal::{DATAGRAM_MAX, Seal};

/// Probe client for one remote address.
pub struct PathQuery {
    seal: Seal,
    rng: ChaCha20Rng,
    boot: BootId,
    /// Our requests have counters above this value and up to `counter`.
    initial_counter: u64,
    counter: u64,
    token: Token,
}

/// A response to one of our requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathResponse {
    /// A node with the same overlay key responded. It accepts requests for the next minute.
    Alive {
        /// Our address as the node observed it.
        observed: SocketAddr,
        /// The node's boot ID, which is the same at all of its addresses.
        boot: BootId,
    },
    /// A request arrived intact.
    Arrived {
        /// Size of the request datagram in bytes.
        length: usize,
        /// Our address as the node observed it.
        observed: SocketAddr,
        /// Whether the node has sent a dial-back.
        dialled: bool,
        /// The node's boot ID.
        boot: BootId,
    },
    /// A dial-back arrived.
    DialBack,
}

impl PathQuery {
    /// Creates a client with the keys of one cluster. `seed` must be fresh OS randomness.
    pub fn new(keys: &DerivedKeys, seed: [u8; 32]) -> Self {
        let mut rng = ChaCha20Rng::from_seed(seed);
        let mut boot = [0; 8];
        rng.fill_bytes(&mut boot);
        // Random, so that responses replayed from another run do not match. The top bit is clear to
        // prevent overflow.
        let initial_counter = rng.next_u64() >> 1;
        Self {
            seal: Seal::new(keys),
            rng,
            boot,
            initial_counter,
            counter: initial_counter,
            token: NONE,
        }
    }

    /// Builds a token request. It is a HELLO without a record, so the only possible response is a
    /// token.
    pub fn hello(&mut self) -> Vec<u8> {
        let header = Header {
            token: NONE,
            ..self.next_header(Kind::Hello)
        };
        let hello = Hello {
            hash: [0; 32],
            flags: 0,
            record: &[],
        };
        self.encrypt(&hello.write(&header))
    }

    /// Builds a request datagram of `length` bytes (at least
    /// [`REQUEST_MIN`](crate::seal::probe::REQUEST_MIN), at most
    /// [`PROBE_MAX`](crate::seal::PROBE_MAX)). `dial` requests a dial-back to that port.
    pub fn request(&mut self, length: usize, dial: Option<u16>) -> Vec<u8> {
        let header = self.next_header(Kind::Probe);
        self.encrypt(&Probe::Request { dial }.write(&header, length))
    }

    /// Parses a datagram. Returns `None` unless it is a response to one of our requests.
    pub fn read(&mut self, datagram: &[u8]) -> Option<PathResponse> {
        if datagram.len() > DATAGRAM_MAX {
            return None;
        }
        let body = self.seal.open(datagram)?;
        let (header, rest) = Header::parse(&body)?;
        let boot = header.boot;
        match header.kind {
            Kind::Token => {
                let reply =
                    TokenReply::parse(rest).filter(|reply| self.is_own_counter(reply.echo))?;
                self.token = reply.token;
                Some(PathResponse::Alive {
                    observed: reply.observed,
                    boot,
                })
            }
            Kind::Probe => match Probe::parse(rest)? {
                Probe::Response(response) if self.is_own_counter(response.echo) => {
                    Some(PathResponse::Arrived {
                        length: response.length.into(),
                        observed: response.observed,
                        dialled: response.flags & FLAG_DIALLED != 0,
                        boot,
                    })
                }
                Probe::DialBack { echo } if self.is_own_counter(echo) => {
                    Some(PathResponse::DialBack)
                }
                _ => None,
            },
            Kind::Hello | Kind::Sync | Kind::Relay => None,
        }
    }

    fn is_own_counter(&self, echo: u64) -> bool {
        self.initial_counter < echo && echo <= self.counter
    }

    fn next_header(&mut self, kind: Kind) -> Header {
        self.counter += 1;
        Header {
            kind,
            boot: self.boot,
            counter: self.counter,
            token: self.token,
        }
    }

    fn encrypt(&mut self, body: &[u8]) -> Vec<u8> {
        let mut nonce = [0; 24];
        self.rng.fill_bytes(&mut nonce);
        self.seal.seal(body, nonce)
    }
}

//! Questions and answers by UDP, to a router and nobody else, from the node's own address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::core::Way;

/// Where PCP and NAT-PMP are answered (RFC 6887 §19.3).
const SERVER: u16 = 5351;
/// The timeout of each attempt. It starts at 250 ms and doubles (RFC 6886 §3.1).
const FIRST_TIMEOUT: Duration = Duration::from_millis(250);
/// How often a blocked read checks whether the node is stopping.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many times a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempts {
    /// 1.75 s in all.
    Few = 3,
    /// 7.75 s in all.
    Many = 5,
}

/// Why a request has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    /// It could not be sent, or nothing listens on the router's port.
    Unreachable,
    /// The router may have received it.
    TimedOut,
}

/// Said once: what goes on is to end soon.
#[derive(Debug, Default)]
pub struct Ending(AtomicBool);

impl Ending {
    pub fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn has_begun(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Way {
    /// A port of the router's.
    pub fn router_at(&self, port: u16) -> SocketAddr {
        match self.router {
            IpAddr::V6(v6) if v6.is_unicast_link_local() => {
                SocketAddrV6::new(v6, port, 0, self.link).into()
            }
            router => SocketAddr::new(router, port),
        }
    }
}

/// Sends a request until `parse` accepts a response. While the node is stopping there is one attempt.
pub fn ask<T>(
    way: &Way,
    request: &[u8],
    attempts: Attempts,
    ending: &Ending,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<T, NoResponse> {
    let unreachable = |_| NoResponse::Unreachable;
    let socket = UdpSocket::bind((way.own, 0)).map_err(unreachable)?;
    // A connected socket receives only from the router, and reports ICMP errors.
    socket.connect(way.router_at(SERVER)).map_err(unreachable)?;
    for attempt in 0..attempts as u32 {
        socket.send(request).map_err(unreachable)?;
        let deadline = Instant::now() + FIRST_TIMEOUT * (1 << attempt);
        while let Some(left) = left(deadline).filter(|_| attempt == 0 || !ending.has_begun()) {
            socket
                .set_read_timeout(Some(left.min(POLL_INTERVAL)))
                .map_err(unreachable)?;
            // The longest message of PCP (RFC 6887 §7).
            let mut response = [0; 1100];
            match socket.recv(&mut response) {
                Ok(length) => {
                    if let Some(parsed) = parse(&response[..length]) {
                        return Ok(parsed);
                    }
                }
                Err(error) if is_timeout(&error) => {}
                Err(error) => return Err(unreachable(error)),
            }
        }
        if ending.has_begun() {
            break;
        }
    }
    Err(NoResponse::TimedOut)
}

/// Whether a read merely has no data yet.
pub fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// What is left until a moment; none when it has passed.
pub fn left(end: Instant) -> Option<Duration> {
    let left = end.saturating_duration_since(Instant::now());
    (!left.is_zero()).then_some(left)
}

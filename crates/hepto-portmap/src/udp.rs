//! UDP request/response exchanges with the router only, sent from the node's own address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hepto_base::Backoff;

use crate::core::Request;
use crate::mapping::Route;

/// The server port of PCP and NAT-PMP (RFC 6887 §19.3).
const SERVER_PORT: u16 = 5351;
/// Timeout of the first attempt, doubled for each further one (RFC 6886 §3.1).
const TIMEOUTS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(64));
/// Interval at which a blocked read checks whether the node is stopping.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of times that a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempts {
    /// 1.75 s in total.
    Few = 3,
    /// 7.75 s in total.
    Many = 5,
}

impl Request {
    pub(crate) fn attempts(&self) -> Attempts {
        if self.long_timeout {
            Attempts::Many
        } else {
            Attempts::Few
        }
    }
}

/// The reason why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    /// It could not be sent, or nothing listens on the router's port.
    Unreachable,
    /// The router may have received it.
    TimedOut,
}

/// A flag that cuts running requests short. It is never cleared.
#[derive(Debug, Default)]
pub struct Shutdown(AtomicBool);

impl Shutdown {
    pub fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Route {
    /// Returns the router's socket address, with a scope ID if it is link-local.
    pub fn router_at(&self, port: u16) -> SocketAddr {
        match self.router {
            IpAddr::V6(v6) if v6.is_unicast_link_local() => {
                SocketAddrV6::new(v6, port, 0, self.link).into()
            }
            router => SocketAddr::new(router, port),
        }
    }
}

/// Sends a request until `parse` accepts a response. During shutdown there is only one attempt.
pub fn exchange<T>(
    route: &Route,
    request: &[u8],
    attempts: Attempts,
    shutdown: &Shutdown,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<T, NoResponse> {
    let unreachable = |_| NoResponse::Unreachable;
    let socket = UdpSocket::bind((route.own, 0)).map_err(unreachable)?;
    // A connected socket receives only from the router, and reports ICMP errors.
    socket
        .connect(route.router_at(SERVER_PORT))
        .map_err(unreachable)?;
    for attempt in 0..attempts as u32 {
        socket.send(request).map_err(unreachable)?;
        let deadline = Instant::now() + TIMEOUTS.delay(attempt);
        while let Some(remaining) = time_until(deadline)
            && (attempt == 0 || !shutdown.is_requested())
        {
            socket
                .set_read_timeout(Some(remaining.min(POLL_INTERVAL)))
                .map_err(unreachable)?;
            // The maximum size of a PCP message (RFC 6887 §7).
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
        if shutdown.is_requested() {
            break;
        }
    }
    Err(NoResponse::TimedOut)
}

/// Whether a read merely has no data yet.
pub fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Returns `None` once the deadline has passed.
pub fn time_until(deadline: Instant) -> Option<Duration> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    (!remaining.is_zero()).then_some(remaining)
}

//! Where datagrams go that are not WireGuard.

use std::net::{IpAddr, SocketAddr};

/// A datagram on the tunnel's socket that is not WireGuard.
#[derive(Clone, Copy, Debug)]
pub struct Datagram<'a> {
    /// Its payload.
    pub bytes: &'a [u8],
    /// Its source; never a v4-mapped address.
    pub from: SocketAddr,
    /// Our address that it was sent to: answers must leave from there.
    pub to: Option<IpAddr>,
    /// Whether `from` is the address of a peer with a session. Source addresses can be forged: this sorts, it does
    /// not prove.
    pub from_peer: bool,
}

/// Takes the datagrams that are not WireGuard, on the receiving thread: it must neither block nor take long.
pub type Sink = Box<dyn FnMut(Datagram<'_>) + Send>;

//! What the three threads and the tunnel's owner share.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;

use crate::batch::{Flushed, Refusal};
use crate::counter::{Meter, Reason};
use crate::event_fd::Flag;
use crate::heartbeat::Heartbeats;
use crate::offload::capability::Capabilities;
use crate::peer::Timeouts;
use crate::protocol::HandshakeFilter;
use crate::relay::Relay;
use crate::socket::Socket;
use crate::table::Table;
use crate::tun::Tun;

/// What the threads share.
pub(crate) struct Shared {
    pub(crate) tun: Tun,
    pub(crate) socket: Arc<Socket>,
    pub(crate) handshake_filter: HandshakeFilter,
    pub(crate) table: ArcSwap<Table>,
    pub(crate) relay: Relay,
    pub(crate) meter: Meter,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) capabilities: Capabilities,
    /// The TUN's MTU, which no padded packet exceeds.
    pub(crate) mtu: AtomicUsize,
    /// Addresses of peers with a session.
    pub(crate) live: ArcSwap<HashSet<SocketAddr>>,
    pub(crate) timeouts: Timeouts,
    /// Our own addresses inside.
    pub(crate) addresses: ArcSwap<Vec<IpAddr>>,
    pub(crate) tries_bursts: bool,
    pub(crate) stop: Flag,
    pub(crate) changed: Flag,
}

impl Shared {
    /// Follows the TUN's MTU, which its owner may change at any time.
    pub(crate) fn look_at_mtu(&self) {
        // An interface that someone deleted has none, and nothing to pad.
        if let Ok(mtu) = self.tun.mtu(self.socket.as_fd()) {
            self.mtu.store(mtu, Ordering::Relaxed);
        }
    }

    pub(crate) fn mtu(&self) -> usize {
        self.mtu.load(Ordering::Relaxed)
    }

    /// Counts what a flush lost and acts on what it found.
    pub(crate) fn flushed(&self, flushed: Flushed, table: &Table) {
        self.meter.drop(Reason::SendFailed, flushed.lost);
        match flushed.refusal {
            Some(Refusal::Support) => self.capabilities.drop_segments(),
            Some(Refusal::Length(length)) => self.capabilities.limit_segments(length),
            None => {}
        }
        if flushed.unbound.is_some() {
            for entry in table.entries() {
                entry.peer.unbind(flushed.unbound);
            }
        }
    }
}

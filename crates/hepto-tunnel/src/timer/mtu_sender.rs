//! Sends the requests of each peer's search for its [`path_mtu`](crate::path_mtu).

use std::time::Instant;

use crate::echo::{self, Way};
use crate::path_mtu::{LONG_REQUEST, Question, SHORT_REQUEST, headers};
use crate::protocol::{HANDSHAKE, OVERHEAD};
use crate::shared::Shared;
use crate::table::Entry;

/// What asks all peers, with its buffers.
#[derive(Default)]
pub(crate) struct Asker {
    packet: Vec<u8>,
    sealed: Vec<u8>,
}

impl Asker {
    /// Lets time pass for one peer, which is asked by `way`.
    pub(crate) fn tick(&mut self, entry: &Entry, way: Way, now: Instant, shared: &Shared) {
        let mut state = entry.peer.lock();
        let Some(endpoint) = entry
            .peer
            .endpoint()
            .filter(|_| state.protocol.session_age().is_some())
        else {
            return;
        };
        let headers = headers(endpoint.remote.is_ipv6());
        let Ok(full) = u16::try_from(shared.mtu() + headers) else {
            return;
        };
        let Some(Question { number, size }) = state.path_mtu.tick(full, now) else {
            return;
        };
        let Some(mut sealer) = state.protocol.sealer() else {
            return;
        };
        for (kind, length) in [
            (LONG_REQUEST, usize::from(size) - headers),
            (SHORT_REQUEST, echo::SHORTEST),
        ] {
            self.packet.clear();
            self.packet.resize(length, 0);
            way.request([number, kind], &mut self.packet[..echo::SHORTEST]);
            self.sealed.resize((length + OVERHEAD).max(HANDSHAKE), 0);
            let sealed = sealer.seal(&self.packet, &mut self.sealed);
            // One that does not leave is one that does not arrive.
            let _ = shared.socket.try_send(&self.sealed[..sealed], &endpoint);
            entry.peer.traffic.sent(1, length as u64);
            shared.meter.sent(1, length as u64);
        }
    }
}

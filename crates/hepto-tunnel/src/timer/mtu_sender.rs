//! Sends each peer's [`path_mtu`](crate::path_mtu) probes.

use std::time::Instant;

use crate::echo::{self, EchoRoute};
use crate::path_mtu::{CONTROL_REQUEST, PROBE_REQUEST, Probe, headers};
use crate::protocol::{MAX_HANDSHAKE_BYTES, OVERHEAD};
use crate::shared::Shared;
use crate::table::Entry;

/// Owns the buffers for the MTU probes of all peers.
#[derive(Default)]
pub(crate) struct MtuProbeSender {
    packet: Vec<u8>,
    sealed: Vec<u8>,
}

impl MtuProbeSender {
    /// Advances one peer's search and sends any probe over `route`.
    pub(crate) fn tick(&mut self, entry: &Entry, route: EchoRoute, now: Instant, shared: &Shared) {
        let mut state = entry.peer.lock();
        if state.protocol.session_age().is_none() {
            return;
        }
        let Some(endpoint) = entry.peer.endpoint() else {
            return;
        };
        let headers = headers(endpoint.remote.is_ipv6());
        let Ok(full) = u16::try_from(shared.mtu() + headers) else {
            return;
        };
        let Some(Probe { number, size }) = state.path_mtu.tick(full, now) else {
            return;
        };
        let Some(mut sealer) = state.protocol.sealer() else {
            return;
        };
        for (kind, length) in [
            (PROBE_REQUEST, usize::from(size) - headers),
            (CONTROL_REQUEST, echo::MIN_REQUEST_BYTES),
        ] {
            self.packet.clear();
            self.packet.resize(length, 0);
            route.write_request([number, kind], &mut self.packet[..echo::MIN_REQUEST_BYTES]);
            self.sealed
                .resize((length + OVERHEAD).max(MAX_HANDSHAKE_BYTES), 0);
            let sealed = sealer.seal(&self.packet, &mut self.sealed);
            // A failed send counts as a lost probe.
            let _ = shared.socket.try_send(&self.sealed[..sealed], &endpoint);
            entry.peer.traffic.sent(1, length as u64);
            shared.counters.sent(1, length as u64);
        }
    }
}

//! Sends the requests of each peer's [`burst_trial`](crate::burst_trial).

use std::time::Instant;

use crate::batch::Outbox;
use crate::burst_trial::request::{self, BURST, LONE};
use crate::echo::Way;
use crate::ecn;
use crate::protocol::{HANDSHAKE, OVERHEAD};
use crate::shared::Shared;
use crate::table::{Entry, Table};

/// What tries all peers, with its buffers.
pub(crate) struct Trials(Outbox);

impl Trials {
    pub(crate) fn new() -> Trials {
        let requests = usize::from(LONE) + 1;
        Trials(Outbox::new(
            requests * (request::LONGEST + OVERHEAD).max(HANDSHAKE),
        ))
    }

    /// Lets time pass for one peer. True while it loses bursts.
    pub(crate) fn tick(
        &mut self,
        entry: &Entry,
        now: Instant,
        table: &Table,
        shared: &Shared,
    ) -> bool {
        let mut state = entry.peer.lock();
        // Where there are no bursts there is nothing to try.
        let usable = shared.tries_bursts
            && shared.capabilities.joins_below() > request::LONGEST + OVERHEAD
            && state.protocol.session_age().is_some();
        let sent = entry.peer.traffic.tx_bytes();
        let round = if usable {
            state.trial.tick(sent, now)
        } else {
            None
        };
        let loses_bursts = state.trial.loses_bursts();
        let Some(round) = round else {
            return loses_bursts;
        };
        let way = Way::between(&shared.addresses.load(), &entry.allowed_ips);
        let (Some(way), Some(endpoint), Some(mut sealer)) =
            (way, entry.peer.endpoint(), state.protocol.sealer())
        else {
            return loses_bursts;
        };
        let (mut packet, mut octets) = ([0; request::LONGEST], 0);
        for number in 0..=LONE {
            let (length, padded) = request::write(way, round, number, &mut packet);
            let sealed = sealer.seal(&packet[..padded], self.0.free());
            self.0.push(sealed, endpoint, ecn::NOT_ECT, number < BURST);
            octets += length as u64;
        }
        drop(state);
        let packets = u64::from(LONE) + 1;
        entry.peer.traffic.sent(packets, octets);
        shared.meter.sent(packets, octets);
        shared.flushed(self.0.flush(&shared.socket), table);
        loses_bursts
    }
}

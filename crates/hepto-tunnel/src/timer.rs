//! `hepto-timer`: lets time pass for every peer, four times a second.

mod burst_sender;
mod mtu_sender;

use std::collections::HashSet;
use std::io::ErrorKind;
use std::time::Instant;

use self::burst_sender::Trials;
use self::mtu_sender::Asker;
use crate::counter::Reason;
use crate::echo::Way;
use crate::ecn;
use crate::peer::Peer;
use crate::protocol::HANDSHAKE;
use crate::shared::Shared;
use crate::silence::{Missed, Patience};
use crate::socket_address::Endpoint;
use crate::table::Table;

/// Between two ticks, in milliseconds: the accuracy of every timeout.
const TICK: u32 = 250;

/// Ticks in a second.
const SECOND: u64 = 1000 / TICK as u64;

/// Ticks after which offloads that the kernel refused are tried again: ten minutes.
const AGAIN: u64 = 600 * SECOND;

/// Peers that may be missed at once until the others are not told of them: it is more likely our own line.
const MISSED: usize = 3;

/// Ticks until the tunnel stops.
pub(crate) fn run(shared: &Shared) {
    let mut out = [0; HANDSHAKE];
    let mut live = HashSet::new();
    let mut trials = Trials::new();
    let mut asker = Asker::default();
    let mut missed = 0;
    while !shared.stop.wait(TICK) {
        shared.heartbeats.timer.beat();
        if shared.heartbeats.timer.read().is_multiple_of(SECOND) {
            shared.handshake_filter.new_second();
        }
        if shared.heartbeats.timer.read().is_multiple_of(AGAIN) {
            shared.capabilities.try_again();
        }
        shared.look_at_mtu();
        live.clear();
        let now = Instant::now();
        shared.relay.tick(now);
        let (mut changed, mut blocked, mut spoilt) = (false, false, false);
        let (table, addresses) = (shared.table.load(), shared.addresses.load());
        // Where one is missed, all are asked as if there were few.
        let peers = if missed > 0 { 1 } else { table.entries().len() };
        missed = 0;
        for entry in table.entries() {
            let way = Way::between(&addresses, &entry.allowed_ips);
            let is_higher = shared.handshake_filter.public_key() > entry.peer.public_key;
            let patience = Patience::new(peers, is_higher);
            let ticked = entry
                .peer
                .tick(now, &shared.timeouts, way, patience, &mut out);
            changed |= ticked.changed;
            live.extend(ticked.live);
            shared.meter.drop(Reason::NoSession, ticked.dropped);
            if let Some((length, endpoint)) = ticked.message {
                send(&out[..length], endpoint, &mut blocked, &entry.peer, shared);
            }
            missed += usize::from(ticked.missed.is_some());
            if ticked.missed == Some(Missed::News) && missed <= MISSED {
                tell_missing(&entry.peer, &table, shared);
            }
            spoilt |= trials.tick(entry, now, &table, shared);
            if let Some(way) = way {
                asker.tick(entry, way, now, shared);
            }
        }
        shared.capabilities.set_spoilt(spoilt);
        if **shared.live.load() != live {
            shared.live.store(live.clone().into());
        }
        if changed {
            shared.changed.raise();
        }
    }
}

/// Tells all other peers that this one does not answer.
fn tell_missing(missed: &Peer, table: &Table, shared: &Shared) {
    let mut out = [0; HANDSHAKE];
    let others = table.entries().iter().map(|entry| &entry.peer);
    for peer in others.filter(|peer| peer.public_key != missed.public_key) {
        if let Some((length, endpoint)) = peer.tell_missing(&missed.public_key, &mut out) {
            // Who does not hear it finds out by itself.
            let _ = shared.socket.try_send(&out[..length], &endpoint);
        }
    }
}

/// Sends what a tick wrote. It waits for room at most once a tick, not once a peer.
fn send(message: &[u8], endpoint: Endpoint, blocked: &mut bool, peer: &Peer, shared: &Shared) {
    let sent = if *blocked {
        shared.socket.try_send(message, &endpoint)
    } else {
        shared.socket.send(message, &endpoint, ecn::NOT_ECT)
    };
    match sent {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::WouldBlock => *blocked = true,
        // Our address may have gone; without it the next attempt leaves from another.
        Err(_) => peer.unbind(Some(endpoint)),
    }
}

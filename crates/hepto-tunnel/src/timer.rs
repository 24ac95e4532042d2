//! The `hepto-timer` thread: runs every peer's timers four times per second.

mod burst_sender;
mod mtu_sender;

use std::collections::HashSet;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use self::burst_sender::BurstProbeSender;
use self::mtu_sender::MtuProbeSender;
use crate::counter::Reason;
use crate::echo::EchoRoute;
use crate::ecn;
use crate::liveness::{IdleTimeout, Suspicion};
use crate::peer::Peer;
use crate::protocol::MAX_HANDSHAKE_BYTES;
use crate::shared::Shared;
use crate::socket_address::Endpoint;
use crate::table::Table;

/// Tick interval, which is the resolution of every timeout.
const TICK: Duration = Duration::from_millis(250);

const TICKS_PER_SECOND: u64 = 1000 / TICK.as_millis() as u64;

/// Interval at which failed offloads are re-enabled: ten minutes.
const OFFLOAD_RETRY_TICKS: u64 = 600 * TICKS_PER_SECOND;

/// Further unresponsive peers are not announced, because our own uplink is the more likely cause.
const MAX_ANNOUNCED_SUSPECTS: usize = 3;

/// Ticks until the tunnel stops.
pub(crate) fn run(shared: &Shared) {
    let mut out = [0; MAX_HANDSHAKE_BYTES];
    let mut live = HashSet::new();
    let mut burst_probes = BurstProbeSender::new();
    let mut mtu_probes = MtuProbeSender::default();
    let mut suspects = 0;
    while !shared.stop.wait(TICK) {
        shared.heartbeats.timer.beat();
        if shared
            .heartbeats
            .timer
            .read()
            .is_multiple_of(TICKS_PER_SECOND)
        {
            shared.handshake_filter.reset_count();
        }
        if shared
            .heartbeats
            .timer
            .read()
            .is_multiple_of(OFFLOAD_RETRY_TICKS)
        {
            shared.capabilities.reenable();
        }
        shared.refresh_mtu();
        if let Some(enabled) = shared.receive_timestamps.tick() {
            shared.socket.set_receive_timestamps(enabled);
        }
        live.clear();
        let now = Instant::now();
        shared.relay.tick(now);
        let mut changed = false;
        let mut blocked = false;
        let mut bursts_lost = false;
        let table = shared.table.load();
        let addresses = shared.addresses.load();
        // While any peer is unresponsive, probe all of them at the rate of a small cluster.
        let peers = if suspects > 0 {
            1
        } else {
            table
                .entries()
                .iter()
                .filter(|entry| !entry.peer.is_client())
                .count()
        };
        suspects = 0;
        for entry in table.entries() {
            let route = if entry.peer.is_client() {
                None
            } else {
                EchoRoute::between(&addresses, &entry.allowed_ips)
            };
            let is_higher = shared.handshake_filter.public_key() > entry.peer.public_key;
            let idle_timeout = IdleTimeout::new(peers, is_higher);
            let output = entry
                .peer
                .tick(now, &shared.timeouts, route, idle_timeout, &mut out);
            shared.counters.add(Reason::NoSession, output.dropped);
            if let Some((length, endpoint)) = output.message {
                send(&out[..length], endpoint, &mut blocked, &entry.peer, shared);
            }
            if entry.peer.is_client() {
                continue;
            }
            changed |= output.changed;
            live.extend(output.live);
            suspects += usize::from(output.suspicion.is_some());
            if output.suspicion == Some(Suspicion::Announce) && suspects <= MAX_ANNOUNCED_SUSPECTS {
                report_missing(&entry.peer, &table, shared);
            }
            bursts_lost |= burst_probes.tick(entry, now, &table, shared);
            if let Some(route) = route {
                mtu_probes.tick(entry, route, now, shared);
            }
        }
        shared.capabilities.set_bursts_lost(bursts_lost);
        if **shared.live.load() != live {
            shared.live.store(live.clone().into());
        }
        if changed {
            shared.changed.set();
        }
    }
}

/// Notifies all other peers that `suspect` is unresponsive.
fn report_missing(suspect: &Peer, table: &Table, shared: &Shared) {
    let mut out = [0; MAX_HANDSHAKE_BYTES];
    let others = table.entries().iter().map(|entry| &entry.peer);
    for peer in others.filter(|peer| peer.public_key != suspect.public_key && !peer.is_client()) {
        if let Some((length, endpoint)) = peer.report_missing(&suspect.public_key, &mut out) {
            // A peer that does not receive this detects the failure with its own probes.
            let _ = shared.socket.try_send(&out[..length], &endpoint);
        }
    }
}

/// Sends a message produced by a tick. Blocks at most once per tick, not once per peer.
fn send(message: &[u8], endpoint: Endpoint, blocked: &mut bool, peer: &Peer, shared: &Shared) {
    let sent = if *blocked {
        shared.socket.try_send(message, &endpoint)
    } else {
        shared.socket.send(message, &endpoint, ecn::NOT_ECT)
    };
    match sent {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::WouldBlock => *blocked = true,
        // Our source address may have been removed. Unbind so that the next send uses another.
        Err(_) => peer.unbind(Some(endpoint)),
    }
}

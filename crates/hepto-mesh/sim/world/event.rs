//! The timed events of a world.

use std::time::Instant;

use blake2::{Blake2s256, Digest};
use hepto_mesh::core::{Anchor, Input, Update};

use super::wire::InFlight;
use super::{Payload, World, millis};
use crate::tunnel;

#[derive(Debug)]
pub(super) enum Event {
    Arrive(InFlight),
    Timeout {
        node: usize,
        run: u64,
        at: Instant,
    },
    Second {
        node: usize,
        run: u64,
    },
    /// Fires between two ticks while a probe is unanswered.
    Probe {
        node: usize,
        run: u64,
    },
    Ready {
        node: usize,
        run: u64,
        key: [u8; 32],
    },
    Sessions {
        node: usize,
        run: u64,
    },
    Addresses {
        node: usize,
        run: u64,
    },
    Port {
        node: usize,
        run: u64,
    },
    Resolved {
        node: usize,
        run: u64,
    },
}

impl Event {
    /// Returns the event's text for traces.
    pub fn summary(&self) -> String {
        match self {
            Event::Arrive(InFlight {
                from, to, payload, ..
            }) => match payload {
                Payload::Tunnel(packet) => format!("{from} to {to}: {packet}"),
                Payload::Message(bytes) => {
                    let hash = Blake2s256::digest(bytes);
                    let length = bytes.len();
                    format!(
                        "{from} to {to}: {length} bytes {:02x}{:02x}",
                        hash[0], hash[1]
                    )
                }
            },
            Event::Ready { node, key, .. } => format!("ready {node} {:02x}{:02x}", key[0], key[1]),
            Event::Timeout { node, run, .. } => format!("timeout {node} {run}"),
            other => format!("{other:?}"),
        }
    }
}

impl World {
    pub(super) fn dispatch(&mut self, event: Event) {
        match event {
            Event::Arrive(in_flight) => self.arrive(in_flight),
            Event::Timeout { node, run, at }
                if self.runs(node, run) && self.nodes[node].timeout == Some(at) =>
            {
                self.nodes[node].timeout = None;
                self.input(node, Input::Timeout);
            }
            Event::Second { node, run } if self.runs(node, run) => {
                let now = self.now;
                let machine = &mut self.nodes[node];
                let clock = machine.clock + (now - self.start);
                let sent = machine.tunnel.tick(clock, now);
                if machine.tunnel.is_probing() {
                    self.at(tunnel::PROBE_INTERVAL, Event::Probe { node, run });
                }
                self.send_all(node, sent);
                self.sessions(node);
                self.at(millis(1000), Event::Second { node, run });
            }
            Event::Probe { node, run } if self.runs(node, run) => {
                let sent = self.nodes[node].tunnel.probe(self.now);
                self.send_all(node, sent);
            }
            Event::Sessions { node, run } if self.runs(node, run) => self.sessions(node),
            Event::Ready { node, run, key } if self.runs(node, run) => {
                self.nodes[node].ready.insert(key);
                self.input(node, Input::Update(Update::PeerReady(key)));
            }
            Event::Addresses { node, run } if self.runs(node, run) => {
                let sent = self.nodes[node].tunnel.moved(self.now);
                self.send_all(node, sent);
                let addresses = self.nodes[node].addresses.clone();
                self.input(node, Input::Update(Update::Addresses(addresses)));
            }
            Event::Port { node, run } if self.runs(node, run) => {
                let sent = self.nodes[node].tunnel.moved(self.now);
                self.send_all(node, sent);
                self.input(node, Input::Update(Update::Port(self.nodes[node].port)));
            }
            Event::Resolved { node, run } if self.runs(node, run) => {
                let anchors = self.nodes[node].settings.anchors.clone();
                let resolve = |anchor: Anchor| {
                    let addresses = self.names.get(&anchor.host).cloned().unwrap_or_default();
                    (anchor, addresses)
                };
                let results = anchors.into_iter().map(resolve).collect();
                self.input(node, Input::Update(Update::Anchors(results)));
            }
            _ => {}
        }
    }
}

//! The simulated network: source addresses, packet loss and delivery.

use std::net::SocketAddr;

use hepto_mesh::core::Input;
use hepto_mesh::seal::{Class, classify};
use rand_core::Rng;

use super::event::Event;
use super::home::Segment;
use super::{World, millis};
use crate::tunnel::{self, Packet};

/// Source port of dial-backs.
pub const DIAL_PORT: u16 = 60000;
/// Maximum number of undelivered messages that are kept. The oldest are dropped.
const MAX_UNDELIVERED: usize = 10_000;

#[derive(Debug, Clone)]
pub enum Payload {
    Message(Vec<u8>),
    Tunnel(Packet),
}

/// A packet in transit.
#[derive(Debug)]
pub(super) struct InFlight {
    /// `None` for an injected packet.
    pub sender: Option<usize>,
    pub segment: Segment,
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub payload: Payload,
}

impl World {
    pub(super) fn send(&mut self, node: usize, to: SocketAddr, payload: Payload) {
        self.send_from(node, self.nodes[node].port, to, payload);
    }

    pub(super) fn send_all(&mut self, node: usize, packets: Vec<tunnel::Outgoing>) {
        for (to, packet) in packets {
            self.send(node, to, Payload::Tunnel(packet));
        }
    }

    /// Sends from a port that was not used before.
    pub(super) fn dial(&mut self, node: usize, to: SocketAddr, payload: Payload) {
        self.send_from(node, DIAL_PORT, to, payload);
    }

    fn send_from(&mut self, node: usize, port: u16, to: SocketAddr, payload: Payload) {
        if self.now >= self.nodes[node].offline_until
            && let Some((segment, from)) = self.send_outbound(node, port, to)
        {
            self.transmit(InFlight {
                sender: Some(node),
                segment,
                from,
                to,
                payload,
            });
        }
    }

    /// Injects a packet into the Internet with the source address `from`.
    pub fn inject(&mut self, from: SocketAddr, to: SocketAddr, payload: Payload) {
        self.transmit(InFlight {
            sender: None,
            segment: None,
            from,
            to,
            payload,
        });
    }

    /// Whether the path is not blackholed.
    pub(super) fn is_routable(&self, segment: Segment, from: SocketAddr, to: SocketAddr) -> bool {
        segment.is_some() || !self.blackholed.contains(&(from.ip(), to.ip()))
    }

    fn transmit(&mut self, in_flight: InFlight) {
        let from = in_flight.from;
        let to = in_flight.to;
        let mut lost = !self.is_routable(in_flight.segment, from, to);
        if let Payload::Message(bytes) = &in_flight.payload {
            lost |= self.drop_length == Some(bytes.len());
            if let Some(capture) = &mut self.capture {
                capture.push((from, to, bytes.clone()));
            }
        }
        if lost || self.random_below(1000) < self.loss {
            return;
        }
        let (min, max) = self.latency;
        let latency = min + u64::from(self.rng.next_u32()) % (max - min + 1);
        self.at(millis(latency), Event::Arrive(in_flight));
    }

    pub(super) fn arrive(&mut self, in_flight: InFlight) {
        let InFlight { from, to, .. } = in_flight;
        let Some(node) = self.deliver(in_flight.segment, from, to) else {
            if let Payload::Message(bytes) = in_flight.payload {
                if self.undelivered.len() >= MAX_UNDELIVERED {
                    self.undelivered.drain(..MAX_UNDELIVERED / 2);
                }
                self.undelivered.push((from, to, bytes));
            }
            return;
        };
        let now = self.now;
        let machine = &mut self.nodes[node];
        if now < machine.offline_until || machine.core.is_none() {
            return;
        }
        match in_flight.payload {
            Payload::Message(bytes) => {
                let own = machine.core.as_ref().expect("node is running").key_ids();
                let is_ours = |id: &u8| classify(&bytes, *id) == Class::Ours;
                let class = if own.iter().any(is_ours) {
                    Class::Ours
                } else {
                    classify(&bytes, own[0])
                };
                match class {
                    Class::Ours => {
                        self.record_relay_request(in_flight.sender, node, &bytes);
                        self.input(
                            node,
                            Input::Datagram {
                                bytes: &bytes,
                                from,
                                to: Some(to.ip()),
                            },
                        );
                    }
                    Class::Foreign => self.input(node, Input::ForeignKey { from }),
                    Class::Unrelated => {}
                }
            }
            Payload::Tunnel(packet) => {
                if let Some(next_hop) = machine.tunnel.forward(&packet, from, now) {
                    self.assert_relay_permitted(node, &packet);
                    return self.send(node, next_hop, Payload::Tunnel(packet));
                }
                let (changed, response) = machine.tunnel.receive(&packet, from, now);
                let run = machine.run;
                if let Some(response) = response {
                    self.send(node, from, Payload::Tunnel(response));
                }
                if changed {
                    self.at(millis(1), Event::Sessions { node, run });
                }
            }
        }
    }
}

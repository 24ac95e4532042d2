//! Executes the outputs of a core.

use hepto_mesh::core::{Core, Effect, Output, PeerChange};

use super::event::Event;
use super::{Payload, World, cluster, millis};

impl World {
    pub(super) fn drain(&mut self, node: usize) {
        let run = self.nodes[node].run;
        while let Some(output) = self.nodes[node].core.as_mut().and_then(Core::poll_output) {
            let now = self.now;
            let machine = &mut self.nodes[node];
            match output {
                Output::SaveAndTransmit { .. } => unreachable!("no guest sends requests here"),
                Output::Save => {
                    machine.disk = machine
                        .core
                        .as_ref()
                        .expect("node is running")
                        .saved(now)
                        .encode()
                }
                Output::Transmit { to, bytes, .. } => self.send(node, to, Payload::Message(bytes)),
                Output::DialBack { to, bytes, .. } => self.dial(node, to, Payload::Message(bytes)),
                Output::Effect(Effect::Peer(PeerChange::Set(peer))) => {
                    machine.tunnel.add(peer.public_key, *peer.preshared_key);
                    self.at(
                        millis(2),
                        Event::Ready {
                            node,
                            run,
                            key: peer.public_key,
                        },
                    );
                }
                Output::Effect(Effect::Peer(PeerChange::Removed { public_key, .. })) => {
                    machine.tunnel.remove(&public_key)
                }
                Output::Effect(Effect::Handshake {
                    public_key,
                    endpoint,
                }) => {
                    machine.handshakes += 1;
                    assert!(
                        machine.ready.contains(&public_key),
                        "a handshake before main has confirmed the peer"
                    );
                    let clock = machine.clock + (now - self.start);
                    assert!(
                        machine.tunnel.has(&public_key),
                        "a handshake before the tunnel has the peer"
                    );
                    if let Some((to, packet)) =
                        machine.tunnel.handshake(&public_key, endpoint, clock, now)
                    {
                        self.send(node, to, Payload::Tunnel(packet));
                    }
                }
                Output::Effect(Effect::Relay { between }) => machine.tunnel.relay(between, now),
                Output::Effect(Effect::Hosts(hosts)) => machine.hosts = hosts.into_iter().collect(),
                Output::Effect(Effect::Attempt(attempt)) => {
                    machine.attempts += 1;
                    machine.attempt = attempt;
                }
                Output::Effect(Effect::ResolveAnchors) => {
                    self.at(millis(20), Event::Resolved { node, run })
                }
                Output::Effect(Effect::Notice(notice)) => {
                    assert_eq!(notice.code(), notice.diagnostic().code());
                    machine.notices.push(notice);
                }
                Output::Effect(Effect::SourcePort { configured }) => {
                    let other = u16::try_from(20_000 + self.random_below(10_000)).expect("a port");
                    let machine = &mut self.nodes[node];
                    machine.port = if configured {
                        machine.settings.port
                    } else {
                        other
                    };
                    machine.port_since = now;
                    self.at(millis(1), Event::Port { node, run });
                }
                Output::Effect(Effect::Generation(generation)) => {
                    machine.settings.restored = generation
                }
                Output::Effect(Effect::ProbeEgress(addresses)) => {
                    machine.egress_probes.push(addresses)
                }
                // Write the key file, and persist the rotation's statements with it.
                Output::OverlayKeys => {
                    let core = machine.core.as_ref().expect("node is running");
                    machine.disk = core.saved(now).encode();
                    machine.settings.keys = core.overlay_key().derive(&cluster());
                    machine.rotated_key = core.rotated_key().cloned();
                }
                Output::OwnRecord | Output::Roster => {}
            }
        }
        self.schedule(node);
    }
}

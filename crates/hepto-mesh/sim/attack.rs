//! Attackers that have the overlay key or recorded traffic. Their impact is bounded, and no forgery
//! is accepted.

use std::net::SocketAddr;

use hepto_diagnostic::Code;
use hepto_mesh::core::{Input, Notice};
use hepto_mesh::record::Record;
use hepto_mesh::seal::message::{Header, Hello, Kind, Part};

use crate::attacker::Attacker;
use crate::seeds;
use crate::world::{Payload, World, millis, seconds};

fn connected_cluster(seed: u64) -> World {
    let mut world = World::cluster(seed, 4, 1);
    (0..4).for_each(|node| world.boot(node));
    world.wait_connected(seconds(10), "start", &[0, 1, 2, 3]);
    world.advance(seconds(20));
    world
}

/// Asserts that every node has the real identity and key of every other.
fn assert_identities_intact(world: &World) {
    for (number, node) in world.nodes.iter().enumerate() {
        for member in node.report(world.now).members {
            let Some(actual) = world
                .nodes
                .iter()
                .find(|actual| actual.settings.node == member.name)
            else {
                assert!(member.provisional, "n{number} confirmed {}", member.name);
                continue;
            };
            assert_eq!(member.public_key, actual.identity.wireguard_public());
            assert_eq!(member.fingerprint, actual.identity.fingerprint());
        }
    }
}

#[test]
fn forged_records_are_never_accepted() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed);
        let mut attacker = Attacker::new(&mut world);
        let victim = World::address(0);
        let stolen = world.nodes[2].identity.wireguard_public();
        let own_key = attacker.identity.wireguard_public();
        // Impersonate a member, impersonate the victim, reuse a member's tunnel key, break the
        // signature.
        let mut broken = attacker.record("n2", own_key, 1).raw().to_vec();
        *broken.last_mut().expect("record is not empty") ^= 1;
        let forged = [
            attacker.record("n2", own_key, 1),
            attacker.record("n0", own_key, 1),
            attacker.record("evil", stolen, 1),
        ];
        for record in &forged {
            attacker.hello(&mut world, victim, record.raw());
        }
        attacker.hello(&mut world, victim, &broken);
        // Send the same records in a SYNC, after a HELLO under the attacker's own name.
        let introduction = attacker.record("evil", own_key, 2);
        attacker.hello(&mut world, victim, introduction.raw());
        let parts: Vec<Part<'_>> = forged
            .iter()
            .map(|record| Part::Record(record.raw()))
            .collect();
        attacker.sync(&mut world, victim, 0, &parts);
        for record in &forged {
            world.input(1, Input::GossipRecord(record.raw()));
        }
        world.advance(seconds(40));
        assert_identities_intact(&world);
        assert!(world.all_connected(&[0, 1, 2, 3]));
        let report = world.nodes[0].report(world.now);
        assert!(
            report.counters.records_refused >= 3 && report.counters.records_bad >= 1,
            "{:?}",
            report.counters
        );
        let codes: Vec<_> = world.nodes[0].notices.iter().map(Notice::code).collect();
        for code in [
            Code::E_MESH_IDENTITY,
            Code::E_MESH_NAME_TAKEN,
            Code::E_MESH_TUNNEL_KEY,
            Code::W_MESH_RECORD,
        ] {
            assert_eq!(
                codes.iter().filter(|reported| **reported == code).count(),
                1,
                "{code} in {codes:?}"
            );
        }
    });
}

#[test]
fn single_attacker_cannot_confirm_members() {
    let mut world = connected_cluster(1);
    let mut attacker = Attacker::new(&mut world);
    let own_key = attacker.identity.wireguard_public();
    let introduction = attacker.record("evil", own_key, 1);
    attacker.hello(&mut world, World::address(0), introduction.raw());
    let fake: Vec<Record> = (0..4)
        .map(|number| attacker.record(&format!("x{number}"), [number + 1; 32], 1))
        .collect();
    let parts: Vec<Part<'_>> = fake
        .iter()
        .map(|record| Part::Record(record.raw()))
        .collect();
    attacker.sync(&mut world, World::address(0), 0, &parts[..3]);
    world.advance(seconds(120));
    assert_identities_intact(&world);
    let report = world.nodes[0].report(world.now);
    assert_eq!(
        report
            .members
            .iter()
            .filter(|member| member.provisional)
            .count(),
        4
    );
    assert!(world.nodes.iter().all(|node| node.hosts.len() == 4));
    assert!(
        (1..4).all(|node| world.nodes[node].report(world.now).members.len() == 3),
        "it spreads to nobody"
    );
}

#[test]
fn fake_names_are_rate_limited() {
    let mut world = connected_cluster(2);
    let mut attacker = Attacker::new(&mut world);
    for number in 0..300u32 {
        let mut key = [1; 32];
        key[..4].copy_from_slice(&number.to_be_bytes());
        let record = attacker.record(&format!("x{number}"), key, 1);
        world.input(0, Input::GossipRecord(record.raw()));
    }
    let now = world.now;
    assert!(world.nodes[0].report(now).members.len() <= 3 + 128);
    let own_key = attacker.identity.wireguard_public();
    let record = attacker.record("evil", own_key, 1);
    attacker.hello(&mut world, World::address(0), record.raw());
    world.advance(seconds(60));
    assert!(world.all_connected(&[0, 1, 2, 3]));
}

#[test]
fn replayed_messages_change_nothing() {
    seeds(3, |seed| {
        let mut world = World::cluster(seed, 4, 1);
        world.capture = Some(Vec::new());
        (0..4).for_each(|node| world.boot(node));
        world.wait_connected(seconds(10), "start", &[0, 1, 2, 3]);
        world.advance(seconds(20));
        let capture = world.capture.take().expect("capture is enabled");
        assert!(capture.len() > 50);
        for delay in [0, 30, 200] {
            world.advance(seconds(delay));
            let before: Vec<_> = (0..4)
                .map(|node| world.nodes[node].report(world.now))
                .collect();
            let elsewhere: SocketAddr = "50.0.0.1:51820".parse().expect("valid address");
            for (from, to, bytes) in &capture {
                world.inject(*from, *to, Payload::Message(bytes.clone()));
                world.inject(elsewhere, *to, Payload::Message(bytes.clone()));
            }
            world.advance(seconds(3));
            for (node, before) in before.iter().enumerate() {
                let after = world.nodes[node].report(world.now);
                assert_eq!(after.own, before.own);
                assert_eq!(after.members.len(), before.members.len());
                assert_eq!(
                    after.counters.records, before.counters.records,
                    "no record was stored"
                );
                assert_eq!(
                    after.counters.handshakes, before.counters.handshakes,
                    "no handshake was started"
                );
            }
            assert!(world.all_connected(&[0, 1, 2, 3]));
        }
        let counted: u64 = world
            .nodes
            .iter()
            .map(|node| node.report(world.now).counters)
            .map(|counters| counters.replayed + counters.unsolicited + counters.bad_token)
            .sum();
        assert!(counted > 50, "{counted}");
    });
}

#[test]
fn unauthenticated_responses_are_small_and_rate_limited() {
    let mut world = connected_cluster(3);
    world.capture = Some(Vec::new());
    let mut attacker = Attacker::new(&mut world);
    let own_key = attacker.identity.wireguard_public();
    let record = attacker.record("evil", own_key, 1);
    world.latency = (1, 1);
    for _ in 0..2000 {
        attacker.counter += 1;
        let header = Header {
            kind: Kind::Hello,
            boot: attacker.boot,
            counter: attacker.counter,
            token: [0; 16],
        };
        let body = Hello {
            hash: [7; 32],
            flags: 0,
            record: record.raw(),
        }
        .write(&header);
        let payload = attacker.seal(&mut world, &body);
        world.inject(attacker.address, World::address(0), payload);
    }
    world.advance(millis(50));
    let capture = world.capture.take().expect("capture is enabled");
    let responses: Vec<_> = capture
        .iter()
        .filter(|(_, to, _)| *to == attacker.address)
        .collect();
    assert_eq!(responses.len(), 64);
    assert!(responses.iter().all(|(_, _, bytes)| bytes.len() < 400));
}

#[test]
fn garbage_and_truncation_change_nothing() {
    let mut world = connected_cluster(4);
    world.capture = Some(Vec::new());
    world.advance(seconds(300));
    let capture = world.capture.take().expect("capture is enabled");
    let now = world.now;
    let before = world.nodes[0].report(now);
    for (from, _, bytes) in capture.iter().take(20) {
        for length in (0..bytes.len()).step_by(7) {
            world.input(
                0,
                Input::Datagram {
                    bytes: &bytes[..length],
                    from: *from,
                    to: None,
                },
            );
        }
        let mut damaged = bytes.clone();
        let at =
            world.random_below(u32::try_from(bytes.len()).expect("length fits in u32")) as usize;
        damaged[at] ^= 1;
        world.input(
            0,
            Input::Datagram {
                bytes: &damaged,
                from: *from,
                to: None,
            },
        );
    }
    let after = world.nodes[0].report(now);
    assert!(after.counters.undecryptable > 500);
    assert_eq!(
        (after.counters.sent, after.own),
        (before.counters.sent, before.own)
    );
    assert_eq!(world.nodes[0].notices.len(), 1, "reported once");
}

#[test]
fn attacker_cannot_make_an_anchor_look_like_the_node_itself() {
    let mut world = connected_cluster(5);
    world.capture = Some(Vec::new());
    let mut attacker = Attacker::new(&mut world);
    let own_key = attacker.identity.wireguard_public();
    let introduction = attacker.record("evil", own_key, 1);
    let victim = World::address(1);
    attacker.hello(&mut world, victim, introduction.raw());
    let response = world
        .undelivered
        .last()
        .expect("a response arrived")
        .2
        .clone();
    let (header, _) = Header::parse(&attacker.seal.open(&response).expect("sealed"))
        .map(|(header, rest)| (header, rest.len()))
        .expect("valid header");
    // HELLOs to the offline anchor stay pending. The attacker sends messages with the victim's boot
    // ID and every counter that it may have used.
    world.kill(0);
    for _ in 0..20 {
        for counter in 1..300 {
            let body = Hello {
                hash: [0; 32],
                flags: 0,
                record: &[],
            }
            .write(&Header {
                kind: Kind::Hello,
                counter,
                ..header
            });
            let payload = attacker.seal(&mut world, &body);
            world.inject(attacker.address, victim, payload);
        }
        world.advance(seconds(1));
    }
    world.boot(0);
    world.advance(seconds(20));
    let anchors = world.nodes[1].report(world.now).anchors;
    assert_eq!(anchors[0].state, hepto_mesh::core::AnchorState::Responsive);
}

#[test]
fn impersonation_does_not_block_the_real_member() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed);
        let mut attacker = Attacker::new(&mut world);
        world.capture = Some(Vec::new());
        let impersonated = {
            let node = &mut world.nodes[2];
            node.core
                .as_ref()
                .expect("node is running")
                .own_record()
                .clone()
        };
        world.kill(2);
        for step in 0..20u8 {
            attacker.boot = [step; 8];
            attacker.hello(&mut world, World::address(0), impersonated.raw());
            if step == 10 {
                world.boot(2);
            }
        }
        let is_connected = |world: &World| world.connected(0, 2);
        world.wait_until(seconds(3), "the real member connects", is_connected);
        assert!(world.all_connected(&[0, 1, 3]));
    });
}

#[test]
fn authenticated_garbage_has_no_effect() {
    seeds(3, |seed| {
        let mut world = connected_cluster(seed);
        let attacker = Attacker::new(&mut world);
        world.capture = Some(Vec::new());
        world.restart(3);
        world.advance(seconds(40));
        let capture = world.capture.take().expect("capture is enabled");
        let before: Vec<_> = (0..4)
            .map(|node| world.nodes[node].report(world.now).members.len())
            .collect();
        let bodies: Vec<Vec<u8>> = capture
            .iter()
            .filter_map(|(_, _, bytes)| attacker.seal.open(bytes))
            .collect();
        for round in 0..4000 {
            let number =
                world.random_below(u32::try_from(bodies.len()).expect("count fits")) as usize;
            let (from, to, _) = capture[number];
            let mut body = bodies[number].clone();
            for _ in 0..=world.random_below(4) {
                // Corrupt only bytes after the token, so that it stays valid until it expires.
                let at = 33
                    + world
                        .random_below(u32::try_from(body.len() - 33).expect("length fits in u32"))
                        as usize;
                body[at] = world.random_below(256) as u8;
            }
            // Use a fresh counter.
            body[9..17].copy_from_slice(&(1_000_000u64 + round).to_be_bytes());
            if world.random_below(8) == 0 {
                let length = world
                    .random_below(u32::try_from(body.len()).expect("length fits in u32"))
                    as usize;
                body.truncate(length);
            }
            let payload = attacker.seal(&mut world, &body);
            world.inject(from, to, payload);
        }
        world.advance(seconds(30));
        assert_identities_intact(&world);
        let after: Vec<_> = (0..4)
            .map(|node| world.nodes[node].report(world.now).members.len())
            .collect();
        assert_eq!(after, before);
        assert!(world.all_connected(&[0, 1, 2, 3]));
        let malformed: u64 = (0..4)
            .map(|node| world.nodes[node].report(world.now).counters.malformed)
            .sum();
        assert!(malformed > 0);
    });
}

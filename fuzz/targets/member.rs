//! A malicious member that sends arbitrary messages to a node, in any order. It has the overlay key
//! and its own identities. The input is a sequence of steps.
#![no_main]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_fuzz::{cluster, identity, settings};
use hepto_mesh::core::{
    Core, Effect, Input, MAX_NODES, Output, PeerChange, Saved, SavedMember, Session, Update,
};
use hepto_mesh::identity::digest;
use hepto_mesh::internals::{Body, Envelope, Message};
use hepto_mesh::invitation::Secret;
use hepto_mesh::key_derivation::OverlayKey;
use hepto_mesh::record::{Content, Record, Sequence, Unverified};
use hepto_mesh::revoke_accept_lock;
use hepto_mesh::seal::message::{HELLO_MIN, Header, Kind, Part, Sync, SyncWriter, TokenReply};
use hepto_mesh::seal::{BODY_MAX, DATAGRAM_MAX, OVERHEAD, PROBE_MAX, Seal};
use hepto_mesh::sealed_keys::Keys;
use hepto_mesh::statement::{self, Statement};
use libfuzzer_sys::fuzz_target;

/// Limit per input. Longer sequences find no more bugs.
const MAX_STEPS: usize = 64;
const CLOCK: Timestamp = Timestamp(1_800_000_000);

fuzz_target!(|data: &[u8]| {
    let mut harness = Harness::new();
    let mut rest = data;
    for _ in 0..MAX_STEPS {
        let [step, high, low, more @ ..] = rest else {
            break;
        };
        let length = usize::from(u16::from_be_bytes([*high, *low]));
        let (input, more) = more.split_at(more.len().min(length));
        rest = more;
        harness.step(*step, input);
    }
    harness.check_invariants();
});

/// The node under test and the attacker's state.
struct Harness {
    node: Core,
    now: Instant,
    seal: Seal,
    guest: Secret,
    /// All statements that the operator signed.
    operator_statements: Vec<Statement>,
    counter: u64,
    /// The token that the node issued to each address.
    tokens: BTreeMap<SocketAddr, [u8; 16]>,
    /// Counter of the node's last SYNC.
    last_sync_counter: u64,
    /// Public keys of the node's tunnel peers.
    peers: Vec<[u8; 32]>,
}

/// Returns the record of venus, which the node already knows.
fn venus() -> Record {
    let identity = identity(3);
    let content = Content {
        attempt: 0,
        flags: 0,
        name: "venus".parse().expect("a name"),
        sequence: Sequence {
            start: 1,
            change: 1,
        },
        endpoints: Vec::new(),
        key_ids: [1, 1],
        mtu: 1320,
        identity: identity.public(),
        wireguard: identity.wireguard_public(),
        tail: Vec::new(),
    };
    Record::sign(content, &cluster(), &identity)
}

impl Harness {
    fn new() -> Self {
        let now = Instant::now();
        let operator = identity(1);
        let mut settings = settings("mars");
        settings.operator = Some(digest(&operator.public()));
        let seal = Seal::new(&settings.keys);
        let known = Saved {
            starts: 1,
            members: vec![SavedMember {
                record: venus(),
                idle: Duration::ZERO,
                unreachable: Duration::ZERO,
            }],
            ..Saved::default()
        };
        let mut node = Core::new(settings, identity(2), known, [2; 8], [2; 32], now);
        let guest = Secret::from([7; 16]);
        let overlay: OverlayKey = "abcdefghijklmnopqrstuvwxyz012345".parse().expect("a key");
        let keys = Keys {
            overlay,
            agent: None,
        };
        let facts = node.report(now).facts;
        let name = "guest".parse().expect("a name");
        let invited = revoke_accept_lock::invite(
            &facts,
            1 << 8,
            &name,
            &guest,
            &keys,
            CLOCK + Duration::from_secs(60),
        );
        let operator_statements: Vec<Statement> = invited
            .expect("the keys fit")
            .into_iter()
            .map(|content| Statement::sign(content, &cluster(), &operator))
            .collect();
        for statement in &operator_statements {
            node.handle(Input::Statement(statement.raw()), now);
        }
        let mut harness = Self {
            node,
            now,
            seal,
            guest,
            operator_statements,
            counter: 0,
            tokens: BTreeMap::new(),
            last_sync_counter: 0,
            peers: Vec::new(),
        };
        harness.drain_outputs();
        harness
    }

    fn step(&mut self, step: u8, input: &[u8]) {
        let signer = 4 + (step >> 4 & 1);
        let from = SocketAddr::new([192, 0, 2, 1 + (step >> 5 & 3)].into(), 51820);
        match step & 15 {
            0 => {
                self.now += Duration::from_secs(input.len() as u64);
                self.node.handle(Input::Timeout, self.now);
            }
            1 => self
                .node
                .handle(Input::Statement(&signed_statement(input, signer)), self.now),
            2 => self
                .node
                .handle(Input::GossipRecord(&signed_record(input, signer)), self.now),
            3 => self.send_as_guest(input, from),
            4 => self.report_sessions(from),
            kind @ 5..10 => self.send_message(kind - 4, input, from, signer),
            10 => self.node.handle(
                Input::Datagram {
                    bytes: input,
                    from,
                    to: None,
                },
                self.now,
            ),
            // The same message kinds, without the attacker's signature.
            kind => self.send_message(kind - 10, input, from, 0),
        }
        self.drain_outputs();
    }

    /// Sends a rendezvous message with a fresh header. With `signer` 0, its contents are not signed
    /// again.
    fn send_message(&mut self, kind: u8, input: &[u8], from: SocketAddr, signer: u8) {
        self.counter += 1;
        let token = self.tokens.get(&from).copied().unwrap_or_default();
        let mut body = vec![kind];
        body.extend([9; 8]);
        body.extend(self.counter.to_be_bytes());
        body.extend(token);
        let head = body.len();
        body.extend(input);
        if kind == Kind::Hello as u8 && signer > 0 && input.len() > 33 {
            body.truncate(head + 33);
            body.extend(signed_record(&input[33..], signer));
        }
        if kind == Kind::Sync as u8 && input.len() >= 8 {
            body[head..head + 8].copy_from_slice(&self.last_sync_counter.to_be_bytes());
            if signer > 0 {
                body = signed_sync(body, signer);
            }
        }
        let max_len = if kind == Kind::Probe as u8 {
            PROBE_MAX - OVERHEAD
        } else {
            BODY_MAX
        };
        body.truncate(max_len);
        body.resize(body.len().max(HELLO_MIN - OVERHEAD), 0);
        let bytes = self.seal.seal(&body, [8; 24]);
        let datagram = Input::Datagram {
            bytes: &bytes,
            from,
            to: None,
        };
        self.node.handle(datagram, self.now);
    }

    /// Sends a message as the holder of the invitation.
    fn send_as_guest(&mut self, input: &[u8], from: SocketAddr) {
        self.counter += 1;
        let guest = self.guest.guest(&cluster());
        let statement = signed_by(&guest, input);
        let message = Message {
            counter: self.counter,
            token: self.tokens.get(&from).copied().unwrap_or_default(),
            body: Body::Request {
                key: [9; 32],
                statement: &statement,
            },
        };
        let bytes = Envelope::new(&guest.public()).seal(&message, [8; 24]);
        let request = Input::Invited {
            bytes: &bytes,
            from,
            to: None,
            clock: CLOCK,
        };
        self.node.handle(request, self.now);
    }

    /// Reports a session between the node and each of the attacker's identities.
    fn report_sessions(&mut self, from: SocketAddr) {
        let venus = identity(3).wireguard_public();
        let session = |public_key: &[u8; 32]| Session {
            public_key: *public_key,
            age: Some(Duration::ZERO),
            unanswered: None,
            endpoint: Some(from),
            has_pending_traffic: false,
            stale_clock: false,
        };
        let sessions = self
            .peers
            .iter()
            .filter(|key| **key != venus)
            .map(session)
            .collect();
        self.node
            .handle(Input::Update(Update::Sessions(sessions)), self.now);
    }

    /// Handles the node's outputs and records what it sends.
    fn drain_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Transmit { to, bytes, .. }
                | Output::SaveAndTransmit {
                    to,
                    on_success: bytes,
                    ..
                } => self.on_transmit(to, &bytes),
                Output::Effect(Effect::Peer(PeerChange::Set(peer))) => {
                    self.peers.retain(|key| *key != peer.public_key);
                    self.peers.push(peer.public_key);
                    self.node
                        .handle(Input::Update(Update::PeerReady(peer.public_key)), self.now);
                }
                Output::Effect(Effect::Peer(PeerChange::Removed { public_key, .. })) => {
                    self.peers.retain(|key| *key != public_key);
                }
                _ => {}
            }
        }
    }

    fn on_transmit(&mut self, to: SocketAddr, bytes: &[u8]) {
        assert!(bytes.len() <= PROBE_MAX);
        let guest = Envelope::new(&self.guest.guest(&cluster()).public());
        if let Some(body) = guest.open(bytes) {
            let message = Message::parse(&body).expect("a well-formed message");
            if let Body::Token { .. } = message.body {
                self.tokens.insert(to, message.token);
            }
            return;
        }
        let body = self.seal.open(bytes).expect("a sealed message");
        let (head, rest) = Header::parse(&body).expect("a well-formed message");
        match head.kind {
            Kind::Token => {
                let reply = TokenReply::parse(rest).expect("a token");
                self.tokens.insert(to, reply.token);
            }
            Kind::Sync => {
                assert!(bytes.len() <= DATAGRAM_MAX);
                Sync::parse(rest).expect("a SYNC");
                self.last_sync_counter = head.counter;
            }
            _ => {}
        }
    }

    /// Asserts the invariants that must hold for any input.
    fn check_invariants(&self) {
        let saved = self.node.saved(self.now);
        let guest = self.guest.guest(&cluster()).public();
        for stored in saved.log.iter().map(|logged| &logged.statement) {
            let by_guest = *stored.signer() == guest
                && stored.content().name == self.operator_statements[0].content().name;
            assert!(
                by_guest || self.operator_statements.contains(stored),
                "{stored:?}"
            );
        }
        let report = self.node.report(self.now);
        assert_eq!(report.own.name.as_str(), "mars");
        assert!(report.members.len() < MAX_NODES);
        assert!(report.applicants.len() <= 16);
        let pinned = report
            .members
            .iter()
            .find(|member| member.name.as_str() == "venus");
        let pinned = pinned.expect("venus is still a member");
        assert_eq!(pinned.fingerprint, identity(3).fingerprint());
        assert_eq!(pinned.public_key, identity(3).wireguard_public());
        assert_eq!(Saved::decode(&saved.encode(), &cluster()), Ok(saved));
    }
}

/// Signs the record again as the attacker. Returns unparsable input unchanged.
fn signed_record(input: &[u8], signer: u8) -> Vec<u8> {
    let Ok(parsed) = Unverified::parse(input) else {
        return input.to_vec();
    };
    let signer = identity(signer);
    let content = Content {
        identity: signer.public(),
        ..parsed.content().clone()
    };
    Record::sign(content, &cluster(), &signer).raw().to_vec()
}

/// Replaces the signer and signature of a statement with the attacker's.
fn signed_statement(input: &[u8], signer: u8) -> Vec<u8> {
    signed_by(&identity(signer), input)
}

fn signed_by(signer: &hepto_mesh::identity::Identity, input: &[u8]) -> Vec<u8> {
    let input = &input[..input
        .len()
        .saturating_sub(96)
        .min(statement::STATEMENT_MAX - 96)];
    let raw = [input, &signer.public()].concat();
    let context = [b"hepto statement v1\0", cluster().as_str().as_bytes(), &[0]].concat();
    let signature = signer.sign(&[&context, &raw[..]].concat());
    [&raw[..], &signature].concat()
}

/// Signs the records and statements of a SYNC again as the attacker.
fn signed_sync(body: Vec<u8>, signer: u8) -> Vec<u8> {
    let Some((head, rest)) = Header::parse(&body) else {
        return body;
    };
    let Some(sync) = Sync::parse(rest) else {
        return body;
    };
    let mut writer = SyncWriter::new(&head, sync.echo, sync.observed, sync.flags);
    for part in &sync.parts {
        let signed = match part {
            Part::Own(raw) | Part::Record(raw) => signed_record(raw, signer),
            Part::Statement(raw) => signed_statement(raw, signer),
            Part::Digest { .. } | Part::Wants(_) | Part::Key(_) => Vec::new(),
        };
        let part = match part {
            Part::Own(_) => Part::Own(&signed),
            Part::Record(_) => Part::Record(&signed),
            Part::Statement(_) => Part::Statement(&signed),
            other => other.clone(),
        };
        // Parts that no longer fit are omitted.
        writer.push(&part);
    }
    writer.finish()
}

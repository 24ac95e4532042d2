//! A malicious peer that has the overlay key and its own address.

use std::net::SocketAddr;

use hepto_mesh::identity::Identity;
use hepto_mesh::record::{Content, Endpoint, EndpointKind, Record, Sequence};
use hepto_mesh::seal::Seal;
use hepto_mesh::seal::message::{Header, Hello, Kind, Part, SyncWriter, TokenReply};
use rand_core::Rng;

use crate::world::{Payload, World, cluster, millis, name};

pub struct Attacker {
    pub seal: Seal,
    pub address: SocketAddr,
    pub identity: Identity,
    pub boot: [u8; 8],
    pub counter: u64,
}

impl Attacker {
    /// Creates an attacker with an unknown identity.
    pub fn new(world: &mut World) -> Self {
        let identity = Identity::generate(&mut world.rng);
        Self::with(world, identity)
    }

    /// Creates an attacker with an identity that the nodes may know.
    pub fn with(world: &World, identity: Identity) -> Self {
        let keys = world.settings("x", &[]).keys;
        Self {
            seal: Seal::new(&keys),
            address: "50.0.0.1:51820".parse().expect("valid address"),
            identity,
            boot: [9; 8],
            counter: 0,
        }
    }

    /// Returns a record signed by the attacker.
    pub fn record(&self, text: &str, wireguard: [u8; 32], change: u32) -> Record {
        let content = Content {
            attempt: 0,
            flags: 0,
            name: name(text),
            sequence: Sequence {
                start: 1000,
                change,
            },
            endpoints: vec![Endpoint::new(EndpointKind::Interface, self.address)],
            key_ids: [0, 0],
            mtu: 1320,
            identity: self.identity.public(),
            wireguard,
            tail: Vec::new(),
        };
        Record::sign(content, &cluster(), &self.identity)
    }

    pub fn seal(&self, world: &mut World, body: &[u8]) -> Payload {
        let mut nonce = [0; 24];
        world.rng.fill_bytes(&mut nonce);
        Payload::Message(self.seal.seal(body, nonce))
    }

    /// Sends a HELLO with `record`, retries with the issued token, and waits for responses.
    pub fn hello(&mut self, world: &mut World, to: SocketAddr, record: &[u8]) {
        let mut token = [0; 16];
        for _ in 0..2 {
            self.counter += 1;
            let header = Header {
                kind: Kind::Hello,
                boot: self.boot,
                counter: self.counter,
                token,
            };
            let body = Hello {
                hash: [7; 32],
                flags: 0,
                record,
            }
            .write(&header);
            let payload = self.seal(world, &body);
            world.undelivered.clear();
            world.inject(self.address, to, payload);
            world.advance(millis(200));
            for (_, _, bytes) in world.undelivered.clone() {
                let body = self.seal.open(&bytes).expect("sealed under the same key");
                if let Some((
                    Header {
                        kind: Kind::Token, ..
                    },
                    rest,
                )) = Header::parse(&body)
                {
                    token = TokenReply::parse(rest).expect("valid TOKEN").token;
                }
            }
        }
    }

    /// Responds to the last received SYNC with `parts` and `flags`. Returns `false` if there was
    /// none.
    pub fn sync(
        &mut self,
        world: &mut World,
        to: SocketAddr,
        flags: u8,
        parts: &[Part<'_>],
    ) -> bool {
        let bodies = world
            .undelivered
            .clone()
            .into_iter()
            .filter_map(|(_, _, bytes)| self.seal.open(&bytes));
        let mut heads = bodies.filter_map(|body| Header::parse(&body).map(|(header, _)| header));
        let Some(request) = heads.rfind(|header| header.kind == Kind::Sync) else {
            return false;
        };
        self.counter += 1;
        let header = Header {
            kind: Kind::Sync,
            boot: self.boot,
            counter: self.counter,
            token: [0; 16],
        };
        let mut writer = SyncWriter::new(&header, request.counter, to, flags);
        for part in parts {
            assert!(writer.push(part));
        }
        let payload = self.seal(world, &writer.finish());
        world.inject(self.address, to, payload);
        world.advance(millis(200));
        true
    }
}

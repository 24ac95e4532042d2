//! Statements of the cluster's operator about its nodes, signed by the operator's identity and
//! relayed like records.
//!
//! | field | bytes |
//! |---|---|
//! | version (1), kind | 1 + 1 |
//! | sequence | 8 |
//! | name: length, bytes; empty where the statement is about the cluster | 1 + at most 63 |
//! | subject: an identity or a key's hash, by kind | 32 |
//! | tail of type, length, value; types strictly ascending | 1 + at most 64 |
//! | operator's ed25519 public key | 32 |
//! | ed25519 signature over `hepto statement v1`, 0, cluster, 0, all of the above | 64 |
//!
//! Whoever holds an invitation signs one statement too, a *claim*: that the invited name is its
//! own.
//!
//! A *decision* is a statement's [`Content`]. Several keys may sign the same decision: that is how
//! a master confirms what another one decided.

use std::sync::Arc;
use std::time::Duration;

use blake2::{Blake2s256, Digest};
use hepto_base::{ByteReader, Timestamp};
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::record::{RecordError, TAIL_MAX, is_tail, put_prefixed, tail_value, verify};
use hepto_base::name::{ClusterName, NODE_MAX, NodeName};

/// Maximum size of a statement in bytes.
pub const STATEMENT_MAX: usize = 1 + 1 + 8 + 64 + 32 + 65 + 32 + 64;

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"hepto statement v1";
const SIGNATURE: usize = 64;

/// The subject of a statement that undoes something: a forget, an unlock or a withdrawal.
pub const NOBODY: [u8; 32] = [0; 32];
/// The subject of [`StatementKind::Lock`] that closes the cluster.
pub const CLOSED: [u8; 32] = [255; 32];

/// Tail type: [`Tail::until`] in minutes since the Unix epoch, 4 bytes.
const TAIL_UNTIL: u8 = 1;
/// Tail type: sealed [keys](crate::sealed_keys).
const TAIL_KEYS: u8 = 2;
/// Tail type: [`Tail::record`], 8 bytes.
const TAIL_RECORD: u8 = 3;
/// Tail type: [`Tail::grace`] in minutes, 4 bytes.
const TAIL_GRACE: u8 = 4;
/// Tail type: [`Tail::sealer`], 32 bytes.
const TAIL_SEALER: u8 = 5;
/// Tail type: [`Tail::replaced`], 4 bytes per key.
const TAIL_REPLACED: u8 = 6;

/// Tail type: [`Tail::origin`], 4 bytes.
const TAIL_ORIGIN: u8 = 7;
/// Tail type: [`Tail::lifts`], 20 bytes.
const TAIL_LIFTS: u8 = 8;
/// Tail type: [`Tail::revocations`], 2 bytes.
const TAIL_REVOCATIONS: u8 = 9;
/// Tail type: [`Tail::forgotten`], 4 bytes.
const TAIL_FORGOTTEN: u8 = 10;

/// Max number of replaced overlay keys that fit into one statement.
pub const REPLACED_MAX: usize = 4;

/// Identifies a decision, whoever signed it: a BLAKE2s digest of its [`Content`].
pub type DecisionId = [u8; 20];

/// The operation that a statement performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StatementKind {
    /// Assigns the name to the subject identity. With the subject [`NOBODY`], forgets the node.
    Accept = 1,
    /// Revokes the subject identity. The name stays blocked until it is accepted again.
    Revoke = 2,
    /// With the subject [`CLOSED`], admits only accepted names. With [`NOBODY`], admits new names
    /// again.
    Lock = 3,
    /// Replaces the overlay key with the one whose digest is the subject.
    Rotate = 4,
    /// Lets the holder of the subject, a one-time ed25519 key, claim the name. With [`NOBODY`],
    /// withdraws the invitation.
    Invite = 5,
    /// A node's share in a rotation: the key whose digest is the subject, sealed for that node.
    Keys = 6,
}

impl StatementKind {
    /// Parses the kind from its wire value.
    pub fn of(number: u8) -> Option<Self> {
        Some(match number {
            1 => StatementKind::Accept,
            2 => StatementKind::Revoke,
            3 => StatementKind::Lock,
            4 => StatementKind::Rotate,
            5 => StatementKind::Invite,
            6 => StatementKind::Keys,
            _ => return None,
        })
    }

    /// Whether such a statement is about one node, and not the whole cluster.
    pub fn is_about_node(self) -> bool {
        !matches!(self, StatementKind::Lock | StatementKind::Rotate)
    }
}

/// The signed fields of a statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The operation.
    pub kind: StatementKind,
    /// A logical clock, with a byte of the signer in the lowest 8 bits. It orders decisions about
    /// one name, and never lifts a revocation that has an [origin](Tail::origin).
    pub sequence: u64,
    /// The node it is about; `None` for the cluster.
    pub name: Option<NodeName>,
    /// An identity, a key digest or a marker, depending on `kind`.
    pub subject: [u8; 32],
    /// Type, length, value; types strictly ascending. See [`Tail`].
    pub tail: Vec<u8>,
}

impl Content {
    /// An accept that lifts nothing and names no origin. A machine redeems the invitation that has
    /// this `sequence` with it.
    pub fn claim(name: &NodeName, sequence: u64, identity: [u8; 32]) -> Self {
        let tail = Tail {
            origin: Some([0; 4]),
            ..Tail::default()
        };
        Self {
            kind: StatementKind::Accept,
            sequence,
            name: Some(name.clone()),
            subject: identity,
            tail: tail.encode(),
        }
    }

    /// The ID of the decision.
    pub fn id(&self) -> DecisionId {
        let digest =
            Blake2s256::new_with_prefix(b"hepto v1 decision\0").chain_update(self.encode());
        *digest.finalize().first_chunk().expect("32 bytes hold 20")
    }

    /// The logical clock without the signer's byte. Decisions with the same value were concurrent.
    pub fn clock(&self) -> u64 {
        self.sequence >> 8
    }

    fn encode(&self) -> Vec<u8> {
        let name = self.name.as_ref().map_or("", |name| name.as_str());
        let mut raw = vec![VERSION, self.kind as u8];
        raw.extend_from_slice(&self.sequence.to_be_bytes());
        put_prefixed(&mut raw, name.as_bytes());
        raw.extend_from_slice(&self.subject);
        put_prefixed(&mut raw, &self.tail);
        raw
    }

    /// Decodes the tail.
    pub fn tail(&self) -> Tail {
        let value = |kind| tail_value(&self.tail, kind);
        Tail {
            until: value(TAIL_UNTIL)
                .and_then(|value| value.try_into().ok())
                .map(|minutes| Timestamp(u64::from(u32::from_be_bytes(minutes)) * 60)),
            keys: value(TAIL_KEYS).map(<[u8]>::to_vec),
            record: value(TAIL_RECORD)
                .and_then(|value| value.try_into().ok())
                .map(u64::from_be_bytes),
            grace: value(TAIL_GRACE)
                .and_then(|value| value.try_into().ok())
                .map(|minutes| Duration::from_mins(u32::from_be_bytes(minutes).into())),
            sealer: value(TAIL_SEALER).and_then(|value| value.try_into().ok()),
            replaced: value(TAIL_REPLACED)
                .map(|value| value.as_chunks().0.to_vec())
                .unwrap_or_default(),
            origin: value(TAIL_ORIGIN).and_then(|value| value.try_into().ok()),
            lifts: value(TAIL_LIFTS).and_then(|value| value.try_into().ok()),
            revocations: value(TAIL_REVOCATIONS)
                .and_then(|value| value.try_into().ok())
                .map(u16::from_be_bytes),
            forgotten: value(TAIL_FORGOTTEN).and_then(|value| value.try_into().ok()),
        }
    }
}

/// The optional fields of a statement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tail {
    /// The expiry, encoded in whole minutes.
    pub until: Option<Timestamp>,
    /// Sealed keys.
    pub keys: Option<Vec<u8>>,
    /// The highest record sequence that a forget covers.
    pub record: Option<u64>,
    /// Grace period in which replaced keys stay valid, measured on each receiver's clock and
    /// encoded in whole minutes.
    pub grace: Option<Duration>,
    /// The ephemeral X25519 public key that sealed the shares.
    pub sealer: Option<[u8; 32]>,
    /// Overlay keys that are replaced, each by the start of its
    /// [digest](crate::key_derivation::OverlayKey::digest); at most [`REPLACED_MAX`].
    pub replaced: Vec<[u8; 4]>,
    /// Prefix of the identity of the node that prepared the decision. It keeps concurrent decisions
    /// distinct. Releases that merge statements by sequence alone do not write it.
    pub origin: Option<[u8; 4]>,
    /// The revocation that an accept lifts, or the lock that an unlock lifts.
    pub lifts: Option<DecisionId>,
    /// Number of revocations that were known when a key rotation was prepared.
    pub revocations: Option<u16>,
    /// Prefix of the identity whose records a forget is about.
    pub forgotten: Option<[u8; 4]>,
}

impl Tail {
    /// Encodes the fields as type, length, value.
    pub fn encode(&self) -> Vec<u8> {
        let minutes = |seconds: u64| u32::try_from(seconds / 60).unwrap_or(u32::MAX);
        let values = [
            (
                TAIL_UNTIL,
                self.until
                    .map(|until| minutes(until.0).to_be_bytes().to_vec()),
            ),
            (TAIL_KEYS, self.keys.clone()),
            (
                TAIL_RECORD,
                self.record.map(|record| record.to_be_bytes().to_vec()),
            ),
            (
                TAIL_GRACE,
                self.grace
                    .map(|grace| minutes(grace.as_secs()).to_be_bytes().to_vec()),
            ),
            (TAIL_SEALER, self.sealer.map(|sealer| sealer.to_vec())),
            (
                TAIL_REPLACED,
                (!self.replaced.is_empty()).then(|| self.replaced.concat()),
            ),
            (TAIL_ORIGIN, self.origin.map(Vec::from)),
            (TAIL_LIFTS, self.lifts.map(Vec::from)),
            (
                TAIL_REVOCATIONS,
                self.revocations.map(|count| count.to_be_bytes().to_vec()),
            ),
            (TAIL_FORGOTTEN, self.forgotten.map(Vec::from)),
        ];
        let mut tail = Vec::new();
        for (kind, value) in values {
            if let Some(value) = value {
                tail.push(kind);
                put_prefixed(&mut tail, &value);
            }
        }
        tail
    }
}

/// A statement with a verified signature. The peer store decides whether its signer has authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    content: Content,
    signer: [u8; 32],
    raw: Arc<[u8]>,
}

impl Statement {
    /// Signs a statement as `signer`.
    pub fn sign(content: Content, cluster: &ClusterName, signer: &Identity) -> Self {
        debug_assert_eq!(content.kind.is_about_node(), content.name.is_some());
        let mut raw = content.encode();
        raw.extend_from_slice(&signer.public());
        let signature = signer.sign(&signed_message(cluster, &raw));
        raw.extend_from_slice(&signature);
        Self {
            content,
            signer: signer.public(),
            raw: raw.into(),
        }
    }

    /// Parses and verifies a statement that fills `bytes`.
    pub fn open(bytes: &[u8], cluster: &ClusterName) -> Result<Self, RecordError> {
        let mut reader = ByteReader::new(bytes);
        match reader.u8() {
            Some(VERSION) => {}
            Some(version) => return Err(RecordError::Version(version)),
            None => return Err(TRUNCATED),
        }
        let kind = StatementKind::of(reader.u8().ok_or(TRUNCATED)?);
        let kind = kind.ok_or(RecordError::Malformed("a statement of an unknown kind"))?;
        let sequence = reader.u64().ok_or(TRUNCATED)?;
        let name = std::str::from_utf8(reader.prefixed(NODE_MAX).ok_or(TRUNCATED)?).unwrap_or("\0");
        let name = match (name, kind.is_about_node()) {
            ("", false) => None,
            (name, true) => Some(
                name.parse()
                    .map_err(|_| RecordError::Malformed("a statement without a node name"))?,
            ),
            _ => {
                return Err(RecordError::Malformed(
                    "a statement about the cluster that names a node",
                ));
            }
        };
        let subject = reader.array().ok_or(TRUNCATED)?;
        let tail = reader.prefixed(TAIL_MAX).ok_or(TRUNCATED)?;
        if !is_tail(tail) {
            return Err(RecordError::Malformed(
                "a statement whose extensions are not ordered type-length-value fields",
            ));
        }
        let signer = reader.array().ok_or(TRUNCATED)?;
        if reader.rest().len() != SIGNATURE {
            return Err(RecordError::Malformed("a statement of the wrong length"));
        }
        let (signed, signature) = bytes.split_last_chunk::<SIGNATURE>().ok_or(TRUNCATED)?;
        if !verify(&signer, &signed_message(cluster, signed), signature) {
            return Err(RecordError::Signature);
        }
        Ok(Self {
            content: Content {
                kind,
                sequence,
                name,
                subject,
                tail: tail.to_vec(),
            },
            signer,
            raw: bytes.into(),
        })
    }

    /// Returns the verified content.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the signer's ed25519 public key.
    pub fn signer(&self) -> &[u8; 32] {
        &self.signer
    }

    /// Returns the encoded bytes, including the signature.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }
}

const TRUNCATED: RecordError = RecordError::Malformed("a truncated statement");

fn signed_message(cluster: &ClusterName, bytes: &[u8]) -> Vec<u8> {
    [CONTEXT, &[0], cluster.as_str().as_bytes(), &[0], bytes].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    fn sample() -> (Statement, ClusterName) {
        let cluster: ClusterName = "acides".parse().expect("valid name");
        let operator = Identity::generate(&mut ChaCha20Rng::seed_from_u64(3));
        let tail = Tail {
            until: Some(Timestamp(1_800_000_000)),
            keys: Some(vec![3; 52]),
            ..Tail::default()
        };
        let content = Content {
            kind: StatementKind::Invite,
            sequence: 9,
            name: Some("mars".parse().expect("valid name")),
            subject: [7; 32],
            tail: tail.encode(),
        };
        assert_eq!(content.tail(), tail);
        (Statement::sign(content, &cluster, &operator), cluster)
    }

    #[test]
    fn statement_round_trips_and_rejects_corruption() {
        let (statement, cluster) = sample();
        assert_eq!(
            Statement::open(statement.raw(), &cluster).expect("round trip"),
            statement
        );
        assert!(statement.raw().len() <= STATEMENT_MAX);
        for length in 0..statement.raw().len() {
            assert!(
                Statement::open(&statement.raw()[..length], &cluster).is_err(),
                "cut to {length}"
            );
        }
        for bit in 0..statement.raw().len() * 8 {
            let mut raw = statement.raw().to_vec();
            raw[bit / 8] ^= 1 << (bit % 8);
            assert!(Statement::open(&raw, &cluster).is_err(), "bit {bit}");
        }
        assert!(Statement::open(statement.raw(), &"bases".parse().expect("valid name")).is_err());
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..400)) {
            let (_, cluster) = sample();
            proptest::prop_assert!(Statement::open(&bytes, &cluster).is_err());
        }
    }
}

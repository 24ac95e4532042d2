//! A node's record: its description of itself, signed by its identity. Other nodes relay the raw
//! bytes.
//!
//! | field | bytes |
//! |---|---|
//! | version (1), attempt | 1 + 1 |
//! | flags | 2 |
//! | name: length, bytes | 1 + at most 63 |
//! | sequence: start counter, change counter | 4 + 4 |
//! | endpoints: count, each kind and family, port, address; sorted, unique | 1 + at most 8 × 19 |
//! | accepted key ids: current, other (or the same again) | 2 |
//! | MTU of the tunnel | 2 |
//! | identity (ed25519), WireGuard public key | 32 + 32 |
//! | tail of type, length, value; types strictly ascending | 1 + at most 64 |
//! | ed25519 signature over `hepto record v1`, 0, cluster, 0, all of the above | 64 |
//!
//! The encoding is canonical, and parsing rejects any other form. A record has no MAC: the
//! transport proves knowledge of the overlay key, and a MAC would invalidate the records of offline
//! nodes when that key changes.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use ed25519_dalek::{Signature, VerifyingKey};
use hepto_base::{ByteReader, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};

use crate::address::Addressing;
use crate::identity::Identity;
use hepto_base::name::{ClusterName, NODE_MAX, NodeName};

mod endpoint;
#[cfg(test)]
mod tests;
mod tlv;

pub use self::endpoint::{Endpoint, EndpointKind};
pub use self::tlv::TAIL_MAX;
pub(crate) use self::tlv::{is_tail, tail_value};

/// Maximum size of a record in bytes. Gossip's node metadata allows 500.
pub const RECORD_MAX: usize = 426;
/// Maximum number of endpoints in one record.
pub const ENDPOINTS_MAX: usize = 8;

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"hepto record v1";
const SIGNATURE: usize = 64;

/// An invalid record or statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordError {
    /// Truncated, too long, or not in canonical form.
    Malformed(&'static str),
    /// Unsupported format version.
    Version(u8),
    /// Not signed by the identity inside, or for another cluster.
    Signature,
}

impl RecordError {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            RecordError::Malformed(reason) => diagnostic!(E_RECORD_MALFORMED, reason),
            RecordError::Version(version) => diagnostic!(E_RECORD_VERSION, version),
            RecordError::Signature => diagnostic!(E_RECORD_SIGNATURE),
        }
    }
}

impl_error!(RecordError);

/// Version of a node's record; the higher one is newer. The start counter is persisted before it is
/// used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence {
    /// Number of times the node has started, from 1.
    pub start: u32,
    /// Number of record changes since that start, plus a random offset.
    pub change: u32,
}

impl From<Sequence> for u64 {
    fn from(sequence: Sequence) -> u64 {
        u64::from(sequence.start) << 32 | u64::from(sequence.change)
    }
}

impl From<u64> for Sequence {
    fn from(number: u64) -> Self {
        Self {
            start: (number >> 32) as u32,
            change: number as u32,
        }
    }
}

/// Flag bit: the node has begun to use its addresses (its k3s has started) and keeps them.
pub const FLAG_SETTLED: u16 = 1;

/// Flag bit: the node uses wesher's IPv4 addressing. It is informational and changes no computed
/// address.
pub const FLAG_WESHER: u16 = 2;

/// Flag bit: the node supports overlay key rotation. Older releases do not set it.
pub const FLAG_SUPPORTS_ROTATION: u16 = 1 << 4;

/// Flag bit: the node keeps every statement and merges them so that revocations win. Without it, a
/// node keeps the highest sequence of each kind and name.
pub const FLAG_MERGES: u16 = 1 << 5;

/// Flag bit: the node derives preshared keys from the logical generations of both ends.
pub const FLAG_GENERATIONS: u16 = 1 << 6;

/// The etcd state of one of several masters. Encoded in two flag bits, which older releases leave
/// clear.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Datastore {
    /// The node is not one of several masters, or does not report its state.
    #[default]
    Unknown = 0,
    /// The node has no data and has never joined.
    Empty = 1,
    /// The node is an etcd member, or is about to become one.
    Member = 2,
    /// The node is an etcd member and its API responds.
    Serving = 3,
}

impl Datastore {
    /// Position of the two bits in the flags.
    const SHIFT: u32 = 2;

    /// The bits in a record's flags.
    pub(crate) fn flags(self) -> u16 {
        (self as u16) << Self::SHIFT
    }

    fn from_flags(flags: u16) -> Self {
        match flags >> Self::SHIFT & 3 {
            1 => Datastore::Empty,
            2 => Datastore::Member,
            3 => Datastore::Serving,
            _ => Datastore::Unknown,
        }
    }
}

/// The signed fields of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// Collision counter from which the node's overlay addresses are derived.
    pub attempt: u8,
    /// The `FLAG_*` bits and those of [`Datastore`]. Unknown bits are ignored.
    pub flags: u16,
    /// The node's name.
    pub name: NodeName,
    /// Version of the object; the higher one wins.
    pub sequence: Sequence,
    /// At most [`ENDPOINTS_MAX`], strictly ascending.
    pub endpoints: Vec<Endpoint>,
    /// Key IDs that the node accepts: current, then previous. A single key is listed twice.
    pub key_ids: [u8; 2],
    /// MTU of its tunnel in bytes.
    pub mtu: u16,
    /// ed25519 public key.
    pub identity: [u8; 32],
    /// WireGuard public key.
    pub wireguard: [u8; 32],
    /// Extensions as type, length, value, with strictly ascending types.
    pub tail: Vec<u8>,
}

/// Tail type: the node's generation, 8 bytes.
const TAIL_RESTORED: u8 = 1;
/// Tail type: Unix time of the last cluster reset of this master's etcd, 8 bytes.
const TAIL_RESET_AT: u8 = 2;
/// Tail type: a master's digest of its k3s server settings, at most 22 bytes. Opaque to the mesh.
const TAIL_SERVER_SETTINGS: u8 = 3;

impl Content {
    /// The generation, which each restore from a snapshot raises; at first 0. If two machines share
    /// an identity, the one with the higher generation is the node.
    pub fn restored(&self) -> u64 {
        self.tail_integer(TAIL_RESTORED)
    }

    /// Sort key for the records of one node: oldest first.
    pub(crate) fn version(&self) -> (u64, Sequence) {
        (self.restored(), self.sequence)
    }

    /// The last cluster reset of this master's etcd, or the epoch. If two etcd clusters exist,
    /// the one reset later is authoritative.
    pub fn reset_at(&self) -> Timestamp {
        Timestamp(self.tail_integer(TAIL_RESET_AT))
    }

    /// A master's digest of its k3s server settings; empty if the node publishes none.
    pub fn server_settings(&self) -> &[u8] {
        tail_value(&self.tail, TAIL_SERVER_SETTINGS).unwrap_or_default()
    }

    /// Appends the server settings digest to the tail, which must not contain a higher type yet.
    pub(crate) fn push_server_settings(&mut self, digest: &[u8]) {
        if !digest.is_empty() {
            self.tail.push(TAIL_SERVER_SETTINGS);
            put_prefixed(&mut self.tail, digest);
        }
    }

    /// Reads an integer from the tail; 0 if it is absent.
    fn tail_integer(&self, kind: u8) -> u64 {
        let value = tail_value(&self.tail, kind).and_then(|value| value.try_into().ok());
        value.map_or(0, u64::from_be_bytes)
    }
}

/// Encodes a tail with the generation and the last cluster reset. Zero values are omitted.
pub(crate) fn tail(restored: u64, reset_at: Timestamp) -> Vec<u8> {
    let mut tail = Vec::new();
    for (kind, value) in [(TAIL_RESTORED, restored), (TAIL_RESET_AT, reset_at.0)] {
        if value > 0 {
            tail.push(kind);
            put_prefixed(&mut tail, &value.to_be_bytes());
        }
    }
    tail
}

/// Tail type: [`Record::membership_hash`], 8 bytes.
const TAIL_MEMBERSHIP: u8 = 5;

/// Appends the membership hash to a tail that has only lower types.
pub(crate) fn put_membership_hash(tail: &mut Vec<u8>, hash: Option<[u8; 8]>) {
    if let Some(hash) = hash {
        tail.push(TAIL_MEMBERSHIP);
        put_prefixed(tail, &hash);
    }
}

/// A record with a verified signature.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    content: Content,
    raw: Arc<[u8]>,
}

impl Content {
    /// Whether the record lists `address` as an endpoint.
    pub fn has_endpoint(&self, address: SocketAddr) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.address == address)
    }
}

impl Record {
    /// Signs `content` with `identity`, whose public key has to be the one inside.
    pub fn sign(content: Content, cluster: &ClusterName, identity: &Identity) -> Self {
        debug_assert_eq!(content.identity, identity.public());
        debug_assert!(content.endpoints.len() <= ENDPOINTS_MAX && content.endpoints.is_sorted());
        let mut raw = encode(&content);
        let signature = identity.sign(&signed_message(cluster, &raw));
        raw.extend_from_slice(&signature);
        Self {
            content,
            raw: raw.into(),
        }
    }

    /// Parses and verifies a record that fills `bytes`.
    pub fn open(bytes: &[u8], cluster: &ClusterName) -> Result<Self, RecordError> {
        let unverified = Unverified::parse(bytes)?;
        if unverified.raw.len() != bytes.len() {
            return Err(RecordError::Malformed("it has trailing bytes"));
        }
        unverified.verify(cluster)
    }

    /// Returns the verified content.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the encoded bytes, including the signature.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// The node's name.
    pub fn name(&self) -> &NodeName {
        &self.content.name
    }

    /// Whether the node keeps its addresses: see [`FLAG_SETTLED`].
    pub fn is_settled(&self) -> bool {
        self.content.flags & FLAG_SETTLED != 0
    }

    /// Whether the node has [`FLAG_SUPPORTS_ROTATION`].
    pub fn supports_rotation(&self) -> bool {
        self.content.flags & FLAG_SUPPORTS_ROTATION != 0
    }

    /// Whether the node has [`FLAG_MERGES`].
    pub fn merges(&self) -> bool {
        self.content.flags & FLAG_MERGES != 0
    }

    /// The hash of the membership that the node enforces; `None` before any decision.
    pub fn membership_hash(&self) -> Option<[u8; 8]> {
        tail_value(&self.content.tail, TAIL_MEMBERSHIP)?
            .try_into()
            .ok()
    }

    /// Returns the etcd state that the node reports.
    pub fn datastore(&self) -> Datastore {
        Datastore::from_flags(self.content.flags)
    }

    /// Returns the IPv4 addressing scheme that the node reports.
    pub fn addressing(&self) -> Addressing {
        if self.content.flags & FLAG_WESHER != 0 {
            Addressing::Wesher
        } else {
            Addressing::Hepto
        }
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content.fmt(f)
    }
}

/// A parsed record whose signature has not been verified.
#[derive(Debug, Clone)]
pub struct Unverified<'a> {
    content: Content,
    raw: &'a [u8],
}

impl<'a> Unverified<'a> {
    /// Parses the record at the start of `bytes` and ignores any trailing data.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, RecordError> {
        let mut reader = ByteReader::new(bytes);
        match reader.u8() {
            Some(VERSION) => {}
            Some(version) => return Err(RecordError::Version(version)),
            None => return Err(RecordError::Malformed("it is empty")),
        }
        let content = content(&mut reader)?;
        reader.take(SIGNATURE).ok_or(TRUNCATED)?;
        let raw = &bytes[..bytes.len() - reader.rest().len()];
        Ok(Self { content, raw })
    }

    /// Returns the unverified content.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the encoded record, without trailing data.
    pub fn raw(&self) -> &'a [u8] {
        self.raw
    }

    /// Checks the signature (strictly: RFC 8032 and no small-order keys).
    pub fn verify(self, cluster: &ClusterName) -> Result<Record, RecordError> {
        let (signed, signature) = self.raw.split_last_chunk::<SIGNATURE>().ok_or(TRUNCATED)?;
        verify(
            &self.content.identity,
            &signed_message(cluster, signed),
            signature,
        )
        .then(|| Record {
            content: self.content,
            raw: self.raw.into(),
        })
        .ok_or(RecordError::Signature)
    }
}

/// Whether `signature` over `message` is `identity`'s.
pub fn verify(identity: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(identity).is_ok_and(|key| {
        key.verify_strict(message, &Signature::from_bytes(signature))
            .is_ok()
    })
}

const TRUNCATED: RecordError = RecordError::Malformed("it is truncated");

fn content(reader: &mut ByteReader<'_>) -> Result<Content, RecordError> {
    let attempt = reader.u8().ok_or(TRUNCATED)?;
    let flags = reader.u16().ok_or(TRUNCATED)?;
    let name = reader.prefixed(NODE_MAX).ok_or(TRUNCATED)?;
    let name = std::str::from_utf8(name)
        .ok()
        .and_then(|name| name.parse().ok());
    let name = name.ok_or(RecordError::Malformed("its name is not a valid node name"))?;
    let sequence = Sequence::from(reader.u64().ok_or(TRUNCATED)?);
    let endpoints = endpoints(reader)?;
    let key_ids = reader.array().ok_or(TRUNCATED)?;
    let mtu = reader.u16().ok_or(TRUNCATED)?;
    if mtu < 1280 {
        return Err(RecordError::Malformed(
            "its MTU is below IPv6's minimum of 1280",
        ));
    }
    let identity = reader.array().ok_or(TRUNCATED)?;
    let wireguard = reader.array().ok_or(TRUNCATED)?;
    if wireguard == [0; 32] {
        return Err(RecordError::Malformed("its WireGuard key is zero"));
    }
    let tail = reader.prefixed(TAIL_MAX).ok_or(TRUNCATED)?;
    if !is_tail(tail) {
        return Err(RecordError::Malformed(
            "its extensions are not ordered type-length-value fields",
        ));
    }
    Ok(Content {
        attempt,
        flags,
        name,
        sequence,
        endpoints,
        key_ids,
        mtu,
        identity,
        wireguard,
        tail: tail.to_vec(),
    })
}

fn endpoints(reader: &mut ByteReader<'_>) -> Result<Vec<Endpoint>, RecordError> {
    let number = usize::from(reader.u8().ok_or(TRUNCATED)?);
    if number > ENDPOINTS_MAX {
        return Err(RecordError::Malformed("it has more than 8 endpoints"));
    }
    let mut endpoints: Vec<Endpoint> = Vec::with_capacity(number);
    for _ in 0..number {
        let endpoint = Endpoint::decode(reader.array().ok_or(TRUNCATED)?)
            .ok_or(RecordError::Malformed("an endpoint is invalid"))?;
        if endpoints.last().is_some_and(|last| *last >= endpoint) {
            return Err(RecordError::Malformed("its endpoints are not in order"));
        }
        endpoints.push(endpoint);
    }
    Ok(endpoints)
}

fn encode(content: &Content) -> Vec<u8> {
    let mut raw = Vec::with_capacity(RECORD_MAX);
    raw.extend_from_slice(&[VERSION, content.attempt]);
    raw.extend_from_slice(&content.flags.to_be_bytes());
    put_prefixed(&mut raw, content.name.as_str().as_bytes());
    raw.extend_from_slice(&u64::from(content.sequence).to_be_bytes());
    raw.push(u8::try_from(content.endpoints.len()).expect("at most 8 endpoints"));
    for endpoint in &content.endpoints {
        raw.extend_from_slice(&endpoint.encode());
    }
    raw.extend_from_slice(&content.key_ids);
    raw.extend_from_slice(&content.mtu.to_be_bytes());
    raw.extend_from_slice(&content.identity);
    raw.extend_from_slice(&content.wireguard);
    put_prefixed(&mut raw, &content.tail);
    raw
}

/// Writes `bytes` with a one-byte length prefix.
pub(crate) fn put_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(u8::try_from(bytes.len()).expect("names and tails are shorter than 64 bytes"));
    out.extend_from_slice(bytes);
}

fn signed_message(cluster: &ClusterName, bytes: &[u8]) -> Vec<u8> {
    [CONTEXT, &[0], cluster.as_str().as_bytes(), &[0], bytes].concat()
}

//! The core's persistent state and its file format. The driver reads and writes the bytes.
//!
//! Layout, with sizes in bytes: `hepto book v1`, 0; starts 4; attempt 1; flags 1 (bit 0: settled);
//! member count 2, each with idle seconds 4, length 2, record; statement count 2, each with length
//! 2, statement; the first 8 bytes of the BLAKE2s-256 of all of the above.
//!
//! The statement list also holds extensions, identified by their first byte. Older releases skip
//! entries that are not statements, and no other part of the format may grow.
//!
//! - 0: Unix time of the write 8; for each member, the seconds without a session 4.
//! - 255: a replaced overlay key 32, and its remaining lifetime in seconds 4.
//! - 254: whether it is a claim 1, and a statement of the log.
//! - 253: a master's identity 32, and its name.
//! - 252: the last overlay key that worked 32, and 4 for each key before it.
//! - 251: the generation that superseded this machine 8, and its own record.
//!
//! The plain statements are those that an older release should enforce after a rollback. They are
//! read only if there is no log.

use std::time::Duration;

use blake2::{Blake2s256, Digest};
use hepto_base::{ByteReader, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};

use crate::key_derivation::OverlayKey;
use crate::record::{Record, Unverified};
use crate::statement::Statement;
use hepto_base::name::{ClusterName, NodeName};

const MAGIC: &[u8] = b"hepto book v1\0";
const SETTLED: u8 = 1;
/// Extension tags, stored in place of a statement's version byte.
const TIMES: u8 = 0;
const EARLIER_KEY: u8 = 255;
const LOGGED: u8 = 254;
const MASTER: u8 = 253;
const KEY_HISTORY: u8 = 252;
const OWN_RECORD: u8 = 251;
/// The limit of older releases: four kinds for each of 256 names, a lock and a rotation.
const MAX_PLAIN_STATEMENTS: usize = 1026;
/// 2020-01-01. A clock before that was never set.
pub(super) const MIN_VALID_CLOCK: Timestamp = Timestamp(1_577_836_800);

/// The peer store file is corrupt or has an unknown format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CorruptState;

impl CorruptState {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        diagnostic!(E_MESH_BOOK)
    }
}

impl_error!(CorruptState);

/// The state that persists across restarts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Saved {
    /// Number of times the core has started.
    pub starts: u32,
    /// Collision counter from which this node's overlay addresses are derived.
    pub attempt: u8,
    /// Whether those addresses are permanent.
    pub settled: bool,
    /// All confirmed nodes, whose identities are pinned. If several share an IPv4 address, its
    /// owner comes first.
    pub members: Vec<SavedMember>,
    /// The latest valid statement of each kind and name: all that an earlier release reads and
    /// writes.
    pub statements: Vec<Statement>,
    /// The statement log.
    pub log: Vec<LoggedStatement>,
    /// The last known identity of each node that is or was a master.
    pub masters: Vec<(NodeName, [u8; 32])>,
    /// The overlay keys that this node has used.
    pub key_history: Option<KeyHistory>,
    /// Replaced overlay keys that still admit known members.
    pub earlier_keys: Vec<EarlierKey>,
    /// Time of the write by the machine's clock; the epoch if unknown.
    pub written: Timestamp,
    /// This node's own record, which earlier releases do not store.
    pub own: Option<Record>,
    /// The generation for which this machine has stopped, or 0.
    pub superseded_by: u64,
}

/// An entry of the statement log.
#[derive(Debug, Clone, PartialEq)]
pub struct LoggedStatement {
    /// The statement.
    pub statement: Statement,
    /// Whether an invitation's key signed it, and not an authority.
    pub is_claim: bool,
}

/// The overlay keys that a node has used.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyHistory {
    /// The last key that a rotation gave it, or under which it had a session.
    pub current: OverlayKey,
    /// Short digests of the keys before it, oldest first.
    pub retired: Vec<[u8; 4]>,
}

impl KeyHistory {
    fn encode(&self) -> Vec<u8> {
        [
            &[KEY_HISTORY][..],
            self.current.as_bytes(),
            self.retired.as_flattened(),
        ]
        .concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (current, retired) = bytes.split_first_chunk()?;
        Some(Self {
            current: OverlayKey::from_bytes(*current),
            retired: retired.as_chunks().0.to_vec(),
        })
    }
}

fn decode_master(bytes: &[u8]) -> Option<(NodeName, [u8; 32])> {
    let (identity, name) = bytes.split_first_chunk()?;
    Some((std::str::from_utf8(name).ok()?.parse().ok()?, *identity))
}

/// An overlay key that was replaced.
#[derive(Debug, Clone, PartialEq)]
pub struct EarlierKey {
    /// The key.
    pub key: OverlayKey,
    /// Remaining lifetime in whole seconds of local uptime.
    pub remaining: Duration,
}

impl EarlierKey {
    fn encode(&self) -> Vec<u8> {
        [
            &[EARLIER_KEY][..],
            &self.key.as_bytes()[..],
            &seconds(self.remaining),
        ]
        .concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        let key = OverlayKey::from_bytes(reader.array()?);
        let remaining = Duration::from_secs(reader.u32()?.into());
        Some(Self { key, remaining })
    }
}

/// A confirmed node.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedMember {
    /// The node's newest record.
    pub record: Record,
    /// Local uptime without contact, in whole seconds.
    pub idle: Duration,
    /// Time without a session, in whole seconds.
    pub unreachable: Duration,
}

impl Saved {
    /// Adds this node's downtime, measured by the wall clock, to each member's unreachable time.
    /// That value is only displayed, because the clock may be wrong.
    pub fn resume(&mut self, now: Timestamp) {
        if self.written >= MIN_VALID_CLOCK {
            let downtime = now.duration_since(self.written);
            let members = self.members.iter_mut();
            members.for_each(|member| member.unreachable += downtime);
        }
    }

    /// Encodes the state for writing to disk.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&self.starts.to_be_bytes());
        out.extend_from_slice(&[self.attempt, if self.settled { SETTLED } else { 0 }]);
        out.extend_from_slice(&count(self.members.len()));
        for member in &self.members {
            out.extend_from_slice(&seconds(member.idle));
            out.extend_from_slice(&count(member.record.raw().len()));
            out.extend_from_slice(member.record.raw());
        }
        let times = (self.written > Timestamp::EPOCH).then(|| self.times());
        let logged = |entry: &LoggedStatement| {
            [&[LOGGED, entry.is_claim.into()], entry.statement.raw()].concat()
        };
        let master = |(name, identity): &(NodeName, [u8; 32])| {
            [&[MASTER][..], identity, name.as_str().as_bytes()].concat()
        };
        let superseded_by = self.superseded_by.to_be_bytes();
        let own = |record: &Record| [&[OWN_RECORD][..], &superseded_by, record.raw()].concat();
        let extensions: Vec<Vec<u8>> = self
            .earlier_keys
            .iter()
            .map(EarlierKey::encode)
            .chain(self.log.iter().map(logged))
            .chain(self.masters.iter().map(master))
            .chain(self.key_history.iter().map(KeyHistory::encode))
            .chain(self.own.iter().map(own))
            .collect();
        let statements = self
            .statements
            .iter()
            .take(MAX_PLAIN_STATEMENTS)
            .map(Statement::raw);
        let others = times.iter().chain(&extensions).map(Vec::as_slice);
        let items: Vec<&[u8]> = statements.chain(others).collect();
        out.extend_from_slice(&count(items.len()));
        for item in items {
            out.extend_from_slice(&count(item.len()));
            out.extend_from_slice(item);
        }
        let checksum = Blake2s256::digest(&out);
        out.extend_from_slice(&checksum[..8]);
        out
    }

    fn times(&self) -> Vec<u8> {
        let mut out = vec![TIMES];
        out.extend_from_slice(&self.written.0.to_be_bytes());
        for member in &self.members {
            out.extend_from_slice(&seconds(member.unreachable));
        }
        out
    }

    /// Decodes the output of [`Saved::encode`]. Skips records and statements of another cluster.
    pub fn decode(bytes: &[u8], cluster: &ClusterName) -> Result<Self, CorruptState> {
        let (body, checksum) = bytes.split_last_chunk::<8>().ok_or(CorruptState)?;
        if Blake2s256::digest(body)[..8] != *checksum {
            return Err(CorruptState);
        }
        Self::read(body.strip_prefix(MAGIC).ok_or(CorruptState)?, cluster).ok_or(CorruptState)
    }

    fn read(body: &[u8], cluster: &ClusterName) -> Option<Self> {
        let mut reader = ByteReader::new(body);
        let mut saved = Self {
            starts: reader.u32()?,
            attempt: reader.u8()?,
            settled: reader.u8()? & SETTLED != 0,
            ..Self::default()
        };
        for _ in 0..reader.u16()? {
            let idle = Duration::from_secs(reader.u32()?.into());
            let length = reader.u16()?.into();
            let record = Unverified::parse(reader.take(length)?)
                .ok()?
                .verify(cluster);
            saved.members.extend(record.map(|record| SavedMember {
                record,
                idle,
                unreachable: idle,
            }));
        }
        for _ in 0..reader.u16()? {
            let length = reader.u16()?.into();
            match reader.take(length)? {
                [TIMES, times @ ..] => saved.set_times(times)?,
                [EARLIER_KEY, key @ ..] => saved.earlier_keys.extend(EarlierKey::decode(key)),
                [LOGGED, is_claim, raw @ ..] => {
                    let is_claim = *is_claim != 0;
                    let logged = |statement| LoggedStatement {
                        statement,
                        is_claim,
                    };
                    saved.log.extend(Statement::open(raw, cluster).map(logged));
                }
                [MASTER, master @ ..] => saved.masters.extend(decode_master(master)),
                [KEY_HISTORY, history @ ..] => saved.key_history = KeyHistory::decode(history),
                [OWN_RECORD, own @ ..] => {
                    let (superseded_by, raw) = own.split_first_chunk()?;
                    if let Ok(record) = Record::open(raw, cluster) {
                        saved.superseded_by = u64::from_be_bytes(*superseded_by);
                        saved.own = Some(record);
                    }
                }
                statement => saved.statements.extend(Statement::open(statement, cluster)),
            }
        }
        reader.is_empty().then_some(saved)
    }

    fn set_times(&mut self, times: &[u8]) -> Option<()> {
        let (written, times) = times.split_first_chunk()?;
        self.written = Timestamp(u64::from_be_bytes(*written));
        let (times, _) = times.as_chunks();
        // If a member was skipped, the times can no longer be matched by position.
        if times.len() == self.members.len() {
            for (member, time) in self.members.iter_mut().zip(times) {
                member.unreachable = Duration::from_secs(u32::from_be_bytes(*time).into());
            }
        }
        Some(())
    }
}

fn seconds(time: Duration) -> [u8; 4] {
    let seconds = u32::try_from(time.as_secs());
    seconds.unwrap_or(u32::MAX).to_be_bytes()
}

fn count(number: usize) -> [u8; 2] {
    u16::try_from(number)
        .expect("the log and the number of names are bounded, and no item has 512 bytes")
        .to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::statement::{CLOSED, Content, StatementKind};

    fn sample() -> Saved {
        let cluster = testing::cluster();
        let operator = testing::identity(1);
        let members = ["mars", "venus"].map(|name| SavedMember {
            record: testing::record(name, 1, &[]),
            idle: Duration::from_secs(77),
            unreachable: Duration::from_secs(88),
        });
        let lock = Content {
            kind: StatementKind::Lock,
            sequence: 1,
            name: None,
            subject: CLOSED,
            tail: Vec::new(),
        };
        let statement = Statement::sign(lock, &cluster, &operator);
        Saved {
            starts: 3,
            attempt: 2,
            settled: true,
            members: members.into(),
            statements: vec![statement.clone()],
            log: vec![LoggedStatement {
                statement,
                is_claim: true,
            }],
            masters: vec![("mars".parse().expect("valid name"), [5; 32])],
            key_history: Some(KeyHistory {
                current: OverlayKey::from_bytes([8; 32]),
                retired: vec![[1; 4], [2; 4]],
            }),
            earlier_keys: vec![EarlierKey {
                key: OverlayKey::from_bytes([7; 32]),
                remaining: Duration::from_secs(99),
            }],
            written: MIN_VALID_CLOCK,
            own: Some(testing::record("pluto", 1, &[])),
            superseded_by: 6,
        }
    }

    #[test]
    fn state_round_trips_and_corruption_is_detected() {
        let saved = sample();
        let bytes = saved.encode();
        assert_eq!(
            Saved::decode(&bytes, &testing::cluster()).expect("round trip"),
            saved
        );
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 1;
            assert_eq!(
                Saved::decode(&corrupted, &testing::cluster()),
                Err(CorruptState),
                "byte {at}"
            );
            assert_eq!(
                Saved::decode(&bytes[..at], &testing::cluster()),
                Err(CorruptState),
                "cut to {at}"
            );
        }
    }

    #[test]
    fn downtime_is_added_only_if_the_clock_is_plausible() {
        let times = |written, now| {
            let saved = Saved {
                written,
                ..sample()
            };
            let mut read =
                Saved::decode(&saved.encode(), &testing::cluster()).expect("valid peer store");
            read.resume(now);
            let members = read.members.iter();
            members
                .map(|member| (member.idle.as_secs(), member.unreachable.as_secs()))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            times(MIN_VALID_CLOCK, MIN_VALID_CLOCK + Duration::from_secs(10)),
            [(77, 98); 2]
        );
        assert_eq!(
            times(MIN_VALID_CLOCK, MIN_VALID_CLOCK - Duration::from_secs(10)),
            [(77, 88); 2],
            "the clock went backwards"
        );
        assert_eq!(
            times(Timestamp(5), MIN_VALID_CLOCK),
            [(77, 88); 2],
            "the clock was not set"
        );
        assert_eq!(
            times(Timestamp::EPOCH, MIN_VALID_CLOCK),
            [(77, 77); 2],
            "written by an older release"
        );
        let statement = Statement::open(&sample().times(), &testing::cluster());
        statement.expect_err("older releases skip the times entry");
        let key = sample().earlier_keys[0].encode();
        Statement::open(&key, &testing::cluster()).expect_err("older releases skip the key entry");
    }

    #[test]
    fn members_of_another_cluster_are_skipped() {
        let read = Saved::decode(&sample().encode(), &"bases".parse().expect("valid name"))
            .expect("valid peer store");
        assert_eq!(
            (read.starts, read.members.len(), read.statements.len()),
            (3, 0, 0)
        );
    }
}

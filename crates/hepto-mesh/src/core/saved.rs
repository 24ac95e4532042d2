//! What outlives the process, and its form on disk. The driver writes and reads the bytes.
//!
//! `hepto book v1`, 0; starts 4; attempt 1; flags 1 (bit 0: settled); members 2, each idle seconds 4, length 2, record;
//! statements 2, each length 2, statement; the first 8 bytes of the BLAKE2s-256 of all that.
//!
//! Among the statements some may be none. 0: seconds since 1970 when the book was written 8; for each member the seconds
//! without a session 4. 255: an overlay key that was replaced 32, and the seconds for which it still holds 4. 254: whether it is a
//! claim 1, and a statement of the log. 253: a master's identity 32 and name. 252: the last overlay key that worked 32, and 4 for
//! each key before it. Earlier programs pass over what is no statement, and nothing else in here may grow.
//!
//! The plain statements are what an earlier program should enforce after a rollback. They are read only if there is no log.

use std::time::Duration;

use blake2::{Blake2s256, Digest};

use crate::key::OverlayKey;
use crate::name::{ClusterName, NodeName};
use crate::record::{Record, Unverified};
use crate::statement::Statement;
use crate::wire::Reader;

const MAGIC: &[u8] = b"hepto book v1\0";
const SETTLED: u8 = 1;
/// In place of a statement's version.
const TIMES: u8 = 0;
const EARLIER_KEY: u8 = 255;
const LOGGED: u8 = 254;
const MASTER: u8 = 253;
const KEY_HISTORY: u8 = 252;
/// What an earlier release holds at most: four kinds for each of 256 names, a lock and a rotation.
const MAX_PLAIN_STATEMENTS: usize = 1026;
/// The year 2020: a clock that is behind that was never set.
pub(super) const SET: u64 = 1_577_836_800;

/// The bytes are not a book: not written by this program, or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the book is damaged; it is set aside and filled again by the other nodes, whose identities are pinned again"
)]
pub struct Damaged;

impl Damaged {
    /// The stable code of the error, as printed and documented.
    pub fn code(&self) -> &'static str {
        "E-MESH-BOOK"
    }
}

/// What outlives the process.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Saved {
    /// How often a core was made from this.
    pub starts: u32,
    /// Which of its possible overlay addresses this node uses.
    pub attempt: u8,
    /// Whether it keeps them from now on.
    pub settled: bool,
    /// Every node that has been met or vouched for: its identity is pinned. Of those with one IPv4 address, who has it comes
    /// first.
    pub members: Vec<SavedMember>,
    /// The latest valid statement of each kind and name: all that an earlier release reads and writes.
    pub statements: Vec<Statement>,
    /// The statement log.
    pub log: Vec<LoggedStatement>,
    /// The last known identity of each node that is or was a master.
    pub masters: Vec<(NodeName, [u8; 32])>,
    /// The overlay keys that this node has used.
    pub key_history: Option<KeyHistory>,
    /// Overlay keys that were replaced, and still let in members that are known.
    pub earlier_keys: Vec<EarlierKey>,
    /// When this was written, seconds since 1970 by the machine's clock; 0 where nobody said.
    pub written: u64,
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
    /// For how long it still holds, whole seconds of our running.
    pub left: Duration,
}

impl EarlierKey {
    fn encode(&self) -> Vec<u8> {
        [
            &[EARLIER_KEY][..],
            &self.key.as_bytes()[..],
            &seconds(self.left),
        ]
        .concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let key = OverlayKey::from_bytes(reader.array()?);
        let left = Duration::from_secs(reader.u32()?.into());
        Some(Self { key, left })
    }
}

/// A node that is known.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedMember {
    /// Its newest record.
    pub record: Record,
    /// Time of ours without contact with it, whole seconds.
    pub idle: Duration,
    /// Time without a session with it, whole seconds.
    pub unreached: Duration,
}

impl Saved {
    /// Counts in for how long nobody was reached since the node did not run, by the machine's clock. That is shown to people
    /// and decides nothing: a clock may be wrong.
    pub fn resume(&mut self, now: u64) {
        if self.written >= SET {
            let away = Duration::from_secs(now.saturating_sub(self.written));
            let members = self.members.iter_mut();
            members.for_each(|member| member.unreached += away);
        }
    }

    /// The bytes to write.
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
        let times = (self.written > 0).then(|| self.times());
        let logged =
            |it: &LoggedStatement| [&[LOGGED, it.is_claim.into()], it.statement.raw()].concat();
        let master = |(name, identity): &(NodeName, [u8; 32])| {
            [&[MASTER][..], identity, name.as_str().as_bytes()].concat()
        };
        let extensions: Vec<Vec<u8>> = (self.earlier_keys.iter().map(EarlierKey::encode))
            .chain(self.log.iter().map(logged))
            .chain(self.masters.iter().map(master))
            .chain(self.key_history.iter().map(KeyHistory::encode))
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
        let sum = Blake2s256::digest(&out);
        out.extend_from_slice(&sum[..8]);
        out
    }

    fn times(&self) -> Vec<u8> {
        let mut out = vec![TIMES];
        out.extend_from_slice(&self.written.to_be_bytes());
        for member in &self.members {
            out.extend_from_slice(&seconds(member.unreached));
        }
        out
    }

    /// Reads what [`Saved::encode`] wrote. Records and statements of another cluster are left out.
    pub fn decode(bytes: &[u8], cluster: &ClusterName) -> Result<Self, Damaged> {
        let (body, sum) = bytes.split_last_chunk::<8>().ok_or(Damaged)?;
        if Blake2s256::digest(body)[..8] != *sum {
            return Err(Damaged);
        }
        Self::read(body.strip_prefix(MAGIC).ok_or(Damaged)?, cluster).ok_or(Damaged)
    }

    fn read(body: &[u8], cluster: &ClusterName) -> Option<Self> {
        let mut reader = Reader::new(body);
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
                unreached: idle,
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
                statement => saved.statements.extend(Statement::open(statement, cluster)),
            }
        }
        reader.is_empty().then_some(saved)
    }

    fn set_times(&mut self, times: &[u8]) -> Option<()> {
        let (written, times) = times.split_first_chunk()?;
        self.written = u64::from_be_bytes(*written);
        let (times, _) = times.as_chunks();
        // Where a member was left out nobody knows whose is whose.
        if times.len() == self.members.len() {
            for (member, time) in self.members.iter_mut().zip(times) {
                member.unreached = Duration::from_secs(u32::from_be_bytes(*time).into());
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
            unreached: Duration::from_secs(88),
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
            masters: vec![("mars".parse().expect("a name"), [5; 32])],
            key_history: Some(KeyHistory {
                current: OverlayKey::from_bytes([8; 32]),
                retired: vec![[1; 4], [2; 4]],
            }),
            earlier_keys: vec![EarlierKey {
                key: OverlayKey::from_bytes([7; 32]),
                left: Duration::from_secs(99),
            }],
            written: SET,
        }
    }

    #[test]
    fn a_book_survives_the_disk_and_damage_is_seen() {
        let saved = sample();
        let bytes = saved.encode();
        assert_eq!(
            Saved::decode(&bytes, &testing::cluster()).expect("itself"),
            saved
        );
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(
                Saved::decode(&damaged, &testing::cluster()),
                Err(Damaged),
                "byte {at}"
            );
            assert_eq!(
                Saved::decode(&bytes[..at], &testing::cluster()),
                Err(Damaged),
                "cut to {at}"
            );
        }
    }

    #[test]
    fn times_go_on_while_the_node_does_not_run_if_the_clock_can_be_believed() {
        let times = |written, now| {
            let saved = Saved {
                written,
                ..sample()
            };
            let mut read = Saved::decode(&saved.encode(), &testing::cluster()).expect("a book");
            read.resume(now);
            let members = read.members.iter();
            members
                .map(|member| (member.idle.as_secs(), member.unreached.as_secs()))
                .collect::<Vec<_>>()
        };
        assert_eq!(times(SET, SET + 10), [(77, 98); 2]);
        assert_eq!(times(SET, SET - 10), [(77, 88); 2], "it went back");
        assert_eq!(times(5, SET), [(77, 88); 2], "it began in 1970");
        assert_eq!(times(0, SET), [(77, 77); 2], "of an earlier program");
        let statement = Statement::open(&sample().times(), &testing::cluster());
        statement.expect_err("earlier programs pass over it");
        let key = sample().earlier_keys[0].encode();
        Statement::open(&key, &testing::cluster()).expect_err("and over this");
    }

    #[test]
    fn another_clusters_members_are_left_out() {
        let read =
            Saved::decode(&sample().encode(), &"bases".parse().expect("a name")).expect("a book");
        assert_eq!(
            (read.starts, read.members.len(), read.statements.len()),
            (3, 0, 0)
        );
    }
}

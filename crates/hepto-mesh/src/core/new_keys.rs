//! Builds the peer stores with which nodes start after all of the cluster's keys were replaced.
//!
//! No key and no statement is carried over, since a stolen master may have signed anything. The
//! members' records are, so the nodes find each other without an anchor.

use std::time::Duration;

use hepto_base::name::{ClusterName, NodeName};

use super::peer_store_format::{LoggedStatement, Saved, SavedMember};
use super::succession::trust;
use crate::identity::Identity;
use crate::record::Record;
use crate::statement::{CLOSED, Content, Statement, StatementKind, Tail};

/// Later than the accepts, which have the lowest sequence.
const LOCK_SEQUENCE: u64 = 1 << 8;

impl Saved {
    /// Returns the store of a new master, without statements, given that in a snapshot and that of
    /// the node on its machine. Of the nodes that joined after the snapshot, it has only that one.
    pub fn for_new_master(snapshot: &Saved, local: &Saved, master: &NodeName) -> Saved {
        let trusts = [trust(snapshot), trust(local)];
        let mut saved = Saved {
            attempt: snapshot.attempt,
            settled: true,
            ..Saved::default()
        };
        let mut records: Vec<&Record> = local.own.iter().collect();
        for record in snapshot.records() {
            let content = record.content();
            if content.name == *master {
                saved.attempt = content.attempt;
            } else if records.iter().all(|known| known.name() != record.name())
                && trusts
                    .iter()
                    .all(|trust| trust.check_member(content, true).is_ok())
            {
                let newer = local.records().find(|other| {
                    other.name() == record.name()
                        && other.content().identity == content.identity
                        && other.content().version() > content.version()
                });
                records.push(newer.unwrap_or(record));
            }
        }
        saved
            .members
            .extend(records.into_iter().map(|record| SavedMember {
                record: record.clone(),
                idle: Duration::ZERO,
                unreachable: Duration::ZERO,
            }));
        saved
    }

    /// Starts the log: `signer` accepts the master's identity and the members, and locks the cluster.
    pub fn lock(
        &mut self,
        cluster: &ClusterName,
        master: &NodeName,
        identity: [u8; 32],
        signer: &Identity,
    ) {
        let accept = |record: &Record| Content::claim(record.name(), 1, record.content().identity);
        let mut decisions: Vec<_> = self.records().map(accept).collect();
        decisions.push(Content::claim(master, 1, identity));
        let tail = Tail {
            origin: Some([0; 4]),
            ..Tail::default()
        };
        decisions.push(Content {
            kind: StatementKind::Lock,
            sequence: LOCK_SEQUENCE,
            name: None,
            subject: CLOSED,
            tail: tail.encode(),
        });
        self.log
            .extend(decisions.into_iter().map(|content| LoggedStatement {
                statement: Statement::sign(content, cluster, signer),
                is_claim: false,
            }));
    }

    /// Returns the store of a surviving node that trusts this new master.
    #[must_use]
    pub fn with_new_master(mut self, master: &NodeName, identity: [u8; 32]) -> Saved {
        self.members.retain(|member| member.record.name() != master);
        Saved {
            starts: self.starts,
            attempt: self.attempt,
            settled: self.settled,
            members: self.members,
            masters: vec![(master.clone(), identity)],
            own: self.own,
            superseded_by: self.superseded_by,
            ..Saved::default()
        }
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.members
            .iter()
            .map(|member| &member.record)
            .chain(&self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{cluster, identity, record};

    fn store(own: &str, members: &[&str]) -> Saved {
        let members = members.iter().map(|name| SavedMember {
            record: record(name, 1, &[]),
            idle: Duration::ZERO,
            unreachable: Duration::ZERO,
        });
        Saved {
            own: Some(record(own, 1, &[])),
            members: members.collect(),
            ..Saved::default()
        }
    }

    #[test]
    fn neither_the_stolen_identity_nor_later_nodes_are_members() {
        let mars = "mars".parse().unwrap();
        let local = store("venus", &["mars", "pluto", "later"]);
        for snapshot in [
            store("mars", &["pluto"]),
            store("pluto", &["mars", "venus"]),
        ] {
            let mut saved = Saved::for_new_master(&snapshot, &local, &mars);
            saved.lock(&cluster(), &mars, identity(1).public(), &identity(1));
            let trust = trust(&saved);
            let is_member = |name: &str| {
                trust
                    .check_member(record(name, 1, &[]).content(), false)
                    .is_ok()
            };
            assert_eq!(
                ["venus", "pluto", "mars", "later"].map(is_member),
                [true, true, false, false]
            );
        }
    }
}

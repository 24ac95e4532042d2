//! The list of administrators: a set of grants and removals, in which a removal always wins. Any
//! two copies can be merged, in any order.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use base64::prelude::{BASE64_STANDARD, Engine};
use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::Authority;

/// Half of what a request may carry, so that concurrent additions still fit. A removal always
/// shrinks the list.
const MAX_LIST_BYTES: usize = 128 << 10;

/// The random number that identifies a grant. A name can be reused; this is not.
pub type GrantId = u64;

/// What an administrator may do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Everything in Kubernetes, and all remote commands.
    Cluster,
    /// Edit these namespaces.
    Namespaces(Vec<String>),
    /// Read the encrypted backups.
    Backups,
}

/// One administrator's access. It contains no secret.
// A later release may add a restriction, which must not be ignored.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Also the host part of the tunnel address.
    pub id: GrantId,
    /// The administrator's name.
    pub name: String,
    /// What it allows.
    pub scope: Scope,
    /// The WireGuard public key.
    pub public_key: [u8; 32],
    /// The result of [`token_digest`].
    pub token_digest: String,
    /// The nodes that accept the tunnel.
    pub gateways: Vec<NodeName>,
    /// The administrator who created it, or `root@MASTER`.
    pub added_by: String,
    /// Unix time.
    pub added_at: Timestamp,
    /// When the access ends.
    pub expires_at: Timestamp,
}

impl Grant {
    /// Returns the tunnel address, in the /64 of a node's overlay address.
    pub fn address(&self, overlay: Ipv6Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(overlay.to_bits() >> 64 << 64 | u128::from(self.id))
    }

    /// Digests are compared, so the timing reveals nothing about the token.
    pub(crate) fn has_token(&self, token: &str) -> bool {
        token_digest(token) == self.token_digest
    }
}

/// Returns the SHA-256 digest of a bearer token, in base64.
pub fn token_digest(token: &str) -> String {
    BASE64_STANDARD.encode(digest(&SHA256, token.as_bytes()))
}

/// A decision of a master.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    /// Adds an administrator.
    Grant(Grant),
    /// Revokes a grant permanently.
    Removal(GrantId),
}

/// An encoded [`Record`] with its MAC.
#[derive(Clone, Serialize, Deserialize)]
pub struct Entry {
    record: String,
    mac: String,
}

impl Entry {
    /// Encodes and authenticates a record.
    pub fn new(record: &Record, authority: &Authority) -> Entry {
        let record = serde_json::to_string(record).expect("a record is plain data");
        let mac = authority.mac(&record);
        Entry { record, mac }
    }
}

/// A copy of the list. A removal replaces its grant.
#[derive(Default)]
pub struct List(BTreeMap<GrantId, (Entry, Option<Grant>)>);

impl List {
    /// Adds the valid entries, and returns whether any was new. An agent has no `authority`, and
    /// must pass only what a master has sent.
    pub fn merge(&mut self, entries: Vec<Entry>, authority: Option<&Authority>) -> bool {
        let mut has_changed = false;
        for entry in entries {
            if authority.is_some_and(|keys| !keys.is_authentic(&entry.record, &entry.mac)) {
                continue;
            }
            let (id, grant) = match serde_json::from_str(&entry.record) {
                Ok(Record::Grant(grant)) => (grant.id, Some(grant)),
                Ok(Record::Removal(id)) => (id, None),
                Err(_) => continue,
            };
            if !self.0.contains_key(&id) || (grant.is_none() && self.grant(id).is_some()) {
                self.0.insert(id, (entry, grant));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns the entries, for storing or sending.
    pub fn entries(&self) -> Vec<Entry> {
        self.0.values().map(|(entry, _)| entry.clone()).collect()
    }

    /// Returns the grants that were not removed, including expired ones.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.0.values().filter_map(|(_, grant)| grant.as_ref())
    }

    /// Whether it is too large to be published with a new grant.
    pub fn is_oversized(&self) -> bool {
        !serde_json::to_vec(&self.entries()).is_ok_and(|json| json.len() <= MAX_LIST_BYTES)
    }

    pub(crate) fn grant(&self, id: GrantId) -> Option<&Grant> {
        self.0.get(&id)?.1.as_ref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{authority, grant_entry, removal_entry};

    #[test]
    fn removal_wins_in_any_order() {
        let entries = [grant_entry(1), removal_entry(1), grant_entry(2)];
        for order in [[0, 1, 2], [1, 0, 2], [2, 1, 0]] {
            let mut list = List::default();
            assert!(list.merge(
                order.map(|index| entries[index].clone()).into(),
                Some(&authority())
            ));
            assert!(!list.merge(entries.to_vec(), Some(&authority())));
            assert_eq!(list.grants().map(|grant| grant.id).collect::<Vec<_>>(), [2]);
        }
    }

    #[test]
    fn altered_foreign_and_unknown_entries_are_ignored() {
        let mut altered = grant_entry(1);
        altered.record = altered.record.replace("alice", "bob");
        let foreign = Entry::new(&Record::Removal(1), &Authority::new("acides", "other"));
        let record = grant_entry(1)
            .record
            .replace("\"id\"", "\"read_only\":true,\"id\"");
        let mac = authority().mac(&record);
        let entries = vec![altered, foreign, Entry { record, mac }];
        assert!(!List::default().merge(entries, Some(&authority())));
    }

    #[test]
    fn removals_make_room_in_a_full_list() {
        let mut list = List::default();
        list.merge((0..1000).map(grant_entry).collect(), None);
        assert!(list.is_oversized());
        list.merge((0..1000).map(removal_entry).collect(), None);
        assert!(!list.is_oversized());
    }
}

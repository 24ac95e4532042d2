//! The accepted overlay keys: the current one and, for a grace period after a rotation, earlier
//! ones. Those admit members that have not received the rotation yet.

use std::time::{Duration, Instant};

use crate::key_derivation::{DerivedKeys, OverlayKey};
use crate::revoke_accept_lock::KeyInfo;
use crate::seal::Seal;

/// Max keys that are accepted at once.
const MAX_KEYS: usize = 5;
/// Maximum time for which gossip keeps encrypting with the previous key while connected members
/// lack the new one.
const GOSSIP_SWITCH_TIMEOUT: Duration = Duration::from_secs(600);

struct Entry {
    keys: DerivedKeys,
    seal: Seal,
    /// Expiry; `None` for the current key.
    until: Option<Instant>,
}

impl Entry {
    fn new(keys: DerivedKeys, until: Option<Instant>) -> Self {
        let seal = Seal::new(&keys);
        Self { keys, seal, until }
    }
}

/// The accepted keys, newest first.
pub(super) struct Keyring {
    entries: Vec<Entry>,
    /// Deadline for gossip to switch to the newest key; `None` if it already has.
    gossip_switch_at: Option<Instant>,
}

impl Keyring {
    /// Creates a keyring with one key.
    pub fn new(keys: DerivedKeys) -> Self {
        Self {
            entries: vec![Entry::new(keys, None)],
            gossip_switch_at: None,
        }
    }

    /// Returns the current key.
    pub fn newest(&self) -> &DerivedKeys {
        &self.entries[0].keys
    }

    /// Whether earlier keys are still accepted.
    pub fn is_rotating(&self) -> bool {
        self.entries.len() > 1
    }

    /// Returns all accepted keys, newest first.
    pub fn keys(&self) -> impl Iterator<Item = &OverlayKey> {
        self.entries.iter().map(|entry| entry.keys.overlay())
    }

    /// Returns the IDs of all accepted keys.
    pub fn ids(&self) -> impl Iterator<Item = u8> {
        self.entries.iter().map(|entry| entry.keys.key_id)
    }

    /// Returns the two key IDs that fit in a record: the two newest, or the only one twice.
    pub fn record_key_ids(&self) -> [u8; 2] {
        let newest = self.newest().key_id;
        [newest, self.ids().nth(1).unwrap_or(newest)]
    }

    /// Returns the newest key whose ID is in `theirs`, or else the current key.
    pub fn common(&self, theirs: [u8; 2]) -> &DerivedKeys {
        let mut entries = self.entries.iter();
        let common = entries.find(|entry| theirs.contains(&entry.keys.key_id));
        &common.unwrap_or(&self.entries[0]).keys
    }

    /// Returns the cipher for this key ID, or for the current key if that one has expired.
    pub fn seal(&self, id: u8) -> &Seal {
        let mut entries = self.entries.iter();
        let matching = entries.find(|entry| entry.keys.key_id == id);
        &matching.unwrap_or(&self.entries[0]).seal
    }

    /// Decrypts a datagram. Returns the key ID and the body.
    pub fn open(&self, datagram: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut entries = self.entries.iter();
        entries.find_map(|entry| Some((entry.keys.key_id, entry.seal.open(datagram)?)))
    }

    /// Makes `keys` current. The previous key stays valid until `until`; older ones keep their
    /// expiry.
    pub fn replace(&mut self, keys: DerivedKeys, until: Instant, now: Instant) {
        self.entries[0].until.get_or_insert(until);
        self.entries
            .retain(|entry| entry.keys.overlay() != keys.overlay());
        self.entries.insert(0, Entry::new(keys, None));
        self.gossip_switch_at = Some(now + GOSSIP_SWITCH_TIMEOUT);
        self.expire(now);
    }

    /// Accepts an earlier key until `until`.
    pub fn allow(&mut self, keys: DerivedKeys, until: Instant) {
        match self
            .entries
            .iter_mut()
            .find(|entry| entry.keys.overlay() == keys.overlay())
        {
            Some(Entry { until: known, .. }) => *known = known.map(|known| known.min(until)),
            None => self.entries.push(Entry::new(keys, Some(until))),
        }
    }

    /// Removes expired keys. Returns whether there were any.
    pub fn expire(&mut self, now: Instant) -> bool {
        let before = self.entries.len();
        self.entries
            .retain(|entry| entry.until.is_none_or(|until| now < until));
        self.entries.truncate(MAX_KEYS);
        if !self.is_rotating() {
            self.gossip_switch_at = None;
        }
        self.entries.len() != before
    }

    /// Returns the next key expiry or gossip deadline.
    pub fn due(&self) -> Option<Instant> {
        let expiries = self.entries.iter().filter_map(|entry| entry.until);
        expiries.chain(self.gossip_switch_at).min()
    }

    /// Whether gossip still encrypts with the previous key.
    pub fn gossip_uses_previous_key(&self) -> bool {
        self.gossip_switch_at.is_some()
    }

    /// Switches gossip to the newest key if all peers have it or the deadline has passed. Returns
    /// whether it switched.
    pub fn promote_gossip_key(&mut self, all_have_key: bool, now: Instant) -> bool {
        let due = self
            .gossip_switch_at
            .filter(|at| all_have_key || *at <= now);
        if due.is_some() {
            self.gossip_switch_at = None;
        }
        due.is_some()
    }

    /// Returns the gossip keys. The first is the primary key, which encrypts.
    pub fn gossip(&self) -> Vec<[u8; 32]> {
        let mut keys: Vec<[u8; 32]> = self.entries.iter().map(|entry| entry.keys.gossip).collect();
        if self.gossip_uses_previous_key() {
            keys.swap(0, 1);
        }
        keys
    }

    /// Returns the earlier keys with their remaining lifetimes.
    pub fn earlier(&self, now: Instant) -> impl Iterator<Item = (OverlayKey, Duration)> {
        let earlier = self
            .entries
            .iter()
            .filter_map(|entry| Some((entry, entry.until?)));
        earlier.map(move |(entry, until)| {
            let remaining = until.saturating_duration_since(now);
            (entry.keys.overlay().clone(), remaining)
        })
    }

    /// Facts from which commands build their statements.
    pub fn facts(&self) -> impl Iterator<Item = KeyInfo> {
        self.entries.iter().map(|entry| KeyInfo {
            digest: entry.keys.overlay().short_digest(),
            id: entry.keys.key_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    fn keys(number: u8) -> DerivedKeys {
        OverlayKey::from_bytes([number; 32]).derive(&testing::cluster())
    }

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn earlier_keys_expire_individually() {
        let now = testing::now();
        let mut ring = Keyring::new(keys(1));
        assert_eq!(ring.record_key_ids(), [keys(1).key_id; 2]);
        ring.replace(keys(2), now + 2 * HOUR, now);
        ring.replace(keys(3), now + 5 * HOUR, now + HOUR);
        assert_eq!(
            ring.record_key_ids(),
            [3, 2].map(|number| keys(number).key_id)
        );
        for (number, is_accepted) in [(1, true), (2, true), (3, true), (4, false)] {
            let datagram = Seal::new(&keys(number)).seal(&[0; 40], [0; 24]);
            let opened = ring.open(&datagram);
            assert_eq!(
                opened.is_some_and(|(id, _)| id == keys(number).key_id),
                is_accepted
            );
        }
        assert_eq!(ring.due(), Some(now + HOUR + GOSSIP_SWITCH_TIMEOUT));
        assert!(!ring.expire(now + HOUR) && ring.expire(now + 2 * HOUR));
        assert_eq!(ring.ids().count(), 2);
        assert!(ring.expire(now + 5 * HOUR) && !ring.is_rotating());
        assert_eq!((ring.newest().key_id, ring.due()), (keys(3).key_id, None));
    }

    #[test]
    fn peers_use_the_newest_common_key() {
        let now = testing::now();
        let mut ring = Keyring::new(keys(1));
        ring.replace(keys(2), now + HOUR, now);
        let common = |theirs: [u8; 2]| ring.common(theirs.map(|number| keys(number).key_id)).key_id;
        assert_eq!(common([1, 1]), keys(1).key_id);
        assert_eq!(common([2, 1]), keys(2).key_id);
        assert_eq!(common([3, 2]), keys(2).key_id);
        assert_eq!(common([3, 3]), keys(2).key_id);
    }

    #[test]
    fn gossip_switches_when_all_peers_have_the_key() {
        let now = testing::now();
        let mut ring = Keyring::new(keys(1));
        assert!(!ring.promote_gossip_key(true, now));
        ring.replace(keys(2), now + HOUR, now);
        assert_eq!(ring.gossip(), [1, 2].map(|number| keys(number).gossip));
        assert!(!ring.promote_gossip_key(false, now));
        assert!(ring.promote_gossip_key(true, now) && !ring.promote_gossip_key(true, now));
        assert_eq!(ring.gossip(), [2, 1].map(|number| keys(number).gossip));
        ring.replace(keys(3), now + HOUR, now);
        assert!(
            ring.promote_gossip_key(false, now + GOSSIP_SWITCH_TIMEOUT),
            "switches after the timeout"
        );
    }
}

//! The overlay keys that hold: the one in force, and after a rotation for a while those before it, by which members are known
//! that have not heard of it.

use std::time::{Duration, Instant};

use crate::key::{Derived, OverlayKey};
use crate::order::HeldKey;
use crate::seal::Seal;

/// Max keys that hold at once.
const MAX_KEYS: usize = 5;
/// Until then gossip speaks under the key before, for members that are reached and have the new one not yet.
const GOSSIP_WAITS: Duration = Duration::from_secs(600);

struct Held {
    keys: Derived,
    seal: Seal,
    /// When it ends; `None` for the one in force.
    until: Option<Instant>,
}

impl Held {
    fn new(keys: Derived, until: Option<Instant>) -> Self {
        let seal = Seal::new(&keys);
        Self { keys, seal, until }
    }
}

/// All of them, the newest first.
pub(super) struct Keyring {
    held: Vec<Held>,
    /// When gossip speaks under the newest key, whoever lacks it; `None`: it does.
    gossip_at: Option<Instant>,
}

impl Keyring {
    /// With one key.
    pub fn new(keys: Derived) -> Self {
        Self {
            held: vec![Held::new(keys, None)],
            gossip_at: None,
        }
    }

    /// The one in force.
    pub fn newest(&self) -> &Derived {
        &self.held[0].keys
    }

    /// Whether earlier ones hold beside it.
    pub fn is_rotating(&self) -> bool {
        self.held.len() > 1
    }

    /// All keys that hold, the newest first.
    pub fn keys(&self) -> impl Iterator<Item = &OverlayKey> {
        self.held.iter().map(|held| held.keys.overlay())
    }

    /// The numbers on the wire of all that hold.
    pub fn ids(&self) -> impl Iterator<Item = u8> {
        self.held.iter().map(|held| held.keys.key_id)
    }

    /// The numbers of the two newest, or that of the only one twice: what a record has room for.
    pub fn in_record(&self) -> [u8; 2] {
        let newest = self.newest().key_id;
        [newest, self.ids().nth(1).unwrap_or(newest)]
    }

    /// The newest that a node has too which accepts `theirs`, else the one in force.
    pub fn common(&self, theirs: [u8; 2]) -> &Derived {
        let mut held = self.held.iter();
        let common = held.find(|held| theirs.contains(&held.keys.key_id));
        &common.unwrap_or(&self.held[0]).keys
    }

    /// What seals under the key with this number, or under the one in force where it holds no more.
    pub fn seal(&self, id: u8) -> &Seal {
        let mut held = self.held.iter();
        let meant = held.find(|held| held.keys.key_id == id);
        &meant.unwrap_or(&self.held[0]).seal
    }

    /// The body of a datagram, and under which key it came.
    pub fn open(&self, datagram: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut held = self.held.iter();
        held.find_map(|held| Some((held.keys.key_id, held.seal.open(datagram)?)))
    }

    /// Has `keys` be in force. The one before holds beside it until `until`, and so do earlier ones as long as they did.
    pub fn replace(&mut self, keys: Derived, until: Instant, now: Instant) {
        self.held[0].until.get_or_insert(until);
        self.held
            .retain(|held| held.keys.overlay() != keys.overlay());
        self.held.insert(0, Held::new(keys, None));
        self.gossip_at = Some(now + GOSSIP_WAITS);
        self.expire(now);
    }

    /// Has an earlier key hold beside the one in force, until then.
    pub fn allow(&mut self, keys: Derived, until: Instant) {
        match self
            .held
            .iter_mut()
            .find(|held| held.keys.overlay() == keys.overlay())
        {
            Some(Held { until: known, .. }) => *known = known.map(|known| known.min(until)),
            None => self.held.push(Held::new(keys, Some(until))),
        }
    }

    /// Ends what is over. Says whether there was any.
    pub fn expire(&mut self, now: Instant) -> bool {
        let before = self.held.len();
        self.held
            .retain(|held| held.until.is_none_or(|until| now < until));
        self.held.truncate(MAX_KEYS);
        if !self.is_rotating() {
            self.gossip_at = None;
        }
        self.held.len() != before
    }

    /// When something ends, or gossip waits no longer.
    pub fn due(&self) -> Option<Instant> {
        let ends = self.held.iter().filter_map(|held| held.until);
        ends.chain(self.gossip_at).min()
    }

    /// Whether gossip speaks under the key before the newest.
    pub fn is_gossip_behind(&self) -> bool {
        self.gossip_at.is_some()
    }

    /// Has gossip speak under the newest key if `everyone` has it, or waited for long enough. Says whether that is new.
    pub fn settle_gossip(&mut self, everyone: bool, now: Instant) -> bool {
        let due = self.gossip_at.filter(|at| everyone || *at <= now);
        if due.is_some() {
            self.gossip_at = None;
        }
        due.is_some()
    }

    /// Gossip's keys: what it speaks under comes first.
    pub fn gossip(&self) -> Vec<[u8; 32]> {
        let mut keys: Vec<[u8; 32]> = self.held.iter().map(|held| held.keys.gossip).collect();
        if self.is_gossip_behind() {
            keys.swap(0, 1);
        }
        keys
    }

    /// The earlier ones, and for how long each still holds.
    pub fn earlier(&self, now: Instant) -> impl Iterator<Item = (OverlayKey, Duration)> {
        let earlier = self
            .held
            .iter()
            .filter_map(|held| Some((held, held.until?)));
        earlier.map(move |(held, until)| {
            let left = until.saturating_duration_since(now);
            (held.keys.overlay().clone(), left)
        })
    }

    /// What an administrator's orders depend on.
    pub fn facts(&self) -> impl Iterator<Item = HeldKey> {
        self.held.iter().map(|held| HeldKey {
            digest: held.keys.overlay().short_digest(),
            id: held.keys.key_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    fn keys(number: u8) -> Derived {
        OverlayKey::from_bytes([number; 32]).derive(&testing::cluster())
    }

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn earlier_keys_end_each_at_its_time() {
        let now = testing::now();
        let mut ring = Keyring::new(keys(1));
        assert_eq!(ring.in_record(), [keys(1).key_id; 2]);
        ring.replace(keys(2), now + 2 * HOUR, now);
        ring.replace(keys(3), now + 5 * HOUR, now + HOUR);
        assert_eq!(ring.in_record(), [3, 2].map(|number| keys(number).key_id));
        for (number, holds) in [(1, true), (2, true), (3, true), (4, false)] {
            let datagram = Seal::new(&keys(number)).seal(&[0; 40], [0; 24]);
            let opened = ring.open(&datagram);
            assert_eq!(
                opened.is_some_and(|(id, _)| id == keys(number).key_id),
                holds
            );
        }
        assert_eq!(ring.due(), Some(now + HOUR + GOSSIP_WAITS));
        assert!(!ring.expire(now + HOUR) && ring.expire(now + 2 * HOUR));
        assert_eq!(ring.ids().count(), 2);
        assert!(ring.expire(now + 5 * HOUR) && !ring.is_rotating());
        assert_eq!((ring.newest().key_id, ring.due()), (keys(3).key_id, None));
    }

    #[test]
    fn two_nodes_speak_under_the_newest_key_that_both_have() {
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
    fn gossip_follows_when_all_can_hear_it() {
        let now = testing::now();
        let mut ring = Keyring::new(keys(1));
        assert!(!ring.settle_gossip(true, now));
        ring.replace(keys(2), now + HOUR, now);
        assert_eq!(ring.gossip(), [1, 2].map(|number| keys(number).gossip));
        assert!(!ring.settle_gossip(false, now));
        assert!(ring.settle_gossip(true, now) && !ring.settle_gossip(true, now));
        assert_eq!(ring.gossip(), [2, 1].map(|number| keys(number).gossip));
        ring.replace(keys(3), now + HOUR, now);
        assert!(
            ring.settle_gossip(false, now + GOSSIP_WAITS),
            "it waits no longer"
        );
    }
}

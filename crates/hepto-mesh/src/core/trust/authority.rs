//! The keys that may sign: the operator key if the config names one, else each master's identity.

use std::collections::{BTreeMap, BTreeSet};

use super::log::Key;
use crate::identity::digest;
use hepto_base::name::NodeName;

#[derive(Debug, Default)]
pub struct Authorities {
    operator: Option<[u8; 20]>,
    masters: Vec<NodeName>,
    /// The last known identity of every name that is or was a master's here.
    pins: BTreeMap<NodeName, Key>,
    current: BTreeSet<Key>,
}

impl Authorities {
    pub fn new(
        operator: Option<[u8; 20]>,
        masters: Vec<NodeName>,
        pins: Vec<(NodeName, Key)>,
    ) -> Self {
        Self {
            operator,
            masters,
            pins: pins.into_iter().collect(),
            current: BTreeSet::new(),
        }
    }

    pub fn contains(&self, key: &Key) -> bool {
        match &self.operator {
            Some(operator) => digest(key) == *operator,
            None => self.current.contains(key),
        }
    }

    /// Whether the key was a master's here. With an operator key, masters never count.
    pub fn was_master(&self, key: &Key) -> bool {
        self.operator.is_none() && self.pins.values().any(|pin| pin == key)
    }

    /// Whether this node can recognize every signer.
    pub fn is_complete(&self) -> bool {
        self.operator.is_some()
            || self
                .masters
                .iter()
                .all(|master| self.pins.contains_key(master))
    }

    pub fn pins(&self) -> Vec<(NodeName, Key)> {
        self.pins.clone().into_iter().collect()
    }

    /// Resolves the masters' names. `known` gives a member's identity; for a master that is no
    /// member here, `keeps` decides whether its pin still counts. Returns whether anything changed.
    pub fn resolve(
        &mut self,
        known: impl Fn(&NodeName) -> Option<Key>,
        keeps: impl Fn(&NodeName, &Key) -> bool,
    ) -> bool {
        let mut current = BTreeSet::new();
        if self.operator.is_none() {
            for name in &self.masters {
                let pinned = || self.pins.get(name).copied().filter(|pin| keeps(name, pin));
                if let Some(identity) = known(name).or_else(pinned) {
                    self.pins.insert(name.clone(), identity);
                    current.insert(identity);
                }
            }
        }
        let previous = std::mem::replace(&mut self.current, current);
        previous != self.current
    }
}

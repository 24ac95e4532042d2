//! A copy of the known nodes, for readers that must not block on the core.

use std::collections::BTreeMap;

use crate::record::{Record, Sequence};
use hepto_base::name::NodeName;

/// The known nodes, for gossip's checks. Read-only, and never older than the last
/// [`super::Output::Roster`].
#[derive(Debug)]
pub struct Roster {
    members: BTreeMap<NodeName, Known>,
}

#[derive(Debug)]
struct Known {
    identity: [u8; 32],
    sequence: Sequence,
}

impl Roster {
    pub(super) fn of<'a>(records: impl Iterator<Item = &'a Record>) -> Self {
        let known = |record: &Record| {
            let content = record.content();
            let known = Known {
                identity: content.identity,
                sequence: content.sequence,
            };
            (content.name.clone(), known)
        };
        Self {
            members: records.map(known).collect(),
        }
    }

    /// Every other node: its name, pinned identity and the sequence of its newest record.
    pub fn known(&self) -> impl Iterator<Item = (&NodeName, [u8; 32], Sequence)> {
        let members = self.members.iter();
        members.map(|(name, known)| (name, known.identity, known.sequence))
    }
}

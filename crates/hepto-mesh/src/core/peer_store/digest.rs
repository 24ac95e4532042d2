//! The digest that nodes compare during anti-entropy, and the objects that its items refer to.

use blake2::{Blake2s256, Digest};
use hepto_base::name::NodeName;

use crate::record::Record;
use crate::seal::message::Item;
use crate::statement::{Statement, StatementKind};

/// Hash of a name in digests.
pub(crate) fn name_hash(name: Option<&NodeName>) -> u64 {
    let hash = Blake2s256::digest(name.map_or("", |name| name.as_str()));
    u64::from_be_bytes(*hash.first_chunk().expect("hash has 32 bytes"))
}

/// Summary of all objects that we vouch for, including our own record.
#[derive(Debug, Default)]
pub(crate) struct StoreDigest {
    /// In ascending order.
    pub items: Vec<Item>,
    /// BLAKE2s-256 over the items: two nodes with the same hash have nothing to exchange.
    pub hash: [u8; 32],
}

impl StoreDigest {
    pub(super) fn new(items: impl Iterator<Item = Item>) -> Self {
        let mut items: Vec<Item> = items.collect();
        items.sort_unstable();
        let mut hasher = Blake2s256::new_with_prefix(b"hepto v1 book\0");
        for item in &items {
            hasher.update(item.hash.to_be_bytes());
            hasher.update([item.kind]);
            hasher.update(item.sequence.to_be_bytes());
        }
        let hash = hasher.finalize().into();
        Self { items, hash }
    }
}

/// A signed object of either kind.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Object<'a> {
    /// A node's description of itself.
    Record(&'a Record),
    /// A decision of the operator.
    Statement(&'a Statement),
}

impl Object<'_> {
    /// Sort key for sending: what an object depends on comes before it. A master's record comes
    /// before its statements, and a lock after its accepts.
    pub fn send_order(&self) -> (u8, u8) {
        match self {
            Object::Record(_) => (0, 0),
            Object::Statement(statement) => match statement.content().kind {
                StatementKind::Invite => (1, 0),
                kind => (2, kind as u8),
            },
        }
    }
}

//! memberlist's callbacks. They run under its write lock, in tasks that may be aborted, so each one
//! only reads a copy or pushes to a channel and never blocks.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hepto_base::sync::lock;
use memberlist::delegate::{
    AliveDelegate, ConflictDelegate, Delegate, EventDelegate, MergeDelegate, NodeDelegate,
    PingDelegate,
};
use memberlist::proto::{Meta, NodeState};
use smol_str::SmolStr;
use tokio::sync::{mpsc, watch};

use super::{Counters, RecordInfo, Settings, View};
use hepto_base::name::NodeName;

/// Number of verification results, positive or negative, at which the cache is cleared.
const MAX_CACHED_RECORDS: usize = 1024;
/// Limit for names that are not in the view, per memberlist instance. Equals the maximum cluster
/// size; a malicious member could invent more.
const MAX_UNKNOWN_NAMES: usize = 256;

type Member = Arc<NodeState<SmolStr, SocketAddr>>;

/// A message from a callback to the session.
#[derive(Debug)]
pub(super) enum Notification {
    /// A record newer than the view's.
    Record(Bytes),
    /// A member joined or left.
    MembersChanged,
}

/// The reason for rejecting an alive message. memberlist logs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Veto {
    #[error("its record does not verify")]
    Record,
    #[error("its record is another node's")]
    Name,
    #[error("its address does not match its name")]
    Address,
    #[error("another identity is pinned to its name")]
    Identity,
    #[error("its record is older than the one we hold")]
    Outdated,
    #[error("it has our name")]
    OwnName,
    #[error("too many new names")]
    TooManyUnknown,
}

pub(super) struct Callbacks {
    settings: Arc<Settings>,
    view: watch::Receiver<View>,
    notifications: mpsc::Sender<Notification>,
    counters: Arc<Counters>,
    /// Verification results by raw record, so that each signature is checked only once.
    cache: Mutex<HashMap<Bytes, Option<RecordInfo>>>,
    /// Names that were admitted although they are not in the view.
    unknown_names: Mutex<HashSet<NodeName>>,
}

impl Callbacks {
    pub(super) fn new(
        settings: Arc<Settings>,
        view: watch::Receiver<View>,
        notifications: mpsc::Sender<Notification>,
        counters: Arc<Counters>,
    ) -> Self {
        Callbacks {
            settings,
            view,
            notifications,
            counters,
            cache: Mutex::default(),
            unknown_names: Mutex::default(),
        }
    }

    fn notify(&self, notification: Notification) {
        if self.notifications.try_send(notification).is_err() {
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn verify_cached(&self, meta: &[u8]) -> Option<RecordInfo> {
        // A panic in the verifier leaves the map consistent, so poisoning can be ignored.
        let mut cache = lock(&self.cache);
        if let Some(info) = cache.get(meta) {
            return info.clone();
        }
        let info = (self.settings.verifier)(meta);
        if cache.len() >= MAX_CACHED_RECORDS {
            cache.clear();
        }
        cache.insert(Bytes::copy_from_slice(meta), info.clone());
        info
    }

    fn admit_unknown(&self, name: &NodeName) -> bool {
        let mut unknown_names = lock(&self.unknown_names);
        unknown_names.contains(name)
            || (unknown_names.len() < MAX_UNKNOWN_NAMES && unknown_names.insert(name.clone()))
    }

    /// Validates an alive message against the view and forwards a newer record to the core.
    fn validate(&self, node: &NodeState<SmolStr, SocketAddr>) -> Result<(), Veto> {
        if node.id() == self.settings.name.as_str() {
            // This node's own announcement, or an echo of it. memberlist refutes a false echo by
            // itself, but with a different address it would only report a conflict.
            return if *node.address() == self.view.borrow().bind {
                Ok(())
            } else {
                Err(Veto::OwnName)
            };
        }
        let info = self
            .verify_cached(node.meta().as_bytes())
            .ok_or(Veto::Record)?;
        if info.name.as_str() != node.id() {
            return Err(Veto::Name);
        }
        if info.address != *node.address() {
            return Err(Veto::Address);
        }
        let newer = match self.view.borrow().known.get(&info.name) {
            Some(known) if known.identity != info.identity => return Err(Veto::Identity),
            Some(known) if info.sequence < known.sequence => return Err(Veto::Outdated),
            Some(known) => info.sequence > known.sequence,
            None if self.admit_unknown(&info.name) => true,
            None => return Err(Veto::TooManyUnknown),
        };
        if newer {
            self.notify(Notification::Record(Bytes::copy_from_slice(
                node.meta().as_bytes(),
            )));
        }
        Ok(())
    }
}

impl AliveDelegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;
    type Error = Veto;

    async fn notify_alive(&self, node: Member) -> Result<(), Veto> {
        self.validate(&node).inspect_err(|_| {
            self.counters.vetoed.fetch_add(1, Ordering::Relaxed);
        })
    }
}

impl NodeDelegate for Callbacks {
    async fn node_meta(&self, limit: usize) -> Meta {
        let record = self.view.borrow().record.clone();
        debug_assert!(record.len() <= limit, "a record is at most 480 bytes");
        Meta::try_from(record).unwrap_or_default()
    }

    async fn notify_message(&self, _: Cow<'_, [u8]>) {}
}

impl EventDelegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;

    async fn notify_join(&self, _: Member) {
        self.notify(Notification::MembersChanged);
    }

    async fn notify_leave(&self, _: Member) {
        self.notify(Notification::MembersChanged);
    }

    async fn notify_update(&self, _: Member) {}
}

impl MergeDelegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;
    type Error = Veto;

    /// Members are validated individually in `notify_alive`, so that an invalid one does not cause
    /// the others to be rejected.
    async fn notify_merge(&self, _: Arc<[NodeState<SmolStr, SocketAddr>]>) -> Result<(), Veto> {
        Ok(())
    }
}

impl ConflictDelegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;

    /// Nothing to do: an address that does not match the name has already been vetoed.
    async fn notify_conflict(&self, _: Member, _: Member) {}
}

impl PingDelegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;

    async fn ack_payload(&self) -> Bytes {
        Bytes::new()
    }

    async fn notify_ping_complete(&self, _: Member, _: Duration, _: Bytes) {
        self.counters.acks.fetch_add(1, Ordering::Relaxed);
    }
}

impl Delegate for Callbacks {
    type Id = SmolStr;
    type Address = SocketAddr;
}

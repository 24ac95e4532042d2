//! Keeps a cluster connected after its only master, usually also its anchor, was restored at an
//! address that no config names.

use std::net::SocketAddr;
use std::time::Instant;

use super::Core;
use super::peer_state::PeerState;
use super::peer_store::Entry;
use crate::generation;

impl Core {
    /// Whether the only master has a logical generation.
    pub(super) fn has_restored_master(&self) -> bool {
        let [master] = &self.settings.masters[..] else {
            return false;
        };
        let record = self
            .store
            .get(master)
            .map_or(self.store.own(), |entry| &entry.record);
        generation::is_logical(record.content().restored())
    }

    /// Whether this node has peers after such a restore, and none of them is an anchor.
    pub(super) fn runs_without_anchor(&self, now: Instant) -> bool {
        let is_anchor = |state: &PeerState| {
            self.anchors
                .addresses()
                .any(|address| state.endpoint == Some(address))
        };
        let mut live = self.membership.live(now).peekable();
        self.has_restored_master() && live.peek().is_some() && !live.any(is_anchor)
    }

    /// Whether an unresponsive anchor was presumably the lost machine: no member has its addresses.
    pub(super) fn is_obsolete_anchor(&self, addresses: &[SocketAddr], now: Instant) -> bool {
        let has_address = |entry: &Entry| {
            addresses
                .iter()
                .any(|address| entry.record.content().has_endpoint(*address))
        };
        self.has_restored_master()
            && self.membership.live(now).next().is_some()
            && !self.store.entries().any(has_address)
    }
}

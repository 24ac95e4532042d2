//! Polls and resolves the anchors, and reports when none responds.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{ANCHOR_TIMEOUT, ISOLATED_INTERVAL, RECENT_LOSS_WINDOW, SUSPECT_INTERVAL};
use crate::anchor::Anchor;
use crate::core::peer_state::PeerState;
use crate::core::peer_store::Entry;
use crate::core::{Core, Effect, Notice, Output};

/// Interval between checks for anchors that are due for a poll.
const ANCHORS_INTERVAL: Duration = Duration::from_secs(15);

/// Interval for resolving the anchors' names: normally, and after one or all became unresponsive.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(300);
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(15);

impl Core {
    pub(super) fn poll_anchors(&mut self, now: Instant) {
        let has_lost_peer = self.membership.has_lost_any(RECENT_LOSS_WINDOW, now);
        if has_lost_peer && let Some(polled) = self.schedule.anchors_polled {
            let soon = polled + SUSPECT_INTERVAL;
            self.schedule.anchors_at = self.schedule.anchors_at.min(soon);
        }
        if now < self.schedule.anchors_at {
            return;
        }
        self.schedule.anchors_polled = Some(now);
        let isolated = self.is_isolated();
        let interval = if isolated {
            ISOLATED_INTERVAL
        } else {
            ANCHORS_INTERVAL
        };
        self.schedule.anchors_at = now + self.jitter(interval);
        // A healthy session counts as a response.
        let healthy = self
            .membership
            .live(now)
            .filter(|state| state.is_healthy(now));
        let endpoints: Vec<SocketAddr> = healthy.filter_map(|state| state.endpoint).collect();
        for address in endpoints {
            self.on_anchor_response(address, now);
        }
        for address in self.anchors.due(isolated || has_lost_peer, now) {
            if self.endpoints.is_reachable(address) {
                let is_connected = self
                    .membership
                    .live(now)
                    .any(|state| self.publishes(state, address));
                self.anchors.on_request(address, is_connected, now);
                self.send_hello(address, false, now);
            }
        }
    }

    /// Whether a peer's record has this endpoint.
    pub(super) fn publishes(&self, state: &PeerState, address: SocketAddr) -> bool {
        let entry = self.store.get(&state.peer.name);
        entry.is_some_and(|entry| entry.record.content().has_endpoint(address))
    }

    /// Reports once that no anchor responds.
    pub(super) fn report_unresponsive_anchors(&mut self, now: Instant) {
        // This runs after every input, so the check that scans the whole store comes last.
        if !self.is_isolated() || self.anchors.any_responsive(now) {
            self.schedule.anchors_unanswered_since = None;
            return;
        }
        let anchors = self.other_anchors(now);
        if anchors.is_empty() {
            self.schedule.anchors_unanswered_since = None;
            return;
        }
        let since = *self.schedule.anchors_unanswered_since.get_or_insert(now);
        if now.saturating_duration_since(since) >= ANCHOR_TIMEOUT && !self.schedule.anchors_reported
        {
            self.schedule.anchors_reported = true;
            let foreign = self.schedule.anchor_has_foreign_key;
            self.outputs.push_back(Output::Effect(Effect::Notice(
                Notice::AnchorsUnresponsive { anchors, foreign },
            )));
        }
    }

    /// Returns the anchors other than this node. A master's only anchor is assumed to be the master
    /// itself unless another node lists that address, because without hairpinning nothing could
    /// confirm it.
    fn other_anchors(&self, now: Instant) -> Vec<Anchor> {
        let is_master = self.settings.first_master() == Some(&self.settings.node);
        let is_sole_anchor =
            is_master && self.settings.anchors.len() == 1 && !self.schedule.anchor_has_foreign_key;
        let claims = |entry: &Entry, address| entry.record.content().has_endpoint(address);
        let claimed = |address| self.store.entries().any(|entry| claims(entry, address));
        if is_sole_anchor && !self.anchors.addresses().any(claimed) {
            return Vec::new();
        }
        let is_own = |address| self.is_own_endpoint(address);
        self.anchors
            .others(is_own, |address| self.lacks_family(address, now))
    }

    /// Returns the time of the next name resolution. It is earlier when an anchor becomes
    /// unresponsive, because the anchor may have moved.
    pub(super) fn resolve_at(&self, now: Instant) -> Instant {
        let has_lost_one = || {
            let is_own = |address| self.is_own_endpoint(address);
            self.anchors.has_recently_lost_name(is_own, now)
        };
        let lacks_family = |address| self.lacks_family(address, now);
        let is_unresponsive =
            !self.anchors.any_responsive(now) && self.anchors.any_usable(lacks_family);
        let interval = if is_unresponsive && !self.runs_without_anchor(now) || has_lost_one() {
            RESOLVE_RETRY_INTERVAL
        } else {
            RESOLVE_INTERVAL
        };
        self.schedule.resolved.map_or(now, |at| at + interval)
    }

    pub(super) fn resolve(&mut self, now: Instant) {
        if self.anchors.need_resolver() && now >= self.resolve_at(now) {
            self.schedule.resolved = Some(now);
            self.outputs
                .push_back(Output::Effect(Effect::ResolveAnchors));
        }
    }
}

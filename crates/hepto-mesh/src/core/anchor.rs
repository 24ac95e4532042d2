//! Tracks the anchors' resolved addresses and whether they respond.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::report::{AnchorReport, AnchorState};
use crate::anchor::Anchor;
use crate::wire::canonical_socket;

/// Maximum number of addresses contacted per anchor.
const MAX_ADDRESSES: usize = 8;
/// Delay after a response before the anchor is polled again. Every node polls every anchor, which
/// loads the anchor's uplink.
const POLL_INTERVAL: Duration = Duration::from_secs(300);
/// Poll interval for an anchor that has been unresponsive longer than [`RECENT_LOSS_WINDOW`].
const UNRESPONSIVE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Poll interval for an unresponsive anchor that is connected at another address. Our router may
/// still translate this flow to a previous public address. Most expire an idle flow within three
/// minutes.
const STALE_FLOW_POLL_INTERVAL: Duration = Duration::from_secs(200);
/// Time without a response after which an anchor counts as unresponsive.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(45);
/// Time allowed for a response to arrive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Period in which the name of a lost anchor is resolved more often, while other anchors respond.
const RECENT_LOSS_WINDOW: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct State {
    anchor: Anchor,
    addresses: Vec<SocketAddr>,
    /// Time of the first request ever.
    first_request: Option<Instant>,
    /// Earliest time of the next request.
    next_poll: Option<Instant>,
    /// Time of the first request since the last response.
    unanswered_since: Option<Instant>,
    /// Whether it has ever responded.
    has_responded: bool,
}

/// All anchors of the configuration.
#[derive(Debug)]
pub(super) struct Anchors(Vec<State>);

impl Anchors {
    /// Creates the state. Anchors given as IP addresses are usable without a resolver.
    pub fn new(anchors: &[Anchor]) -> Self {
        let state = |anchor: &Anchor| State {
            addresses: literal(anchor).into_iter().collect(),
            anchor: anchor.clone(),
            first_request: None,
            next_poll: None,
            unanswered_since: None,
            has_responded: false,
        };
        Self(anchors.iter().map(state).collect())
    }

    /// Whether any anchor is a DNS name.
    pub fn need_resolver(&self) -> bool {
        self.0.iter().any(|state| literal(&state.anchor).is_none())
    }

    /// Applies resolver results. A name that did not resolve keeps its last addresses. Returns
    /// whether anything changed.
    pub fn resolved(&mut self, results: Vec<(Anchor, Vec<SocketAddr>)>) -> bool {
        let mut changed = false;
        for (anchor, addresses) in results {
            let mut addresses: Vec<SocketAddr> =
                addresses.into_iter().map(canonical_socket).collect();
            addresses.truncate(MAX_ADDRESSES);
            for state in self.0.iter_mut().filter(|state| state.anchor == anchor) {
                if !addresses.is_empty()
                    && literal(&anchor).is_none()
                    && state.addresses != addresses
                {
                    state.addresses = addresses.clone();
                    state.next_poll = None;
                    changed = true;
                }
            }
        }
        changed
    }

    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.0
            .iter()
            .flat_map(|state| state.addresses.iter().copied())
    }

    /// Returns the addresses that are due for a poll, or all of them if `urgent`.
    pub fn due(&self, urgent: bool, now: Instant) -> Vec<SocketAddr> {
        let is_waiting = |state: &State| state.next_poll.is_some_and(|until| now < until);
        let due = self.0.iter().filter(|state| urgent || !is_waiting(state));
        due.flat_map(|state| state.addresses.iter().copied())
            .collect()
    }

    /// Records a request to `address`. `is_connected`: a peer with a session publishes that address.
    pub fn on_request(&mut self, address: SocketAddr, is_connected: bool, now: Instant) {
        for state in self.0.iter_mut() {
            if state.addresses.contains(&address) {
                state.first_request.get_or_insert(now);
                let since = *state.unanswered_since.get_or_insert(now);
                let unanswered = now.saturating_duration_since(since);
                state.next_poll = if is_connected && unanswered >= UNRESPONSIVE_AFTER {
                    Some(now + STALE_FLOW_POLL_INTERVAL)
                } else {
                    (unanswered >= RECENT_LOSS_WINDOW).then(|| now + UNRESPONSIVE_POLL_INTERVAL)
                };
            }
        }
    }

    /// Records a response from `from`. Returns whether that is an anchor.
    pub fn on_response(&mut self, from: SocketAddr, now: Instant) -> bool {
        let mut found = false;
        for state in self
            .0
            .iter_mut()
            .filter(|state| state.addresses.contains(&from))
        {
            state.has_responded = true;
            state.unanswered_since = None;
            state.next_poll = Some(now + POLL_INTERVAL);
            found = true;
        }
        found
    }

    /// Whether any anchor is responsive.
    pub fn any_responsive(&self, now: Instant) -> bool {
        self.0.iter().any(|state| state.is_responsive(now))
    }

    /// Whether any anchor has a usable address family, or may have one once its name resolves.
    pub fn any_usable(&self, lacks_family: impl Fn(SocketAddr) -> bool) -> bool {
        let mut all = self.0.iter();
        all.any(|state| !state.lacks_family(&lacks_family))
    }

    /// Whether an anchor that is a DNS name, other than this node, recently stopped responding.
    pub fn has_recently_lost_name(
        &self,
        is_own: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) -> bool {
        let is_recent = |since: Instant| {
            (RESPONSE_TIMEOUT..RECENT_LOSS_WINDOW).contains(&now.saturating_duration_since(since))
        };
        let mut names = self
            .0
            .iter()
            .filter(|state| literal(&state.anchor).is_none());
        names.any(|state| {
            state.unanswered_since.is_some_and(is_recent) && !state.is_this_node(&is_own)
        })
    }

    /// Returns the anchors that have a usable address family and are not known to be this node.
    pub fn others(
        &self,
        is_own: impl Fn(SocketAddr) -> bool,
        lacks_family: impl Fn(SocketAddr) -> bool,
    ) -> Vec<Anchor> {
        let others = self
            .0
            .iter()
            .filter(|state| !state.is_this_node(&is_own) && !state.lacks_family(&lacks_family));
        others.map(|state| state.anchor.clone()).collect()
    }

    pub fn report(
        &self,
        is_own: impl Fn(SocketAddr) -> bool,
        lacks_family: impl Fn(SocketAddr) -> bool,
        is_obsolete: impl Fn(&[SocketAddr]) -> bool,
        now: Instant,
    ) -> Vec<AnchorReport> {
        let report = |state: &State| AnchorReport {
            anchor: state.anchor.clone(),
            addresses: state.addresses.clone(),
            state: match state {
                state if state.is_this_node(&is_own) => AnchorState::ThisNode,
                state if state.is_responsive(now) => AnchorState::Responsive,
                state if is_obsolete(&state.addresses) => AnchorState::Obsolete,
                state if state.addresses.is_empty() => AnchorState::Unresolved,
                state if state.lacks_family(&lacks_family) => AnchorState::OtherFamily,
                state if state.is_pending(now) => AnchorState::Pending,
                _ => AnchorState::Unresponsive,
            },
        };
        self.0.iter().map(report).collect()
    }
}

impl State {
    fn is_responsive(&self, now: Instant) -> bool {
        let timed_out = self
            .unanswered_since
            .is_some_and(|since| now.saturating_duration_since(since) >= UNRESPONSIVE_AFTER);
        self.has_responded && !timed_out
    }

    /// Whether the first response may still arrive.
    fn is_pending(&self, now: Instant) -> bool {
        let elapsed = self
            .first_request
            .map(|at| now.saturating_duration_since(at));
        !self.has_responded && elapsed.is_none_or(|since| since < RESPONSE_TIMEOUT)
    }

    fn is_this_node(&self, is_own: impl Fn(SocketAddr) -> bool) -> bool {
        self.addresses.iter().any(|address| is_own(*address))
    }

    fn lacks_family(&self, lacks_family: impl Fn(SocketAddr) -> bool) -> bool {
        let mut addresses = self.addresses.iter();
        !self.addresses.is_empty() && addresses.all(|address| lacks_family(*address))
    }
}

fn literal(anchor: &Anchor) -> Option<SocketAddr> {
    let ip: IpAddr = anchor.host.parse().ok()?;
    Some(canonical_socket(SocketAddr::new(ip, anchor.port)))
}

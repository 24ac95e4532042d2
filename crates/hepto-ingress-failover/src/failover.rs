//! Decides which ingress node is active, which means that it keeps the names pointing to itself.
//!
//! There is no election, because a takeover must work without a quorum. The record of the first
//! name is the shared state, and the provider orders the writes:
//! - A standby takes over once it has had no sign for some time that the record is served.
//! - The active node steps down when the record changes to another node's address, or when a node
//!   that wrote later announces itself.
//! - With two homes, a partition looks like an outage. But a record that changes proves that its
//!   writer is alive. So a node that sees a change to an address that it cannot reach starts a
//!   *hold-down*, during which it does not take over.
//! - For the same reason, a standby that can serve none of the sites waits until it can. Visitors
//!   would gain nothing after an outage, and would lose the sites in a partition. It does
//!   not wait if the active node is connected but has stopped announcing itself, like a master that
//!   was restored in another home. The TTL then expires while the sites are being restored.

mod outage_detection;
mod tenure;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::{Backoff, Seconds, Timestamp};
use hepto_ddns::{Record, Target, next_delay};
use serde::{Deserialize, Serialize};

use crate::announcements::Peers;
use crate::check_round::Check;
use crate::checker_selection::Member;
use crate::health::Offer;
use crate::message::Announcement;
use outage_detection::Monitor;
use tenure::{Tenure, is_same_home};

/// With a TTL of 60 s, visitors are back within 150 s even if two better standbys do not act.
const TAKEOVER_DELAY: Duration = Duration::from_secs(45);
/// If the active node reports its own failure, or there is neither a record nor an active node.
const SHORT_TAKEOVER_DELAY: Duration = Duration::from_secs(15);
/// A connected node that has missed three announcements is no longer an ingress node.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(35);
/// Added for each standby with a higher priority, so that its announcement arrives first.
const RANK_DELAY: Duration = Duration::from_secs(12);
/// The checks for a takeover start this long before the provider permits its update.
const PREPARATION_TIME: Duration = Duration::from_secs(60);
const HOLD_DOWN: Backoff = Backoff::from_secs(1800, 86_400);
/// After a longer gap between lookups, a change says nothing about whether its writer is alive.
const MAX_LOOKUP_GAP: Duration = Duration::from_secs(180);
/// Limits the moves that an intermittent partition causes.
const MAX_TAKEOVERS: usize = 3;
const TAKEOVER_WINDOW: Duration = Duration::from_hours(1);
/// Time after losing contact with a standby in which its takeover would have become visible.
const TAKEOVER_VISIBLE_TIME: Duration = Duration::from_secs(300);

/// The state that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// Set while this node is active.
    tenure: Option<Tenure>,
    /// The last record that was not empty.
    record: Option<Record>,
    hold_down_until: Timestamp,
    /// Length of the last hold-down; 0 once the record was seen served.
    hold_down: Seconds,
    /// Times of the last takeovers, oldest first.
    takeovers: [Option<Timestamp>; MAX_TAKEOVERS],
    /// Whether another ingress node has ever announced itself.
    has_peer: bool,
}

/// What [`Failover::poll`] needs to know.
pub(crate) struct Context<'a> {
    pub offer: &'a Offer,
    /// The record of the first name; `None` if it is unknown.
    pub record: Option<&'a Record>,
    pub members: &'a [Member],
    pub peers: &'a Peers,
    pub is_resolved: bool,
    /// When the provider's limits permit an update; `None` if there is nothing to publish.
    pub blocked_until: Option<Timestamp>,
}

/// The result of [`Failover::poll`].
#[derive(Debug, Default)]
pub(crate) struct Decision {
    pub checks: Vec<Check>,
    pub checks_provider: bool,
    pub checks_sites: bool,
    /// A takeover starts, so all names need an update.
    pub starts_takeover: bool,
    /// The record already points here, and this node has become active.
    pub has_adopted: bool,
}

#[derive(Debug)]
pub(crate) struct Failover {
    name: NodeName,
    state: State,
    pub monitor: Monitor,
    is_taking_over: bool,
    looked_up_at: Option<Timestamp>,
    /// When this node last updated the first name in a tenure that an announcement has ended.
    yielded_update_at: Option<Timestamp>,
    /// The addresses of the active peer, or of one that wrote at the same time as this active node.
    announced: Vec<IpAddr>,
    /// The active peer, and when it last announced itself or was offline.
    active_peer: Option<(NodeName, Timestamp)>,
    /// When a peer last announced itself, or else when this node started.
    contact_at: Timestamp,
    /// The last time that a takeover was not due, or that the provider's limits forbade it.
    unready_at: Timestamp,
}

impl Failover {
    pub fn new(name: &NodeName, state: State, now: Timestamp) -> Self {
        Failover {
            name: name.clone(),
            state,
            monitor: Monitor::new(now),
            is_taking_over: false,
            looked_up_at: None,
            yielded_update_at: None,
            announced: Vec::new(),
            active_peer: None,
            contact_at: now,
            unready_at: now,
        }
    }

    pub fn poll(&mut self, context: &Context<'_>, now: Timestamp) -> Decision {
        let Context { offer, record, .. } = *context;
        let was_taking_over = std::mem::take(&mut self.is_taking_over);
        let has_withdrawn = self.poll_withdrawal(context.members, now);
        if self.is_active() || offer.is_empty() {
            self.monitor.cancel();
            return Decision::default();
        }
        let rank_delay = RANK_DELAY * context.peers.rank(&self.name, offer.priority());
        if let Some(record) = record.filter(|record| points_to(record, offer)) {
            // Checks could not tell more, and would need hairpin NAT. A peer in the same home may
            // be active, so wait for its announcements, several of which may be lost.
            self.monitor.cancel();
            let is_due = self.monitor.unserved_time(now) >= TAKEOVER_DELAY + rank_delay;
            let has_adopted = is_due && context.is_resolved;
            if has_adopted {
                self.state.tenure = Some(Tenure::adopt(record, offer));
                self.announced.clear();
            }
            return Decision {
                has_adopted,
                ..Decision::default()
            };
        }
        let may_take_over = self.may_take_over(context.blocked_until, now);
        // A name that works only over IPv6 is worth a move to a node with IPv4.
        let is_relevant = |address: &IpAddr| address.is_ipv4() || !offer.is_ipv4_verified;
        let addresses = record.into_iter().flat_map(Record::addresses);
        let addresses: Vec<IpAddr> = addresses.filter(is_relevant).collect();
        if self.monitor.finish_round(now) {
            self.end_hold_down();
        }
        let checks = self
            .monitor
            .start_round(&addresses, context.members, may_take_over, now);
        // The resolver may deny a new name for minutes after the active peer has published it.
        let is_unpublished = record.is_some_and(Record::is_empty) && self.active_peer.is_none();
        let is_certain =
            is_unpublished || context.peers.active().any(|peer| !is_working(peer, offer));
        let delay = if is_certain {
            SHORT_TAKEOVER_DELAY
        } else {
            TAKEOVER_DELAY
        };
        // When a partition ends, the sites are back before the active peer's next announcement.
        let is_useful = has_withdrawn.unwrap_or(self.monitor.serves_a_site());
        let is_due = (may_take_over || was_taking_over)
            && self.monitor.has_failed(now)
            && (is_certain || is_useful)
            && self.monitor.unserved_time(now) >= delay;
        if !is_due || context.blocked_until.is_some_and(|at| now < at) {
            self.unready_at = now;
        }
        // Standbys often wait for the same event, such as a site's return. They keep their order.
        self.is_taking_over = is_due && now >= self.unready_at + rank_delay;
        let is_candidate = checks.is_some() && may_take_over;
        Decision {
            checks_provider: is_candidate,
            checks_sites: is_candidate && !is_certain,
            checks: checks.unwrap_or_default(),
            starts_takeover: self.is_taking_over && !was_taking_over,
            has_adopted: false,
        }
    }

    /// Returns whether the active peer is no longer an ingress node; `None` if it is not connected.
    fn poll_withdrawal(&mut self, members: &[Member], now: Timestamp) -> Option<bool> {
        let (name, since) = self.active_peer.as_mut()?;
        let is_connected = |member: &Member| member.is_live && member.name == *name;
        if !members.iter().any(is_connected) {
            *since = now;
            return None;
        }
        Some(now >= *since + WITHDRAWAL_TIMEOUT)
    }

    /// `is_serving` is this node's own state.
    pub fn on_announcement(
        &mut self,
        from: &NodeName,
        peer: &Announcement,
        offer: &Offer,
        is_serving: bool,
        now: Timestamp,
    ) {
        self.state.has_peer = true;
        self.contact_at = now;
        if let Some(tenure) = &self.state.tenure {
            let order = tenure.compare_updates(peer.update_age, now);
            if order.is_eq() && tenure.is_propagating(now) {
                // The record may turn out to be this peer's, which would be no sign of a partition.
                self.announced.clone_from(&peer.addresses);
            }
            let has_lost = order.then_with(|| from.cmp(&self.name)).is_lt();
            if !peer.is_serving || (is_serving && !has_lost) {
                return;
            }
            self.yielded_update_at = tenure.updated_at();
            self.state.tenure = None;
            self.monitor.reset(now);
        }
        if !peer.is_active {
            self.active_peer.take_if(|(name, _)| name == from);
            return;
        }
        self.active_peer = Some((from.clone(), now));
        self.announced.clone_from(&peer.addresses);
        // An active peer may not have seen a takeover yet, so its word alone is not enough.
        if self
            .state
            .record
            .as_ref()
            .is_some_and(|record| self.is_announced(record))
        {
            self.end_hold_down();
        }
        if is_working(peer, offer) {
            self.monitor.reset(now);
        }
    }

    /// Takes the record of the first name.
    pub fn on_record(&mut self, record: &Record, offer: &Offer, now: Timestamp) {
        // No node publishes an empty record, but a resolver's failure can look like one.
        if record.is_empty() {
            return;
        }
        let is_witnessed = self
            .looked_up_at
            .replace(now)
            .is_some_and(|at| now <= at + MAX_LOOKUP_GAP);
        let previous = self.state.record.replace(record.clone());
        let has_moved = match &mut self.state.tenure {
            Some(tenure) => !tenure.on_record(record, offer, now),
            None => previous.is_none_or(|previous| !is_same_home(record, &previous)),
        };
        if !has_moved {
            if self
                .state
                .tenure
                .as_ref()
                .is_some_and(|tenure| !tenure.is_propagating(now))
            {
                self.announced.clear();
            }
            return;
        }
        self.state.tenure = None;
        self.active_peer = None;
        self.monitor.reset(now);
        if is_witnessed && !self.is_announced(record) {
            let state = &mut self.state;
            if now >= state.hold_down_until {
                state.hold_down = next_delay(HOLD_DOWN, state.hold_down);
            }
            state.hold_down_until = now + state.hold_down.duration();
        }
    }

    /// Takes a successful update. `named` is the IPv4 address in the provider's response.
    pub fn on_update(
        &mut self,
        is_first_name: bool,
        target: Target,
        named: Option<Ipv4Addr>,
        offer: &Offer,
        now: Timestamp,
    ) {
        let state = &mut self.state;
        if state.tenure.is_none() {
            state.takeovers.rotate_left(1);
            state.takeovers[MAX_TAKEOVERS - 1] = Some(now);
            self.announced.clear();
        }
        let baseline = state.record.clone().unwrap_or_default();
        let tenure = state.tenure.get_or_insert_with(|| Tenure::new(baseline));
        if is_first_name {
            tenure.on_update(target, named, offer, now);
        }
    }

    fn is_announced(&self, record: &Record) -> bool {
        let first = record.addresses().next();
        first.is_some_and(|address| self.announced.contains(&address))
    }

    fn end_hold_down(&mut self) {
        self.state.hold_down_until = Timestamp::EPOCH;
        self.state.hold_down = Seconds(0);
    }

    /// Whether this node could take over now or soon. See [`Context::blocked_until`].
    pub fn may_take_over(&self, blocked_until: Option<Timestamp>, now: Timestamp) -> bool {
        blocked_until.is_some_and(|at| at <= now + PREPARATION_TIME)
            && self.delayed_until(now).is_none()
    }

    /// The end of the time in which this node does not take over.
    pub fn delayed_until(&self, now: Timestamp) -> Option<Timestamp> {
        let window_end =
            self.state.takeovers[0].map_or(Timestamp::EPOCH, |at| at + TAKEOVER_WINDOW);
        Some(window_end.max(self.state.hold_down_until)).filter(|at| now < *at)
    }

    /// Whether the active node may send updates only to learn if its NAT's address has changed.
    /// Early in a partition, they would undo a takeover that this node has not seen yet.
    pub fn may_poll_address(&self, now: Timestamp) -> bool {
        !self.state.has_peer || now >= self.contact_at + TAKEOVER_VISIBLE_TIME
    }

    pub fn is_active(&self) -> bool {
        self.state.tenure.is_some()
    }

    pub fn is_taking_over(&self) -> bool {
        self.is_taking_over
    }

    /// Whether this standby has had no sign of the record for longer than a takeover needs.
    pub fn is_unserved(&self, now: Timestamp) -> bool {
        !self.is_active() && self.monitor.unserved_time(now) >= 2 * TAKEOVER_DELAY
    }

    /// Whether this standby would take over if it could serve a site.
    pub fn is_waiting_for_a_site(&self, now: Timestamp) -> bool {
        self.is_unserved(now) && !self.is_taking_over && !self.monitor.serves_a_site()
    }

    /// The addresses that this active node has published.
    pub fn published(&self) -> impl Iterator<Item = IpAddr> {
        self.state.tenure.iter().flat_map(Tenure::addresses)
    }

    pub fn update_age(&self, now: Timestamp) -> Option<Seconds> {
        let tenure = self.state.tenure.as_ref();
        let updated_at = tenure.map_or(self.yielded_update_at, Tenure::updated_at);
        updated_at.map(|at| now.duration_since(at).into())
    }

    pub fn state(&self) -> &State {
        &self.state
    }
}

/// Whether an active peer serves visitors well enough that the node with this offer should wait.
fn is_working(peer: &Announcement, offer: &Offer) -> bool {
    peer.is_serving && (peer.has_ipv4 || !offer.is_ipv4_verified)
}

/// Whether the record leads to the node with this offer. IPv4 decides where it is known, because
/// some providers cannot remove another node's IPv6 address.
pub(crate) fn points_to(record: &Record, offer: &Offer) -> bool {
    let knows_ipv4 = offer.has_ipv4 && offer.addresses.iter().any(IpAddr::is_ipv4);
    let by_ipv4 = knows_ipv4 && !record.ipv4.is_empty();
    let addresses = record
        .addresses()
        .filter(|address| address.is_ipv4() == by_ipv4);
    let mut addresses = addresses.peekable();
    (by_ipv4 || offer.has_ipv6)
        && addresses.peek().is_some()
        && addresses.all(|address| offer.addresses.contains(&address))
}

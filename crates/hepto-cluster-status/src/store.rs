//! The last summary of every member, and the decision when to send this node's own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hepto_base::{Backoff, Timestamp, TokenBucket};
use hepto_rpc::{Error, Request, SyncPolicy, SyncSchedule, access};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::inventory::Inventory;
use crate::node::{Node, NodeState};
use crate::status::ClusterStatus;
use crate::summary::Summary;

/// An unchanged summary is sent again after this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// A push that has no result counts as delivered, and a failure resets the schedule: the budget
/// limits the retries.
const SYNC_POLICY: SyncPolicy = SyncPolicy {
    refresh: REFRESH_INTERVAL,
    retry: Backoff::new(REFRESH_INTERVAL, REFRESH_INTERVAL),
};
/// Limits the traffic to one peer if a problem flaps, or if requests keep failing.
const SEND_BURST: u32 = 20;
const SEND_INTERVAL: Duration = Duration::from_secs(300);

/// Delivers the caller's summary, requests the receiver's, or both.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exchange {
    /// The caller's summary.
    pub summary: Option<Box<RawValue>>,
    /// Whether the response must have the receiver's.
    pub wants_summary: bool,
}

impl Request for Exchange {
    const RULE: access::Rule = access::SUMMARY_EXCHANGE;
    type Response = Option<Box<RawValue>>;
}

/// Each node's last summary, with its time of arrival by the local clock.
pub type Summaries = BTreeMap<String, (Timestamp, Summary)>;

struct Peer {
    /// The result of the last exchange.
    state: NodeState,
    /// Whether it has sent a summary since this process started.
    has_reported: bool,
    /// By the digest of this node's summary.
    schedule: SyncSchedule<u64, Instant>,
    budget: TokenBucket,
}

/// What one node knows about the cluster.
#[derive(Default)]
pub struct Store {
    cluster: String,
    name: String,
    members: Vec<Node>,
    summaries: Summaries,
    peers: BTreeMap<String, Peer>,
    /// Whether the summaries differ from those on disk by more than their times.
    pub is_dirty: bool,
}

impl Store {
    /// Starts with the summaries of an earlier run.
    pub fn new(cluster: &str, name: &str, summaries: Summaries) -> Store {
        let cluster = cluster.into();
        let name = name.into();
        Store {
            cluster,
            name,
            summaries,
            ..Store::default()
        }
    }

    /// Returns the state to save.
    pub fn summaries(&self) -> &Summaries {
        &self.summaries
    }

    /// Sets the members as the mesh sees them, including this node, and forgets all others.
    pub fn set_members(&mut self, members: Vec<Node>, now: Instant) {
        let is_member = |name: &String| members.iter().any(|member| member.name == *name);
        self.summaries.retain(|name, _| is_member(name));
        self.peers.retain(|name, _| is_member(name));
        for member in members.iter().filter(|member| member.name != self.name) {
            self.peers.entry(member.name.clone()).or_insert(Peer {
                state: NodeState::Online,
                has_reported: false,
                schedule: SyncSchedule::new(SYNC_POLICY),
                budget: TokenBucket::new(SEND_BURST, SEND_INTERVAL, now),
            });
        }
        self.members = members;
    }

    /// Sets this node's summary. Without an inventory, it keeps the previous one.
    pub fn set_own(&mut self, mut summary: Summary, now: Timestamp) {
        summary.inventory = summary.inventory.or_else(|| self.own_inventory(now));
        summary.omitted_problems.get_or_insert(0);
        summary.has_subjects = true;
        summary.limit_problems();
        let name = self.name.clone();
        let is_stored = to_raw_value(&summary).is_ok_and(|json| self.receive(&name, &json, now));
        // An inventory that is too large must not hide the problems.
        if !is_stored && summary.inventory.take().is_some() {
            self.summaries.remove(&name);
            self.set_own(summary, now);
        }
    }

    /// Returns this master's last inventory.
    pub fn own_inventory(&self, now: Timestamp) -> Option<Inventory> {
        let (time, summary) = self.summaries.get(&self.name)?;
        let mut inventory = summary.inventory.clone()?;
        inventory.advance(now.duration_since(*time).into());
        Some(inventory)
    }

    /// Stores a member's summary. Returns whether it was valid.
    pub fn receive(&mut self, name: &str, json: &RawValue, now: Timestamp) -> bool {
        let member = self.members.iter().find(|member| member.name == name);
        let Some((member, mut summary)) = member.zip(Summary::decode(json.get())) else {
            return false;
        };
        summary.inventory.take_if(|_| !member.master);
        let digest = summary.digest();
        let old = self.summaries.insert(name.into(), (now, summary));
        // Also saved once a day, so that the times on disk stay close.
        let day = |time: Timestamp| time.0 / REFRESH_INTERVAL.as_secs();
        self.is_dirty |=
            old.map(|(time, old)| (day(time), old.digest())) != Some((day(now), digest));
        if let Some(peer) = self.peers.get_mut(name) {
            peer.state = NodeState::Online;
            peer.has_reported = true;
        }
        true
    }

    /// Returns this node's summary for a peer that has requested it.
    pub fn response_for(&mut self, name: &str) -> Option<Box<RawValue>> {
        let (_, own) = self.summaries.get(&self.name)?;
        // Otherwise the peer would keep a state that is over before the next push.
        let schedule = &mut self.peers.get_mut(name)?.schedule;
        if schedule.sent() != Some(&own.digest()) {
            schedule.reset();
        }
        to_raw_value(own).ok()
    }

    fn connected_peers(&self) -> Vec<String> {
        let is_connected = |node: &&Node| node.state == NodeState::Online && node.name != self.name;
        self.members
            .iter()
            .filter(is_connected)
            .map(|node| node.name.clone())
            .collect()
    }

    /// Returns the requests that fetch all summaries.
    pub fn queries(&self) -> Vec<(String, Exchange)> {
        let summary = None;
        let wants_summary = true;
        let requests = std::iter::repeat(Exchange {
            summary,
            wants_summary,
        });
        self.connected_peers().into_iter().zip(requests).collect()
    }

    /// Returns the requests for the peers that lack this node's current summary.
    pub fn pushes(&mut self, now: Instant) -> Vec<(String, Exchange)> {
        let Some((_, own)) = self.summaries.get(&self.name) else {
            return Vec::new();
        };
        let digest = own.digest();
        let mut requests = Vec::new();
        for name in self.connected_peers() {
            if let Some(peer) = self.peers.get_mut(&name)
                && peer.schedule.is_due(&digest, now)
                && peer.budget.take(now)
            {
                peer.schedule.start(digest, now);
                let summary = to_raw_value(own).ok();
                let wants_summary = !peer.has_reported;
                requests.push((
                    name,
                    Exchange {
                        summary,
                        wants_summary,
                    },
                ));
            }
        }
        requests
    }

    /// Records the result of a request. A failure makes a push due.
    pub fn on_response(
        &mut self,
        name: &str,
        result: Result<Option<Box<RawValue>>, Error>,
        now: Timestamp,
    ) {
        let state = match result {
            Ok(Some(json)) if !self.receive(name, &json, now) => NodeState::Unresponsive,
            Ok(_) => NodeState::Online,
            // It serves no summaries, but sends its own.
            Err(error) if error.needs_firewall() => NodeState::Online,
            // After its upgrade, it requests this node's summary.
            Err(error) if error.is_unsupported() => NodeState::OlderRelease,
            Err(_) => NodeState::Unresponsive,
        };
        if let Some(peer) = self.peers.get_mut(name) {
            peer.state = state;
            if state == NodeState::Unresponsive {
                peer.schedule.reset();
            }
        }
    }

    /// Builds the status; `None` until the members are set.
    pub fn status(&self, now: Timestamp) -> Option<ClusterStatus> {
        let mut nodes = self.members.clone();
        for node in &mut nodes {
            let state = self.peers.get(&node.name).map(|peer| peer.state);
            if node.state == NodeState::Online {
                node.state = state.unwrap_or_default();
            }
            if let Some((time, summary)) = self.summaries.get(&node.name)
                && node.state != NodeState::OlderRelease
            {
                node.summary = Some(summary.clone());
                node.summary_age_s = Some(now.duration_since(*time).into());
            }
        }
        (!nodes.is_empty()).then(|| ClusterStatus::new(&self.cluster, &self.name, nodes))
    }
}

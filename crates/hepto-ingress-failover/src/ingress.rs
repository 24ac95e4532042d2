//! The state machine of an ingress node. It connects the node's health, its peers, the failover
//! and the names.

use std::net::IpAddr;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_ddns::{Failure, Network, Receipt, Settings, Update, Usage};
use hepto_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use crate::announcements::Peers;
use crate::check_round::Check;
use crate::checker_selection::Member;
use crate::diagnosis;
use crate::dns_records::{Lookup, Names};
use crate::failover::{self, Context, Failover, points_to};
use crate::health::{Health, Offer};
use crate::message::{
    Announcement, CheckRequest, CheckResponse, CheckResult, MAX_ANNOUNCED_ADDRESSES, Message,
};
use crate::reachability::Verdict;
use crate::status::{DnsNameStatus, DnsRole, ReachabilityStatus};

/// The cluster's ingress settings. Contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setup {
    /// Identifies the cluster's check route.
    pub check_id: String,
    /// The DNS names. The first decides which node is active.
    pub names: Vec<String>,
    /// The provider, whose `name` is ignored; `None` if the nodes do not update the names.
    pub provider: Option<Settings>,
    /// Changes with the token, which permits a retry after a rejection.
    pub token_version: u64,
}

/// What the node knows about its network and the mesh.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    /// The public addresses. Behind CGNAT they include IPv4, since its ports may be forwarded.
    pub network: Network,
    /// Whether the uplink or the router has a shared or private external address.
    pub is_behind_cgnat: bool,
    /// The other nodes.
    pub members: Vec<Member>,
    /// The use of a rate limit by this node's own name.
    pub node_name: Option<Usage>,
}

/// Work for the caller. Actions may run concurrently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send the message to the named node.
    Send(NodeName, Message),
    /// Check this node's controller, then call [`Ingress::on_local_check`].
    CheckLocal,
    /// Check the address over the Internet, then call [`Ingress::on_check`].
    Check(IpAddr),
    /// Connect to the provider without a request, then call [`Ingress::on_provider_check`].
    CheckProvider,
    /// Request the sites from this node's controller, then call [`Ingress::on_site_check`].
    CheckSites,
    /// Resolve all names, then call [`Ingress::on_lookup`].
    Lookup,
    /// Save the state, send the update, then call [`Ingress::on_update`] with `slot`.
    Update {
        /// Identifies the first of the names, and its families.
        slot: usize,
        /// The names and the provider.
        settings: Settings,
        /// The addresses.
        update: Update,
    },
}

/// The state that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    verdicts: [Option<Verdict>; 2],
    /// The names and the provider that the remaining fields apply to.
    dns_settings: String,
    failover: failover::State,
    updaters: Vec<hepto_ddns::State>,
}

/// The state machine. Call [`Ingress::poll`] every second.
#[derive(Debug)]
pub struct Ingress {
    check_id: String,
    dns_settings: String,
    health: Health,
    offer: Offer,
    peers: Peers,
    failover: Failover,
    names: Names,
}

impl Ingress {
    /// Creates the state machine of the node `name` from its saved state.
    pub fn new(name: &NodeName, setup: &Setup, mut state: State, now: Timestamp) -> Self {
        let provider = setup.provider.as_ref();
        let endpoint = provider.map(|settings| format!(" {}", settings.state_key()));
        let dns_settings = setup.names.join(",") + &endpoint.unwrap_or_default();
        if state.dns_settings != dns_settings {
            state.failover = failover::State::default();
            state.updaters.clear();
        }
        Ingress {
            check_id: setup.check_id.clone(),
            dns_settings,
            health: Health::new(state.verdicts),
            offer: Offer::default(),
            peers: Peers::default(),
            failover: Failover::new(name, state.failover, now),
            names: Names::new(&setup.names, provider, setup.token_version, state.updaters),
        }
    }

    /// Returns the actions that are due.
    pub fn poll(&mut self, inputs: &Inputs, now: Timestamp) -> Vec<Action> {
        let mut actions = Vec::new();
        self.peers.expire(now);
        self.health.network.clone_from(&inputs.network);
        self.health.is_behind_cgnat = inputs.is_behind_cgnat;
        let published = self.failover.published().find(IpAddr::is_ipv4);
        let checks = self.health.poll(published, &inputs.members, now);
        actions.extend(checks.into_iter().map(|check| self.check_action(check)));
        if self.health.start_local_check(now) {
            actions.push(Action::CheckLocal);
        }
        if self.names.start_lookup(now) {
            actions.push(Action::Lookup);
        }
        self.offer = self.health.offer(self.names.families(), now);
        let mut others = self.peers.usage(now);
        others.extend(inputs.node_name.clone());
        self.names.set_shared_usage(&others, now);
        self.poll_dns(&inputs.members, &mut actions, now);
        let announcement = self.announcement(inputs, now);
        if self.peers.start_announcement(&announcement, now) {
            let message = Message::Announce(announcement);
            let live = inputs.members.iter().filter(|member| member.is_live);
            actions.extend(live.map(|member| Action::Send(member.name.clone(), message.clone())));
        }
        actions
    }

    fn poll_dns(&mut self, members: &[Member], actions: &mut Vec<Action>, now: Timestamp) {
        let context = Context {
            offer: &self.offer,
            record: self
                .names
                .names
                .first()
                .and_then(|name| name.record.as_ref()),
            members,
            peers: &self.peers,
            is_resolved: self.names.is_resolved(now),
            blocked_until: self.names.blocked_until(),
        };
        let decision = self.failover.poll(&context, now);
        actions.extend(
            decision
                .checks
                .into_iter()
                .map(|check| self.check_action(check)),
        );
        if decision.checks_provider {
            actions.push(Action::CheckProvider);
        }
        if decision.checks_sites {
            actions.push(Action::CheckSites);
        }
        if decision.starts_takeover {
            self.names.invalidate_except(&[]);
        } else if decision.has_adopted {
            self.names.invalidate_except(&self.offer.addresses);
        }
        let network = self.health.publishable(&self.offer);
        let may_update = self.failover.is_active() || self.failover.is_taking_over();
        let may_poll = self.failover.may_poll_address(now) || self.health.ipv4.is_failing();
        if let Some((slot, settings, update)) = self.names.poll(&network, may_update, may_poll, now)
        {
            actions.push(Action::Update {
                slot,
                settings,
                update,
            });
        }
        let mut known = self.valid_addresses();
        if !self.failover.is_active() {
            known.extend(self.peers.addresses());
        }
        let is_ipv4_unknown =
            self.health.network.ipv4.is_some() && !known.iter().any(IpAddr::is_ipv4);
        let is_known =
            |address: IpAddr| known.contains(&address) || (address.is_ipv4() && is_ipv4_unknown);
        self.names.track_mismatches(is_known, now);
    }

    fn check_action(&self, Check { checker, address }: Check) -> Action {
        let check_id = self.check_id.clone();
        checker.map_or(Action::Check(address), |to| {
            Action::Send(to, CheckRequest { address, check_id }.into())
        })
    }

    /// This node's current and published addresses.
    fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses = self.offer.addresses.clone();
        addresses.extend(self.failover.published());
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(MAX_ANNOUNCED_ADDRESSES);
        addresses
    }

    /// Without a published address that remains only because an update had no effect.
    fn valid_addresses(&self) -> Vec<IpAddr> {
        let mut addresses = self.addresses();
        addresses.retain(|address| !self.health.is_outdated(*address));
        addresses
    }

    fn is_serving(&self) -> bool {
        let record = self
            .names
            .names
            .first()
            .and_then(|name| name.record.as_ref());
        self.failover.is_active()
            && !self.offer.is_empty()
            && (!self.names.has_failed()
                || record.is_some_and(|record| points_to(record, &self.offer)))
    }

    fn announcement(&self, inputs: &Inputs, now: Timestamp) -> Announcement {
        let can_take_over = self.failover.may_take_over(self.names.blocked_until(), now);
        Announcement {
            addresses: self.addresses(),
            is_active: self.failover.is_active(),
            is_serving: self.is_serving(),
            has_ipv4: self.offer.has_ipv4,
            priority: if can_take_over {
                self.offer.priority()
            } else {
                0
            },
            update_age: self.failover.update_age(now),
            zone: self.names.zone_usage(inputs.node_name.as_ref(), now),
        }
    }

    /// Takes a message from the node `from`. Requests are for the [`Checker`](crate::Checker).
    pub fn on_message(&mut self, from: &NodeName, message: Message, now: Timestamp) {
        match message {
            Message::Announce(peer) => {
                let is_serving = self.is_serving();
                self.failover
                    .on_announcement(from, &peer, &self.offer, is_serving, now);
                self.peers.on_announcement(from, peer, now);
            }
            Message::Response(CheckResponse { address, result }) => {
                let checker = Some(from.clone());
                let check = Check { checker, address };
                self.health.on_result(&check, result);
                self.failover.monitor.on_check(&check, result);
            }
            Message::Request(_) => {}
        }
    }

    /// Takes the result of [`Action::CheckLocal`].
    pub fn on_local_check(&mut self, result: CheckResult, now: Timestamp) {
        self.health.on_local_check(result, now);
    }

    /// Takes the result of [`Action::Check`].
    pub fn on_check(&mut self, address: IpAddr, result: CheckResult) {
        let checker = None;
        let check = Check { checker, address };
        self.failover.monitor.on_check(&check, result);
    }

    /// Takes the result of [`Action::CheckProvider`].
    pub fn on_provider_check(&mut self, is_reachable: bool) {
        self.failover.monitor.on_provider_check(is_reachable);
    }

    /// Takes the result of [`Action::CheckSites`]. Without one, the previous result stays.
    pub fn on_site_check(&mut self, serves_a_site: bool) {
        self.failover.monitor.on_site_check(serves_a_site);
    }

    /// Takes the result of [`Action::Lookup`], in the order of the names.
    pub fn on_lookup(&mut self, lookups: Vec<Lookup>, now: Timestamp) {
        if let Some(Lookup::Found(record)) = lookups.first() {
            self.failover.on_record(record, &self.offer, now);
        }
        self.names.on_lookup(lookups, now);
    }

    /// Takes the result of [`Action::Update`].
    pub fn on_update(
        &mut self,
        slot: usize,
        update: Update,
        result: Result<Receipt, Failure>,
        now: Timestamp,
    ) {
        if let Ok(receipt) = result {
            let named = receipt.ipv4();
            let is_first_name = self.names.slots[slot].name == 0;
            self.failover
                .on_update(is_first_name, update.target, named, &self.offer, now);
        }
        self.names.on_update(update, &result, now);
    }

    /// The use of the provider's rate limits by the names, and by the other ingress nodes.
    pub fn usage(&self, now: Timestamp) -> Vec<Usage> {
        let mut usages = self.names.usage(now);
        usages.extend(self.peers.usage(now));
        usages
    }

    /// The state to save whenever it changes.
    pub fn state(&self) -> State {
        let Health { ipv4, ipv6, .. } = &self.health;
        State {
            verdicts: [ipv4.verdict.clone(), ipv6.verdict.clone()],
            dns_settings: self.dns_settings.clone(),
            failover: self.failover.state().clone(),
            updaters: self.names.states(),
        }
    }

    /// What a visitor gets over IPv4 and over IPv6.
    pub fn families(&self, now: Timestamp) -> [ReachabilityStatus; 2] {
        diagnosis::families(&self.health, now)
    }

    /// Whether an address that was reachable has started to fail.
    pub fn is_failing(&self) -> bool {
        self.health.ipv4.is_failing() || self.health.ipv6.is_failing()
    }

    /// This node's part in the DNS updates; `None` if there are none.
    pub fn dns_role(&self) -> Option<DnsRole> {
        let role = match (self.failover.is_active(), self.offer.is_empty()) {
            (_, true) => DnsRole::Unavailable,
            (true, false) => DnsRole::Active,
            (false, false) => DnsRole::Standby,
        };
        (!self.names.slots.is_empty()).then_some(role)
    }

    /// The names and their records.
    pub fn names(&self, now: Timestamp) -> Vec<DnsNameStatus> {
        diagnosis::names(&self.names, &self.valid_addresses(), now)
    }

    /// The current problems, each with its cause and its fix.
    pub fn problems(&self, now: Timestamp) -> Vec<Diagnostic> {
        let own = self.valid_addresses();
        let dns = diagnosis::dns_problems(&self.names, &self.failover, &self.offer, &own, now);
        [diagnosis::health_problems(&self.health, now), dns].concat()
    }
}

//! Decides when to update the name. All times are on a clock that never goes back, also
//! across restarts.
//!
//! An update has one of four reasons:
//! - a *change* of the node's addresses;
//! - a *probe*: behind NAT, the public address may have changed, and only the provider can tell;
//! - a *repair*: DNS returns other addresses than those that were published;
//! - a *refresh*: providers delete names that get no updates.

mod compat;
mod rate_limit;
mod shared_name;
mod verification;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hepto_base::{Backoff, Seconds, Timestamp};
use serde::{Deserialize, Serialize};

use crate::address::{Families, Ipv4, Network, Record, Target, Update};
use crate::provider::Provider;
use crate::response::Receipt;
use crate::retry::{Failure, next_delay};
use crate::settings::Settings;
use rate_limit::SharedLimit;
use verification::LOOKUP_INTERVAL;
pub use verification::NEGATIVE_CACHE_TIME;

/// Time for which a reason must persist before it causes an update.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Time for which a family must be gone before an update is sent only to remove it.
const REMOVAL_DELAY: Duration = Duration::from_secs(300);
/// Backoff between repairs, so that two clients that share a name do not make it flap.
const REPAIR_BACKOFF: Backoff = Backoff::from_secs(3600, 86_400);
/// Time after an update from which a quiet network resets the backoff of probes.
const PROBE_RESET_TIME: Duration = Duration::from_secs(600);

/// Work for the caller, which must report the result before it polls again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Send the update, then call [`Updater::on_update`].
    Update(Update),
    /// Resolve the name, then call [`Updater::on_lookup`].
    Lookup,
}

/// The state that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The target that the provider last accepted.
    published: Option<Target>,
    /// The published IPv4 address, as far as it is known.
    ipv4: Option<Ipv4Addr>,
    /// Whether `ipv4` was learned after the last update. deSEC's response does not name it.
    is_ipv4_confirmed: bool,
    /// The response to the last accepted update. Earlier releases did not store it.
    receipt: Option<Receipt>,
    updated_at: Option<Timestamp>,
    /// The start of the last two updates, oldest first.
    attempts: [Option<Timestamp>; 2],
    /// A change or repair was started and has not succeeded, so the record may be in any state.
    is_dirty: bool,
    failure: Option<Failure>,
    failure_count: u32,
    retry_at: Timestamp,
    /// Identifies the version of the token that `failure` applies to.
    token_version: u64,
    probe_interval: Seconds,
    repair_interval: Seconds,
    repaired_at: Timestamp,
}

impl State {
    /// The end of the backoff after the last repair.
    fn next_repair_at(&self) -> Timestamp {
        self.repaired_at + self.repair_interval.duration()
    }
}

/// The state machine for the families that one update covers.
#[derive(Debug)]
pub struct Updater {
    name: String,
    provider: Provider,
    refresh_interval: Duration,
    limit: SharedLimit,
    scope: Families,
    enabled: Families,
    state: State,
    network: Network,
    target: Target,
    target_since: Timestamp,
    /// The reported addresses that an update has already taken into account.
    handled_reports: BTreeSet<Ipv4Addr>,
    probe_wanted_since: Option<Timestamp>,
    /// The result of the last conclusive lookup, and its time.
    record: Option<Record>,
    record_at: Timestamp,
    lookup_at: Timestamp,
    mismatch_since: Option<Timestamp>,
    /// Whether a lookup has returned the addresses since they last changed.
    has_matched: bool,
    is_address_polling: bool,
}

impl Updater {
    /// Creates the updater for one of [`Settings::scopes`].
    pub fn new(settings: &Settings, scope: Families, state: State) -> Updater {
        let wanted = settings.families.unwrap_or(Families::BOTH);
        let mut updater = Updater {
            name: settings.name.clone(),
            refresh_interval: settings.refresh_interval(),
            limit: SharedLimit::new(settings),
            provider: settings.provider,
            scope,
            enabled: Families::new(scope.ipv4 && wanted.ipv4, scope.ipv6 && wanted.ipv6),
            state,
            network: Network::default(),
            target: Target::default(),
            target_since: Timestamp::EPOCH,
            handled_reports: BTreeSet::new(),
            probe_wanted_since: None,
            record: None,
            record_at: Timestamp::EPOCH,
            lookup_at: Timestamp::EPOCH,
            mismatch_since: None,
            has_matched: false,
            is_address_polling: true,
        };
        updater.migrate_state();
        updater
    }

    /// Returns the action that is due.
    pub(crate) fn start_action(&mut self, now: Timestamp) -> Option<Action> {
        if now >= self.lookup_at {
            self.lookup_at = now + LOOKUP_INTERVAL;
            return Some(Action::Lookup);
        }
        self.start_update(now).map(Action::Update)
    }

    /// Takes the current network. A new `token_version` permits a retry after a rejection.
    pub fn set_inputs(&mut self, network: &Network, token_version: u64, now: Timestamp) {
        let state = &mut self.state;
        if std::mem::replace(&mut state.token_version, token_version) != token_version {
            // The provider may have refused the old token without a recognizable error.
            state.repair_interval = Seconds(0);
            if state
                .failure
                .take_if(|failure| !failure.is_throttling())
                .is_some()
            {
                state.retry_at = Timestamp::EPOCH;
                state.failure_count = 0;
            }
        }
        self.observe(network, now);
    }

    fn observe(&mut self, network: &Network, now: Timestamp) {
        let mut target = Target::default();
        if self.enabled.ipv4 {
            target.ipv4 = network.ipv4;
        }
        if self.enabled.ipv6 {
            target.ipv6 = self.select_ipv6(network);
        }
        if std::mem::replace(&mut self.target, target) != target {
            self.target_since = now;
        }
        let has_other_reports = network.reported != self.network.reported;
        self.network.clone_from(network);
        self.handled_reports
            .retain(|address| network.reported.contains(address));
        let has_new_report = self.has_new_report();
        let is_watched =
            !self.is_address_polling || (network.has_remote_peer && !network.reported.is_empty());
        if target.ipv4 == Some(Ipv4::Source) && (has_new_report || !is_watched) {
            self.probe_wanted_since.get_or_insert(now);
            if has_other_reports && has_new_report && !self.state.is_ipv4_confirmed {
                // The record may already have the reported address.
                self.lookup_at = now;
            }
        } else {
            self.probe_wanted_since = None;
            if now >= self.state.updated_at.unwrap_or(now) + PROBE_RESET_TIME {
                self.state.probe_interval = Seconds(0);
            }
        }
    }

    /// Keeps the current address, unless a new prefix appears: a router may replace its prefix
    /// without withdrawing the old one.
    fn select_ipv6(&self, network: &Network) -> Option<Ipv6Addr> {
        let before = &self.network.ipv6;
        let addresses = || network.ipv6.iter().copied();
        let has_new_prefix = |address: &Ipv6Addr| {
            let is_other = |old: &Ipv6Addr| old.segments()[..4] != address.segments()[..4];
            !before.is_empty() && before.iter().all(is_other)
        };
        let current = self.target.ipv6.or_else(|| self.state.published?.ipv6);
        addresses()
            .find(has_new_prefix)
            .or(current.filter(|address| network.ipv6.contains(address)))
            .or_else(|| addresses().next())
    }

    fn has_new_report(&self) -> bool {
        let mut reported = self.network.reported.iter();
        self.target.ipv4 == Some(Ipv4::Source)
            && reported.any(|address| self.is_new_report(*address))
    }

    fn is_new_report(&self, address: Ipv4Addr) -> bool {
        let is_published = self.state.is_ipv4_confirmed && self.state.ipv4 == Some(address);
        !is_published && !self.handled_reports.contains(&address)
    }

    /// The target, plus the published addresses whose removal is still delayed.
    fn delayed_target(&self, now: Timestamp) -> Target {
        let is_delayed = |published: &Target| {
            self.target.is_subset_of(*published) && now < self.target_since + REMOVAL_DELAY
        };
        // IPv4 cannot be kept in a request, which would publish a CGNAT address or fail.
        let ipv6 = self
            .state
            .published
            .filter(is_delayed)
            .map(|published| published.ipv6);
        Target {
            ipv6: ipv6.unwrap_or(self.target.ipv6),
            ..self.target
        }
    }

    /// Whether the provider has not accepted the current target. A node without any address leaves
    /// the name as it is.
    fn has_change(&self, now: Timestamp) -> bool {
        let is_change = |published: Target| {
            !self.target.is_subset_of(published)
                || (self.target != published && self.may_remove(now))
        };
        !self.target.is_empty()
            && (self.state.is_dirty || self.state.published.is_none_or(is_change))
    }

    fn may_remove(&self, now: Timestamp) -> bool {
        self.provider.can_remove_family() && now >= self.target_since + REMOVAL_DELAY
    }

    fn is_probe_due(&self, now: Timestamp) -> bool {
        let Some(since) = self.probe_wanted_since else {
            return false;
        };
        let probe_at =
            self.state.updated_at.unwrap_or_default() + self.state.probe_interval.duration();
        now >= probe_at.max(since + SETTLE_TIME)
            && (self.has_new_report() || self.has_spare_request(since, now))
    }

    fn is_repair_due(&self, now: Timestamp) -> bool {
        // Restoring the AAAA record would erase the A record, which more clients need.
        let erases_ipv4 = self.scope == Families::IPV6
            && self.network.ipv4.is_some()
            && self.erased_family().is_some();
        self.has_drifted() && now >= self.state.next_repair_at() && !erases_ipv4
    }

    fn is_refresh_due(&self, now: Timestamp) -> bool {
        let due_at = self.state.updated_at.unwrap_or(now) + self.refresh_interval;
        // A refresh must not remove a family that is only briefly gone.
        now >= self.target_since + REMOVAL_DELAY && self.has_spare_request(due_at, now)
    }

    /// Returns the update that is due, for a caller that resolves the name on its own schedule.
    pub fn start_update(&mut self, now: Timestamp) -> Option<Update> {
        if self.target.is_empty() || now < self.blocked_until().max(self.target_since + SETTLE_TIME)
        {
            return None;
        }
        let is_due = self.has_change(now)
            || self.is_probe_due(now)
            || self.is_repair_due(now)
            || self.is_refresh_due(now);
        if !is_due {
            // The reason for a failed probe has gone.
            self.state.failure = None;
            self.state.failure_count = 0;
            return None;
        }
        self.start_attempt(now);
        let target = self.delayed_target(now);
        let published = self.state.published;
        let is_record_fresh = published.is_none() || self.record_at >= self.propagated_at();
        let published = published.unwrap_or_default();
        let removes_family = (target.ipv4.is_none() && published.ipv4.is_some())
            || (target.ipv6.is_none() && published.ipv6.is_some())
            || (self.state.is_dirty && is_record_fresh && self.extra_address(target).is_some());
        Some(Update {
            target,
            removes_family,
        })
    }

    fn start_attempt(&mut self, now: Timestamp) {
        let is_change = self.has_change(now);
        let is_repair = !is_change && self.is_repair_due(now);
        if is_change || self.has_new_report() {
            self.mismatch_since = None;
            self.has_matched = false;
        }
        let state = &mut self.state;
        if is_repair {
            if now >= state.next_repair_at() + REPAIR_BACKOFF.max {
                state.repair_interval = Seconds(0);
            }
            state.repair_interval = next_delay(REPAIR_BACKOFF, state.repair_interval);
            state.repaired_at = now;
        }
        state.is_dirty = is_change || is_repair;
        state.attempts = [state.attempts[1], Some(now)];
    }

    /// Takes the result of [`Action::Update`].
    pub fn on_update(&mut self, update: Update, result: Result<Receipt, Failure>, now: Timestamp) {
        if matches!(result, Err(Failure::RateLimited(_))) {
            self.discard_attempt();
        }
        let state = &mut self.state;
        let named = match result {
            Ok(receipt) => state.receipt.insert(receipt).ipv4(),
            Err(failure) => {
                state.failure_count = state.failure_count.saturating_add(1);
                state.retry_at = now + failure.delay(state.failure_count);
                state.failure = Some(failure);
                return;
            }
        };
        (state.ipv4, state.is_ipv4_confirmed) = match update.target.ipv4 {
            Some(Ipv4::Address(address)) => (Some(address), true),
            Some(Ipv4::Source) => (named.or(state.ipv4), named.is_some()),
            None => (None, true),
        };
        let is_change = state.is_dirty && state.published != Some(update.target);
        let previous = if is_change {
            Seconds(0)
        } else {
            state.probe_interval
        };
        state.probe_interval = next_delay(self.provider.probe_backoff(), previous);
        state.published = Some(update.target);
        state.updated_at = Some(now);
        state.is_dirty = false;
        state.failure = None;
        state.failure_count = 0;
        self.handled_reports.clone_from(&self.network.reported);
        self.lookup_at = now + SETTLE_TIME;
    }

    /// The families that this updater publishes if the node has them.
    pub fn families(&self) -> Families {
        self.enabled
    }

    /// The state to save whenever it changes.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether the node has an address for this updater to publish.
    pub fn has_address(&self) -> bool {
        !self.target.is_empty()
    }

    /// The known published addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ipv6 = self.state.published.and_then(|published| published.ipv6);
        self.state
            .ipv4
            .map(IpAddr::V4)
            .into_iter()
            .chain(ipv6.map(IpAddr::V6))
    }

    /// The time of the last successful update.
    pub fn updated_at(&self) -> Option<Timestamp> {
        self.state.updated_at
    }
}

#[cfg(test)]
mod tests;

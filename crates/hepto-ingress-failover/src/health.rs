//! This node's own health: its ingress controller, and which addresses it may publish.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Families, Ipv4, Network};

use crate::check_round::Check;
use crate::checker_selection::Member;
use crate::message::CheckResult;
use crate::reachability::{Reachability, Verdict};

const LOCAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Consecutive failed local checks after which the controller counts as down.
const FAILURE_THRESHOLD: u32 = 3;
/// Time that the first checks get before an unchecked address may be published.
const FIRST_CHECK_TIME: Duration = Duration::from_secs(25);

/// What this node can offer to visitors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    /// All public addresses that the node may have, also those that it does not publish.
    pub addresses: Vec<IpAddr>,
    pub has_ipv4: bool,
    pub has_ipv6: bool,
    /// `has_ipv4`, and a checker has confirmed it.
    pub is_ipv4_verified: bool,
}

impl Offer {
    pub fn is_empty(&self) -> bool {
        !self.has_ipv4 && !self.has_ipv6
    }

    /// The order of takeovers; 0 if there is nothing to publish. Many visitors have only IPv4.
    pub fn priority(&self) -> u8 {
        4 * u8::from(self.is_ipv4_verified) + 2 * u8::from(self.has_ipv4) + u8::from(self.has_ipv6)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Health {
    pub ipv4: Reachability,
    pub ipv6: Reachability,
    pub network: Network,
    pub is_behind_cgnat: bool,
    /// Since when the controller has been up.
    up_since: Option<Timestamp>,
    /// The result of the last local check, and the number of consecutive failures.
    local: Option<(CheckResult, u32)>,
    next_local_check_at: Timestamp,
}

impl Health {
    pub fn new([ipv4, ipv6]: [Option<Verdict>; 2]) -> Self {
        Health {
            ipv4: Reachability::new(ipv4),
            ipv6: Reachability::new(ipv6),
            ..Health::default()
        }
    }

    /// Whether to start a check of the local controller.
    pub fn start_local_check(&mut self, now: Timestamp) -> bool {
        let is_due = now >= self.next_local_check_at;
        if is_due {
            self.next_local_check_at = now + LOCAL_CHECK_INTERVAL;
        }
        is_due
    }

    pub fn on_local_check(&mut self, result: CheckResult, now: Timestamp) {
        let failures = match result {
            CheckResult::Reachable => 0,
            _ => self
                .local
                .map_or(0, |(_, failures)| failures)
                .saturating_add(1),
        };
        self.local = Some((result, failures));
        match failures {
            0 => self.up_since = self.up_since.or(Some(now)),
            FAILURE_THRESHOLD.. => self.up_since = None,
            _ => {}
        }
    }

    /// The last local result, if the controller is down.
    pub fn controller_failure(&self) -> Option<CheckResult> {
        let (result, failures) = self.local?;
        (failures >= FAILURE_THRESHOLD).then_some(result)
    }

    /// Whether the controller has been up for this long.
    pub fn has_been_up_for(&self, time: Duration, now: Timestamp) -> bool {
        self.up_since.is_some_and(|since| now >= since + time)
    }

    /// Returns the external checks to start. `published` is the IPv4 address that the provider saw.
    pub fn poll(
        &mut self,
        published: Option<IpAddr>,
        members: &[Member],
        now: Timestamp,
    ) -> Vec<Check> {
        let mut ipv4: Vec<IpAddr> = match self.network.ipv4 {
            Some(Ipv4::Address(address)) => vec![address.into()],
            Some(Ipv4::Source) => {
                let reported = self
                    .network
                    .reported
                    .iter()
                    .map(|address| IpAddr::V4(*address));
                reported.chain(published).collect()
            }
            None => Vec::new(),
        };
        let known = &self.ipv4.candidates;
        let is_unreported =
            |address: &IpAddr| ipv4.iter().filter(|other| *other == address).count() == 1;
        if published.is_some_and(|address| {
            !known.is_empty() && !known.contains(&address) && is_unreported(&address)
        }) {
            // The peers' observation is outdated, so its failure says nothing about the new address.
            self.ipv4
                .verdict
                .take_if(|verdict| verdict.result != CheckResult::Reachable);
        }
        ipv4.sort_unstable();
        ipv4.dedup();
        let ipv6 = self
            .network
            .ipv6
            .iter()
            .map(|address| IpAddr::V6(*address))
            .collect();
        let is_up = self.local.is_some_and(|(_, failures)| failures == 0);
        let mut checks = self.ipv4.poll(ipv4, members, is_up, now);
        checks.extend(self.ipv6.poll(ipv6, members, is_up, now));
        checks
    }

    pub fn on_result(&mut self, check: &Check, result: CheckResult) {
        self.ipv4.on_result(check, result);
        self.ipv6.on_result(check, result);
    }

    /// Behind CGNAT an earlier success counts only for the same address.
    pub fn is_ipv4_verified(&self) -> bool {
        let is_valid =
            |address: IpAddr| !self.is_behind_cgnat || self.ipv4.candidates.contains(&address);
        self.ipv4.verified().is_some_and(is_valid)
    }

    /// Whether the home is known to have another IPv4 address than this one, which it once had.
    pub fn is_outdated(&self, address: IpAddr) -> bool {
        let reported = &self.network.reported;
        matches!(address, IpAddr::V4(ipv4) if !reported.is_empty() && !reported.contains(&ipv4))
            && self.network.ipv4 == Some(Ipv4::Source)
            && self.ipv4.verified() != Some(address)
    }

    /// `supported` are the families that the provider can update.
    pub fn offer(&self, supported: Families, now: Timestamp) -> Offer {
        let mut addresses = self.ipv4.candidates.clone();
        if addresses.is_empty() {
            // Peers' observations expire during a partition.
            addresses.extend(self.ipv4.verified());
        }
        addresses.extend(self.network.ipv6.iter().map(|address| IpAddr::V6(*address)));
        let is_up = self.up_since.is_some();
        let can_ipv4 = is_up && supported.ipv4 && self.network.ipv4.is_some();
        let can_ipv6 = is_up && supported.ipv6 && !self.network.ipv6.is_empty();
        // A cluster in one home has no checker. Most routers block IPv6 by default, so that family
        // is the last resort.
        let may_guess = self.has_been_up_for(FIRST_CHECK_TIME, now);
        let is_ipv4_verified = can_ipv4 && self.is_ipv4_verified();
        let has_ipv4 = is_ipv4_verified
            || (can_ipv4 && may_guess && self.ipv4.is_unknown() && !self.is_behind_cgnat);
        let guesses_ipv6 = may_guess && self.ipv6.is_unknown() && !has_ipv4;
        Offer {
            addresses,
            has_ipv4,
            has_ipv6: can_ipv6 && (self.ipv6.verified().is_some() || guesses_ipv6),
            is_ipv4_verified,
        }
    }

    /// The network, reduced to the addresses in `offer`.
    pub fn publishable(&self, offer: &Offer) -> Network {
        let mut network = self.network.clone();
        if !offer.has_ipv4 {
            network.ipv4 = None;
        }
        if !offer.has_ipv6 {
            network.ipv6.clear();
        }
        if let Some(IpAddr::V6(verified)) = self.ipv6.verified()
            && network.ipv6.contains(&verified)
        {
            network.ipv6 = vec![verified];
        }
        // The address may have changed unnoticed, and only the provider can tell.
        network.has_remote_peer &= !self.ipv4.is_failing();
        network
    }
}

//! Compares the record in DNS with the node's addresses. A provider's response is no proof of an
//! update: it may be an error message in an unknown format, or the zone may not be delegated.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Updater;
use crate::address::{Ipv4, Record, Target};
use crate::response::Receipt;

/// Time after an update during which resolvers may return the old record; the usual TTL is 60 s.
const PROPAGATION_TIME: Duration = Duration::from_secs(90);
/// Time after an update during which resolvers may still deny that a record exists. That depends on
/// the zone's negative TTL (RFC 2308) instead of the record's. deSEC's is 300 s.
pub const NEGATIVE_CACHE_TIME: Duration = Duration::from_secs(360);
pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(300);
/// Interval between lookups until an update is visible, within `PROPAGATION_TIME`.
const PROPAGATION_LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// Interval after a lookup that did not confirm the addresses.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Age from which a record no longer confirms the addresses.
const MAX_RECORD_AGE: Duration = LOOKUP_INTERVAL.saturating_mul(2);
/// Time for which the record must differ before it is repaired.
pub(super) const DRIFT_TIME: Duration = Duration::from_secs(300);

impl Updater {
    /// Takes the result of [`Action::Lookup`](super::Action); `None` if it was inconclusive.
    pub fn on_lookup(&mut self, record: Option<Record>, now: Timestamp) {
        let Some(record) = record else {
            self.lookup_at = now + LOOKUP_RETRY_INTERVAL;
            if now >= self.record_at + MAX_RECORD_AGE {
                self.record = None;
                self.mismatch_since = None;
            }
            return;
        };
        let has_propagated = now >= self.propagated_at();
        self.learn_ipv4(&record, has_propagated);
        self.record = Some(record);
        self.record_at = now;
        let matches = self.record_matches();
        self.has_matched |= matches == Some(true);
        let has_extra = self.may_remove(now) && self.extra_address(self.target).is_some();
        let differs = matches == Some(false) || has_extra;
        if !differs || self.target.is_empty() || self.has_change(now) {
            self.mismatch_since = None;
        } else if has_propagated {
            self.mismatch_since.get_or_insert(now);
        }
        self.lookup_at = match (has_propagated, matches) {
            (true, Some(true)) => now + LOOKUP_INTERVAL,
            (true, _) => now + LOOKUP_RETRY_INTERVAL,
            // The update of the other family may still erase the record.
            (false, Some(true)) => self.propagated_at(),
            (false, _) => now + PROPAGATION_LOOKUP_INTERVAL,
        };
    }

    pub(super) fn propagated_at(&self) -> Timestamp {
        self.state
            .updated_at
            .map_or(Timestamp::EPOCH, |at| at + PROPAGATION_TIME)
    }

    /// Time for which resolvers may keep returning the current record after an update.
    fn cache_time(&self) -> Duration {
        let lacks_family = |record: &Record| {
            (self.target.ipv4.is_some() && record.ipv4.is_empty())
                || (self.target.ipv6.is_some() && record.ipv6.is_empty())
        };
        if self.record.as_ref().is_some_and(lacks_family) {
            NEGATIVE_CACHE_TIME
        } else {
            PROPAGATION_TIME
        }
    }

    /// Whether the provider took the source address, and did not name it.
    pub(super) fn is_ipv4_unnamed(&self) -> bool {
        let published = self.state.published.and_then(|target| target.ipv4);
        published == Some(Ipv4::Source) && self.state.receipt.and_then(Receipt::ipv4).is_none()
    }

    /// Takes the record's address for the NAT's, if anything but the record supports that.
    fn learn_ipv4(&mut self, record: &Record, has_propagated: bool) {
        if !self.is_ipv4_unnamed() {
            return;
        }
        let [address] = record.ipv4[..] else {
            return;
        };
        if self.network.reported.contains(&address) {
            // An earlier report and a cached record may both be outdated.
            self.state.is_ipv4_confirmed |= has_propagated || self.is_new_report(address);
            self.state.ipv4 = Some(address);
        } else if self.network.reported.is_empty() && !self.state.is_ipv4_confirmed {
            let has_changed = self
                .record
                .as_ref()
                .is_some_and(|old| old.ipv4 != record.ipv4);
            if has_changed || (has_propagated && self.state.receipt != Some(Receipt::Unknown)) {
                self.state.ipv4 = Some(address);
                self.state.is_ipv4_confirmed = true;
            }
        }
    }

    /// Whether the record has the target's addresses; `None` if the node cannot tell.
    fn record_matches(&self) -> Option<bool> {
        let record = self.record.as_ref()?;
        let state = &self.state;
        if self
            .target
            .ipv6
            .is_some_and(|address| record.ipv6 != [address])
        {
            return Some(false);
        }
        let address = match (self.target.ipv4, &record.ipv4[..]) {
            (None, _) => return Some(true),
            (Some(_), [address]) => *address,
            (Some(_), _) => return Some(false),
        };
        if self.is_ipv4_unnamed() && !self.network.reported.is_empty() {
            return Some(self.network.reported.contains(&address));
        }
        let is_published = state.ipv4 == Some(address);
        let is_acknowledged = is_published && state.receipt != Some(Receipt::Unknown);
        (state.is_ipv4_confirmed || is_acknowledged).then_some(is_published)
    }

    /// Whether the record has differed for longer than caches explain.
    pub(super) fn has_drifted(&self) -> bool {
        self.mismatch_since
            .is_some_and(|since| self.record_at >= since + DRIFT_TIME)
    }

    /// The family that the provider seems to have erased when it updated the other.
    pub fn erased_family(&self) -> Option<&'static str> {
        let record = self.record.as_ref().filter(|record| !record.is_empty())?;
        if !self.provider.is_generic() || !self.has_drifted() {
            None
        } else if self.target.ipv4.is_some() && record.ipv4.is_empty() {
            Some("IPv4")
        } else {
            (self.target.ipv6.is_some() && record.ipv6.is_empty()).then_some("IPv6")
        }
    }

    /// An address in the record whose family `target` lacks.
    pub(super) fn extra_address(&self, target: Target) -> Option<IpAddr> {
        let is_extra = |address: &IpAddr| match address {
            IpAddr::V4(_) => self.scope.ipv4 && target.ipv4.is_none(),
            IpAddr::V6(_) => self.scope.ipv6 && target.ipv6.is_none(),
        };
        self.record.as_ref()?.addresses().find(is_extra)
    }

    /// Whether a recent lookup has returned the node's addresses, and no update is pending.
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.is_accepted(now)
            && self.record_matches() == Some(true)
            && !self.has_drifted()
            && !self.has_new_report()
    }

    fn is_accepted(&self, now: Timestamp) -> bool {
        self.has_address() && !self.has_change(now) && self.state.failure.is_none()
    }

    /// The current problem. `token_file` is quoted for a shell.
    pub fn problem(&self, token_file: &str, now: Timestamp) -> Option<Diagnostic> {
        let state = &self.state;
        let name = &self.name;
        if let Some(failure) = &state.failure
            && self.has_address()
        {
            let delay = self.blocked_until().duration_since(now);
            return Some(failure.diagnostic(name, token_file, delay));
        }
        if let Some(family) = self.erased_family() {
            return Some(diagnostic!(W_DDNS_DRIFT::erased, name, family));
        }
        // The first repair gets time to take effect.
        let is_repairing = state.repair_interval.duration() <= super::REPAIR_BACKOFF.min
            && self.record_at < state.repaired_at + self.cache_time();
        if self.has_drifted() && !is_repairing && now < state.next_repair_at() {
            return Some(if self.has_matched {
                diagnostic!(W_DDNS_DRIFT::overwritten, name)
            } else {
                diagnostic!(W_DDNS_DRIFT::not_applied, name)
            });
        }
        let is_overdue = now >= self.propagated_at().max(self.target_since) + LOOKUP_RETRY_INTERVAL;
        if is_overdue && self.is_accepted(now) && self.record_matches().is_none() {
            return Some(match self.record {
                None => diagnostic!(W_DDNS_UNVERIFIED::lookup, name),
                Some(_) => diagnostic!(W_DDNS_UNVERIFIED::address, name),
            });
        }
        let address = self.extra_address(self.target)?;
        (!self.provider.can_remove_family()).then(|| diagnostic!(W_DDNS_STALE, name, address))
    }
}

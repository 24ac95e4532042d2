//! What the active node has written, by which it recognizes another node's write.

use std::cmp::Ordering;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hepto_base::{Seconds, Timestamp};
use hepto_ddns::{Ipv4, Record, Target};
use serde::{Deserialize, Serialize};

use crate::health::Offer;

/// Time after an update during which resolvers may return an older record; the usual TTL is 60 s.
const PROPAGATION_TIME: Duration = Duration::from_secs(90);
/// Updates that are closer than this count as simultaneous.
const AGE_TOLERANCE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tenure {
    /// The last record that was this node's, or else the one that it replaced. A resolver may
    /// return it for a long time, so it is no sign of another writer.
    baseline: Record,
    /// The addresses that the last updates may have published.
    written: Record,
    has_written_ipv4: bool,
    /// The provider took the source address without naming it, and it may be a new one.
    expects_unknown_ipv4: bool,
    /// The last update of the first name.
    updated_at: Option<Timestamp>,
}

impl Tenure {
    pub fn new(baseline: Record) -> Self {
        Tenure {
            baseline,
            ..Tenure::default()
        }
    }

    /// Starts a tenure for a record that already points to this node.
    pub fn adopt(record: &Record, offer: &Offer) -> Self {
        let is_own = |address: &IpAddr| offer.addresses.contains(address);
        let written: Record = record.addresses().filter(is_own).collect();
        Tenure {
            has_written_ipv4: !written.ipv4.is_empty(),
            written,
            ..Tenure::new(record.clone())
        }
    }

    pub fn on_update(
        &mut self,
        target: Target,
        named: Option<Ipv4Addr>,
        offer: &Offer,
        now: Timestamp,
    ) {
        if let Some(ipv4) = target.ipv4 {
            let known = match ipv4 {
                Ipv4::Address(address) => Some(address),
                Ipv4::Source => named,
            };
            let candidates: Record = offer.addresses.iter().copied().collect();
            self.written.ipv4 = known.map_or(candidates.ipv4, |address| vec![address]);
            // After a takeover, an unknown address is more likely that of a concurrent writer.
            let is_takeover = !self.has_written_ipv4;
            self.expects_unknown_ipv4 =
                known.is_none() && (!is_takeover || self.written.ipv4.is_empty());
            self.has_written_ipv4 = true;
        } else if !offer.has_ipv4 {
            self.written.ipv4.clear();
            self.has_written_ipv4 = false;
        }
        if let Some(address) = target.ipv6 {
            self.written.ipv6 = vec![address];
        }
        self.updated_at = Some(now);
    }

    /// Takes a record that is not empty. Returns false if another node has written it.
    pub fn on_record(&mut self, record: &Record, offer: &Offer, now: Timestamp) -> bool {
        if self.is_propagating(now) {
            return true;
        }
        let is_own = |address: IpAddr| {
            offer.addresses.contains(&address) || self.addresses().any(|own| own == address)
        };
        let has_own_ipv6 = record.ipv6.iter().all(|address| is_own((*address).into()));
        let is_baseline = is_same_home(record, &self.baseline);
        let by_ipv4 = self.has_written_ipv4 && !record.ipv4.is_empty();
        let is_own_record = if by_ipv4 {
            record.ipv4.iter().all(|address| is_own((*address).into()))
                || (self.expects_unknown_ipv4 && !is_baseline && has_own_ipv6)
        } else {
            !record.ipv6.is_empty() && has_own_ipv6
        };
        if is_own_record {
            self.baseline = record.clone();
            self.expects_unknown_ipv4 = false;
            if by_ipv4 {
                self.written.ipv4.clone_from(&record.ipv4);
            }
        }
        is_own_record || is_baseline
    }

    /// Compares the age of a peer's last update with that of this node's: `Less` if it is newer.
    pub fn compare_updates(&self, peer_age: Option<Seconds>, now: Timestamp) -> Ordering {
        let own = self
            .updated_at
            .map_or(Duration::MAX, |at| now.duration_since(at));
        let peer = peer_age.map_or(Duration::MAX, Seconds::duration);
        if own.abs_diff(peer) <= AGE_TOLERANCE {
            Ordering::Equal
        } else {
            peer.cmp(&own)
        }
    }

    /// Whether resolvers may still return a record from before the last update.
    pub fn is_propagating(&self, now: Timestamp) -> bool {
        self.updated_at
            .is_some_and(|at| now < at + PROPAGATION_TIME)
    }

    pub fn updated_at(&self) -> Option<Timestamp> {
        self.updated_at
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.written.addresses()
    }
}

/// Whether `record` still leads where `previous` did. A lookup may return only one family.
pub(super) fn is_same_home(record: &Record, previous: &Record) -> bool {
    if record.ipv4.is_empty() {
        record.ipv6 == previous.ipv6
    } else {
        record.ipv4 == previous.ipv4
    }
}

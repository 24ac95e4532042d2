//! The announcements between ingress nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::{Seconds, Timestamp};
use hepto_ddns::Usage;

use crate::message::Announcement;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// Tolerates the loss of one announcement.
const PEER_TIMEOUT: Duration = Duration::from_secs(25);
/// Max time for which peers can delay this node's updates, so that a faulty one cannot stop them.
const MAX_BUSY_TIME: Duration = Duration::from_secs(600);

/// The other ingress nodes that are connected.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The last announcement of each, with the time of its arrival.
    received: BTreeMap<NodeName, (Announcement, Timestamp)>,
    /// The last own announcement, without its times.
    sent: Announcement,
    next_announcement_at: Timestamp,
    /// When no peer last used the zone's rate limit.
    idle_at: Timestamp,
}

impl Peers {
    pub fn on_announcement(&mut self, from: &NodeName, announcement: Announcement, now: Timestamp) {
        if self
            .received
            .insert(from.clone(), (announcement, now))
            .is_none()
        {
            self.next_announcement_at = now;
        }
    }

    pub fn expire(&mut self, now: Timestamp) {
        self.received.retain(|_, (_, at)| now < *at + PEER_TIMEOUT);
        if self
            .announcements()
            .flat_map(|peer| &peer.zone)
            .all(Usage::is_idle)
        {
            self.idle_at = now;
        }
    }

    /// The peers' use of the zone's rate limit.
    pub fn usage(&self, now: Timestamp) -> Vec<Usage> {
        if now >= self.idle_at + MAX_BUSY_TIME {
            return Vec::new();
        }
        self.received
            .values()
            .filter_map(|(peer, at)| Some(peer.zone.as_ref()?.after(now.duration_since(*at))))
            .collect()
    }

    /// Whether to send `own` now.
    pub fn start_announcement(&mut self, own: &Announcement, now: Timestamp) -> bool {
        let mut own = own.clone();
        own.update_age = None;
        if let Some(usage) = &mut own.zone {
            usage.request_ages.fill(Seconds(0));
            usage.retry_after = usage.retry_after.min(Seconds(1));
        }
        let is_due = own != self.sent || now >= self.next_announcement_at;
        if is_due {
            self.sent = own;
            self.next_announcement_at = now + ANNOUNCE_INTERVAL;
        }
        is_due
    }

    fn announcements(&self) -> impl Iterator<Item = &Announcement> {
        self.received.values().map(|(announcement, _)| announcement)
    }

    /// The number of nodes that take over before the node `name`.
    pub fn rank(&self, name: &str, priority: u8) -> u32 {
        let is_better = |(peer, (announcement, _)): &(&NodeName, &(Announcement, Timestamp))| {
            !announcement.is_active
                && (announcement.priority, Reverse(peer.as_str())) > (priority, Reverse(name))
        };
        self.received.iter().filter(is_better).count() as u32
    }

    pub fn active(&self) -> impl Iterator<Item = &Announcement> {
        self.announcements().filter(|peer| peer.is_active)
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.announcements().flat_map(|peer| peer.addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_cannot_delay_updates_forever() {
        let zone = Some(Usage {
            retry_after: Seconds(u64::MAX),
            ..Usage::default()
        });
        let announcement = Announcement {
            zone,
            ..Announcement::default()
        };
        let mut peers = Peers::default();
        for now in (0..2 * MAX_BUSY_TIME.as_secs()).map(Timestamp) {
            peers.on_announcement(&"venus".parse().unwrap(), announcement.clone(), now);
            peers.expire(now);
            assert_eq!(
                peers.usage(now).len(),
                usize::from(now < Timestamp::EPOCH + MAX_BUSY_TIME)
            );
        }
    }
}

//! The announcements between ingress nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::message::Announcement;

const ANNOUNCE_INTERVAL: u64 = 10;
/// Tolerates the loss of one announcement.
const PEER_TIMEOUT: u64 = 25;

/// The other ingress nodes that are connected.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The last announcement of each, with the time of its arrival.
    received: BTreeMap<String, (Announcement, u64)>,
    /// The last own announcement, without its age.
    sent: Announcement,
    next_announcement_at: u64,
}

impl Peers {
    pub fn on_announcement(&mut self, from: &str, announcement: Announcement, now: u64) {
        if (self.received.insert(from.to_owned(), (announcement, now))).is_none() {
            self.next_announcement_at = now;
        }
    }

    pub fn expire(&mut self, now: u64) {
        self.received.retain(|_, (_, at)| now < *at + PEER_TIMEOUT);
    }

    /// Whether to send `own` now.
    pub fn start_announcement(&mut self, own: &Announcement, now: u64) -> bool {
        let own = Announcement {
            update_age: None,
            ..own.clone()
        };
        let is_due = own != self.sent || now >= self.next_announcement_at;
        if is_due {
            (self.sent, self.next_announcement_at) = (own, now + ANNOUNCE_INTERVAL);
        }
        is_due
    }

    fn announcements(&self) -> impl Iterator<Item = &Announcement> {
        self.received.values().map(|(it, _)| it)
    }

    /// The number of nodes that take over before the node `name`.
    pub fn rank(&self, name: &str, priority: u8) -> u64 {
        let is_better = |(peer, (it, _)): &(&String, &(Announcement, u64))| {
            !it.is_active && (it.priority, Reverse(peer.as_str())) > (priority, Reverse(name))
        };
        self.received.iter().filter(is_better).count() as u64
    }

    pub fn active(&self) -> impl Iterator<Item = &Announcement> {
        self.announcements().filter(|it| it.is_active)
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.announcements().flat_map(|it| it.addresses.clone())
    }
}

//! Aggregates RTT and bandwidth per peer until they are published to Kubernetes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_base::name::NodeName;
use hepto_kube::PathMetrics;
use hepto_tunnel::PeerReport;

use crate::peer_rates::Rates;

/// Length of a measurement window. An Internet connection is congested for minutes, not hours.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(3600);
/// Paths to new nodes are published after this shorter delay, in batches.
const NEW_PEER_DELAY: Duration = Duration::from_secs(10);

/// The best values of each path since the last publication, by WireGuard key.
pub(super) struct PathMetricsWindow {
    since: Instant,
    best: BTreeMap<[u8; 32], PathMetrics>,
    published: BTreeSet<[u8; 32]>,
}

impl PathMetricsWindow {
    /// Starts an empty window at `now`.
    pub fn new(now: Instant) -> PathMetricsWindow {
        PathMetricsWindow {
            since: now,
            best: BTreeMap::new(),
            published: BTreeSet::new(),
        }
    }

    /// Records the tunnel's measurements. Call this every second.
    pub fn record(&mut self, peers: &[PeerReport], rates: &Rates) {
        for peer in peers.iter().filter(|peer| peer.last_handshake.is_some()) {
            let best = self.best.entry(peer.public_key).or_default();
            let both = [best.rtt, peer.round_trip];
            best.rtt = both.into_iter().flatten().min();
            let [received, _] = rates.get(&peer.public_key);
            best.peak_receive_rate = best.peak_receive_rate.max(received);
        }
    }

    /// Takes the metrics of all `members`, by name, if a publication is due.
    pub fn take<'a>(
        &mut self,
        members: impl Iterator<Item = (&'a NodeName, [u8; 32])>,
        now: Instant,
    ) -> Option<BTreeMap<NodeName, PathMetrics>> {
        let elapsed = now.saturating_duration_since(self.since);
        let measured = self
            .best
            .iter()
            .filter(|(_, metrics)| metrics.rtt.is_some());
        let mut measured = measured.map(|(key, _)| key);
        let has_new = measured.any(|key| !self.published.contains(key));
        if elapsed < PUBLISH_INTERVAL && !(has_new && elapsed >= NEW_PEER_DELAY) {
            return None;
        }
        let best = std::mem::take(&mut self.best);
        let members: Vec<_> = members.collect();
        self.since = now;
        let is_member = |key: &[u8; 32]| members.iter().any(|(_, member)| member == key);
        self.published.retain(is_member);
        let measured = best.iter().filter(|(_, metrics)| metrics.rtt.is_some());
        self.published.extend(measured.map(|(key, _)| *key));
        let entry = |(name, key): (&NodeName, [u8; 32])| {
            (name.clone(), best.get(&key).copied().unwrap_or_default())
        };
        Some(members.into_iter().map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(key: u8, round_trip: Option<u64>) -> PeerReport {
        let mut peer = PeerReport::default();
        peer.public_key = [key; 32];
        peer.last_handshake = Some(Duration::ZERO);
        peer.round_trip = round_trip.map(Duration::from_millis);
        peer
    }

    #[test]
    fn publishes_minimum_rtt_hourly_and_new_peers_early() {
        let start = Instant::now();
        let rates = Rates::default();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut window = PathMetricsWindow::new(start);
        let mut step = |peers: &[PeerReport], seconds| {
            window.record(peers, &rates);
            let names = ["venus", "pluto"].map(|name| name.parse::<NodeName>().unwrap());
            let members = names.iter().zip([[1; 32], [2; 32]]);
            let taken = window.take(members, at(seconds))?;
            let taken = taken.into_values().map(|metrics| metrics.rtt);
            Some(
                taken
                    .map(|rtt| rtt.map_or(0, |rtt| rtt.as_millis()))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(step(&[peer(1, None)], 30), None);
        assert_eq!(step(&[peer(1, Some(20))], 31), Some(vec![0, 20]));
        assert_eq!(step(&[peer(1, Some(15)), peer(2, Some(7))], 40), None);
        assert_eq!(step(&[peer(1, Some(90))], 41), Some(vec![7, 15]));
        assert_eq!(step(&[peer(1, Some(90))], 3600), None);
        assert_eq!(step(&[peer(1, Some(80))], 3641), Some(vec![0, 80]));
    }
}

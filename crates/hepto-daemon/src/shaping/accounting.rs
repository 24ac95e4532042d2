//! Derives the traffic through the Internet connection, and its users, from cumulative counters.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_net::Network;
use hepto_net::bandwidth::Usage;
use hepto_shaper::{DOWN, Meter, Traffic, UP};
use hepto_status::UploadStatus;
use hepto_tunnel::{PeerReport, Tunnel};

/// Window of the rates in `status`.
const WINDOW: Duration = Duration::from_secs(3);

/// The counters at the last tick.
pub(super) struct Accounting {
    usage: Option<[Usage; 2]>,
    /// Inner bytes per peer and direction.
    peers: BTreeMap<[u8; 32], [u64; 2]>,
    /// Bytes sent and their rate: of the uplink, the relay, backups and the cluster.
    upload: [(u64, Meter); 4],
}

impl Accounting {
    pub fn new() -> Accounting {
        Accounting {
            usage: None,
            peers: BTreeMap::new(),
            upload: std::array::from_fn(|_| (0, Meter::new(WINDOW))),
        }
    }

    /// Returns the traffic since the last call.
    pub fn record(
        &mut self,
        now: Duration,
        usage: Option<[Usage; 2]>,
        reports: &[PeerReport],
        network: &Network,
        tunnel: &Tunnel,
    ) -> [Traffic; 2] {
        let counters = |report: &PeerReport| [report.tx_bytes, report.rx_bytes];
        let current = reports
            .iter()
            .map(|report| (report.public_key, counters(report)))
            .collect();
        let previous = std::mem::replace(&mut self.peers, current);
        let peer_bytes = |direction: usize, is_local: bool| -> u64 {
            let matching = reports.iter().filter(|report| {
                report
                    .endpoint
                    .is_some_and(|endpoint| network.is_local(endpoint.ip()) == is_local)
            });
            let bytes = |report: &PeerReport| {
                counters(report)[direction]
                    .checked_sub(previous.get(&report.public_key)?[direction])
            };
            matching.filter_map(bytes).sum()
        };
        let interval = std::mem::replace(&mut self.usage, usage).zip(usage);
        let classes = tunnel.class_bytes();
        let sent = usage.map_or(0, |usage| usage[UP].total);
        let totals = [
            sent,
            tunnel.counters().relayed_bytes,
            classes.low,
            classes.high,
        ];
        for ((last, meter), total) in self.upload.iter_mut().zip(totals) {
            meter.record(now, total.saturating_sub(std::mem::replace(last, total)));
        }
        [UP, DOWN].map(|direction| Traffic {
            total: interval.map_or(0, |(before, after)| {
                internet_bytes(
                    before[direction],
                    after[direction],
                    peer_bytes(direction, true),
                )
            }),
            peers: peer_bytes(direction, false),
        })
    }

    pub fn upload(&self) -> UploadStatus {
        let [total, relay, backups, cluster] =
            self.upload.each_ref().map(|(_, meter)| meter.rate() as u64);
        UploadStatus {
            relay_bits_s: relay,
            backups_bits_s: backups,
            cluster_bits_s: cluster,
            pods_bits_s: total.saturating_sub(relay + backups + cluster),
        }
    }
}

/// The shaper counts exactly what leaves the local network. Without it, only the traffic with local
/// peers is known to stay there.
fn internet_bytes(before: Usage, after: Usage, local_peers: u64) -> u64 {
    let limited = after.limited.zip(before.limited);
    let limited = limited.and_then(|(after, before)| after.checked_sub(before));
    limited.unwrap_or(after.total.saturating_sub(before.total + local_peers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shaper_counter_is_used_unless_it_restarted() {
        let usage = |total, limited| Usage { total, limited };
        let bytes = |before, after| internet_bytes(usage(1000, before), usage(1900, after), 200);
        assert_eq!(bytes(Some(50), Some(150)), 100);
        assert_eq!(bytes(None, Some(150)), 700);
        assert_eq!(bytes(Some(500), Some(150)), 700);
        assert_eq!(internet_bytes(usage(1000, None), usage(10, None), 0), 0);
    }
}

//! Read-only access to a running tunnel, for status output.

use std::fmt::Write as _;
use std::sync::Weak;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ipnet::IpNet;

use crate::peer::PeerReport;
use crate::protocol::OVERHEAD;
use crate::shared::Shared;

/// A weak handle to a tunnel. It does not keep the socket or interface open after the tunnel stops.
#[derive(Clone)]
pub struct Observer(pub(crate) Weak<Shared>);

/// A copy of a tunnel's state.
#[derive(Clone, Debug)]
pub struct View {
    /// UDP listen port.
    pub port: u16,
    /// Keepalive interval for peers with a session.
    pub keepalive: Duration,
    /// All peers, each with its allowed IPs.
    pub peers: Vec<(PeerReport, Vec<IpNet>)>,
}

impl Observer {
    /// Returns the current state, or `None` if the tunnel has stopped.
    pub fn view(&self) -> Option<View> {
        let shared = self.0.upgrade()?;
        let now = Instant::now();
        let table = shared.table.load();
        let peers = table.entries().iter();
        Some(View {
            port: shared.socket.port(),
            keepalive: shared.timeouts.keepalive,
            peers: peers
                .map(|entry| (entry.peer.report(now), entry.allowed_ips.clone()))
                .collect(),
        })
    }
}

impl View {
    /// Formats the response to `get=1` in WireGuard's cross-platform configuration protocol
    /// (<https://www.wireguard.com/xplatform/>), without private and preshared keys. `now` is the
    /// wall-clock time.
    pub fn uapi(&self, now: SystemTime) -> String {
        let mut text = format!("listen_port={}\n", self.port);
        for (peer, networks) in &self.peers {
            self.write_peer(&mut text, peer, networks, now);
        }
        text.push_str("errno=0\n\n");
        text
    }

    fn write_peer(
        &self,
        text: &mut String,
        peer: &PeerReport,
        networks: &[IpNet],
        now: SystemTime,
    ) {
        let mut line = |key: &str, value: &dyn std::fmt::Display| {
            writeln!(text, "{key}={value}").expect("writing to a String cannot fail");
        };
        line("public_key", &hex::encode(peer.public_key));
        line("protocol_version", &1);
        if let Some(endpoint) = peer.endpoint {
            line("endpoint", &endpoint);
        }
        // Zero means never.
        let handshake = peer.handshake_age.and_then(|age| now.checked_sub(age));
        let handshake = handshake.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let handshake = handshake.unwrap_or_default();
        line("last_handshake_time_sec", &handshake.as_secs());
        line("last_handshake_time_nsec", &handshake.subsec_nanos());
        // Other implementations include WireGuard's overhead in their byte counts.
        let wire_bytes = |bytes: u64, packets: u64| bytes + OVERHEAD as u64 * packets;
        line("tx_bytes", &wire_bytes(peer.tx_bytes, peer.tx_packets));
        line("rx_bytes", &wire_bytes(peer.rx_bytes, peer.rx_packets));
        let keepalive = self.keepalive.as_secs();
        line("persistent_keepalive_interval", &keepalive);
        for network in networks {
            line("allowed_ip", network);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> PeerReport {
        PeerReport {
            public_key: [number; 32],
            ..PeerReport::default()
        }
    }

    #[test]
    fn uapi_output_format() {
        let connected = PeerReport {
            endpoint: "[2001:db8::2]:51820".parse().ok(),
            handshake_age: Some(Duration::from_millis(1500)),
            rx_bytes: 1000,
            rx_packets: 2,
            tx_bytes: 500,
            tx_packets: 1,
            ..peer(0xab)
        };
        let networks = ["10.44.0.2/32", "fd44::2/128"].map(|net| net.parse().expect("a network"));
        let view = View {
            port: 51820,
            keepalive: Duration::from_secs(25),
            peers: vec![(connected, networks.to_vec()), (peer(0x0c), Vec::new())],
        };
        let expected = format!(
            "listen_port=51820\n\
             public_key={}\n\
             protocol_version=1\n\
             endpoint=[2001:db8::2]:51820\n\
             last_handshake_time_sec=98\n\
             last_handshake_time_nsec=500000000\n\
             tx_bytes=532\n\
             rx_bytes=1064\n\
             persistent_keepalive_interval=25\n\
             allowed_ip=10.44.0.2/32\n\
             allowed_ip=fd44::2/128\n\
             public_key={}\n\
             protocol_version=1\n\
             last_handshake_time_sec=0\n\
             last_handshake_time_nsec=0\n\
             tx_bytes=0\n\
             rx_bytes=0\n\
             persistent_keepalive_interval=25\n\
             errno=0\n\n",
            "ab".repeat(32),
            "0c".repeat(32)
        );
        assert_eq!(view.uapi(UNIX_EPOCH + Duration::from_secs(100)), expected);
        // A machine whose clock is still near the epoch.
        let early = view.uapi(UNIX_EPOCH + Duration::from_secs(1));
        assert!(early.contains("last_handshake_time_sec=0\n"));
    }
}

//! Tunnel-wide traffic and drop counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// Totals since the tunnel started. Traffic counters refer to inner packets; drop counters are in
/// packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Packets written to the TUN device.
    pub rx_packets: u64,
    /// Bytes written to the TUN device.
    pub rx_bytes: u64,
    /// Packets encrypted and sent.
    pub tx_packets: u64,
    /// Inner bytes encrypted and sent.
    pub tx_bytes: u64,
    /// Outbound packets whose destination matches no peer.
    pub no_peer: u64,
    /// Outbound packets that expired or were displaced while queued for a session.
    pub no_session: u64,
    /// Reads from the TUN device that were not valid IP packets.
    pub unroutable: u64,
    /// Encrypted datagrams that the kernel rejected.
    pub send_failed: u64,
    /// Inbound packets whose inner source address is not in the peer's allowed IPs, or that a
    /// client sent to anything but its service.
    pub spoofed: u64,
    /// Authenticated messages that contained no IP packet.
    pub malformed: u64,
    /// Data messages for an unknown or expired index or session.
    pub unknown_session: u64,
    /// Forged or replayed data messages.
    pub unauthentic: u64,
    /// Rejected handshake messages: forged, replayed, or from an unknown key.
    pub handshakes_refused: u64,
    /// Handshake messages deferred under load: answered with a cookie, or over the per-source
    /// limit.
    pub rate_limited: u64,
    /// Bytes of messages relayed between other peers.
    pub relayed_bytes: u64,
    /// Messages dropped by the relay rate limit.
    pub relay_limited: u64,
    /// Decrypted packets that the TUN device rejected.
    pub tun_failed: u64,
    /// Non-WireGuard datagrams passed to the sink.
    pub sink: u64,
}

/// Thread-safe form of [`Counters`]. The counters are independent, so ordering is relaxed.
#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    rx_packets: AtomicU64,
    rx_bytes: AtomicU64,
    tx_packets: AtomicU64,
    tx_bytes: AtomicU64,
    by_reason: [AtomicU64; Reason::COUNT],
}

/// The reason why a packet or datagram was dropped or diverted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    NoPeer,
    NoSession,
    Unroutable,
    SendFailed,
    Spoofed,
    Malformed,
    UnknownSession,
    Unauthentic,
    HandshakeRefused,
    RateLimited,
    Relayed,
    RelayLimited,
    TunFailed,
    Sink,
}

impl Reason {
    const COUNT: usize = Reason::Sink as usize + 1;
}

impl AtomicCounters {
    pub(crate) fn received(&self, packets: u64, bytes: u64) {
        self.rx_packets.fetch_add(packets, Ordering::Relaxed);
        self.rx_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn sent(&self, packets: u64, bytes: u64) {
        self.tx_packets.fetch_add(packets, Ordering::Relaxed);
        self.tx_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, reason: Reason, packets: u64) {
        if packets > 0 {
            self.by_reason[reason as usize].fetch_add(packets, Ordering::Relaxed);
        }
    }

    pub(crate) fn read(&self) -> Counters {
        let by_reason = |reason: Reason| self.by_reason[reason as usize].load(Ordering::Relaxed);
        Counters {
            rx_packets: self.rx_packets.load(Ordering::Relaxed),
            rx_bytes: self.rx_bytes.load(Ordering::Relaxed),
            tx_packets: self.tx_packets.load(Ordering::Relaxed),
            tx_bytes: self.tx_bytes.load(Ordering::Relaxed),
            no_peer: by_reason(Reason::NoPeer),
            no_session: by_reason(Reason::NoSession),
            unroutable: by_reason(Reason::Unroutable),
            send_failed: by_reason(Reason::SendFailed),
            spoofed: by_reason(Reason::Spoofed),
            malformed: by_reason(Reason::Malformed),
            unknown_session: by_reason(Reason::UnknownSession),
            unauthentic: by_reason(Reason::Unauthentic),
            handshakes_refused: by_reason(Reason::HandshakeRefused),
            rate_limited: by_reason(Reason::RateLimited),
            relayed_bytes: by_reason(Reason::Relayed),
            relay_limited: by_reason(Reason::RelayLimited),
            tun_failed: by_reason(Reason::TunFailed),
            sink: by_reason(Reason::Sink),
        }
    }
}

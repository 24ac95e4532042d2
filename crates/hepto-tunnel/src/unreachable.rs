//! Rejects new TCP connections to an offline peer with ICMP "host unreachable".
//!
//! A proxy can then try another server at once, instead of after its connect timeout. Established
//! connections are left alone, so they survive a short outage.

use std::net::IpAddr;

use crate::icmp;
use crate::packet;
use crate::shared::Shared;
use crate::tun::HEADROOM;

const TCP: u8 = 6;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// Offset of the flags in the TCP header.
const FLAGS_OFFSET: usize = 13;
/// Covers the IP and TCP headers with all options.
const MAX_QUOTED_BYTES: usize = 120;
const ICMP_HEADER_BYTES: usize = 8;
const MAX_MESSAGE_BYTES: usize = 40 + ICMP_HEADER_BYTES + MAX_QUOTED_BYTES;

/// Responds to `packet` if it opens a connection to one of `Options::reject_offline`. There is no
/// rate limit, because the response stays on this host, and a missing one causes a timeout.
pub(crate) fn reject(packet: &[u8], shared: &Shared) {
    let is_covered = |address| {
        shared
            .reject_offline
            .iter()
            .any(|network| network.contains(&address))
    };
    if !packet::destination(packet).is_some_and(is_covered) {
        return;
    }
    let mut message = [0; HEADROOM + MAX_MESSAGE_BYTES];
    if let Some(length) = write(packet, &mut message[HEADROOM..]) {
        // If the interface is down, the message is not needed.
        let _ = shared.tun.write(&mut message[..HEADROOM + length]);
    }
}

/// Writes the message into the zeroed `out` and returns its length, if `packet` is a TCP SYN.
fn write(packet: &[u8], out: &mut [u8]) -> Option<usize> {
    let from = packet::destination(packet)?;
    let to = packet::source(packet)?;
    let (header_len, protocol, tcp_start) = match to {
        // A later fragment has no TCP header.
        IpAddr::V4(_) if packet[6] & 0x1f != 0 || packet[7] != 0 => return None,
        IpAddr::V4(_) => (20, packet[9], usize::from(packet[0] & 0x0f) * 4),
        IpAddr::V6(_) => (40, packet[6], 40),
    };
    if protocol != TCP || packet.get(tcp_start + FLAGS_OFFSET)? & (SYN | ACK) != SYN {
        return None;
    }
    let quoted = &packet[..packet.len().min(MAX_QUOTED_BYTES)];
    let message = &mut out[..header_len + ICMP_HEADER_BYTES + quoted.len()];
    icmp::write(from, to, message, |body, v6| {
        // Address unreachable (RFC 4443, 3.1), or host unreachable (RFC 792).
        body[..2].copy_from_slice(if v6 { &[1, 3] } else { &[3, 1] });
        body[ICMP_HEADER_BYTES..].copy_from_slice(quoted);
    });
    Some(message.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offload::packet_spec::PacketSpec;

    fn response(spec: &PacketSpec) -> Option<Vec<u8>> {
        let mut out = [0; MAX_MESSAGE_BYTES];
        let length = write(&spec.packet(), &mut out)?;
        Some(out[..length].to_vec())
    }

    #[test]
    fn syn_gets_host_unreachable() {
        for (v6, header_len, kind) in [(false, 20, [3, 1]), (true, 40, [1, 3])] {
            let spec = PacketSpec {
                v6,
                flags: SYN,
                payload: vec![5; 200],
                ..PacketSpec::default()
            };
            let syn = spec.packet();
            let message = response(&spec).unwrap();
            let body = &message[header_len..];
            assert_eq!(body[..2], kind);
            assert_eq!(body[ICMP_HEADER_BYTES..], syn[..MAX_QUOTED_BYTES]);
            assert_eq!(packet::destination(&message), packet::source(&syn));
        }
    }

    #[test]
    fn other_packets_get_no_response() {
        for (udp, flags) in [(false, ACK), (false, SYN | ACK), (true, SYN)] {
            let spec = PacketSpec {
                udp,
                flags,
                payload: vec![SYN; 20],
                ..PacketSpec::default()
            };
            assert_eq!(response(&spec), None);
        }
    }
}

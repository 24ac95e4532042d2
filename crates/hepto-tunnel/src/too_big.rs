//! What routers tell whoever sent a packet that is too big for the next link (RFC 1191; RFC 8201).
//!
//! The packet itself arrives nevertheless, [in pieces](crate::fragment). Whoever is told sends shorter ones, which cost less.

use std::net::IpAddr;

use crate::icmp;
use crate::packet;
use crate::shared::Shared;
use crate::tun::HEADROOM;

/// Told in a quarter of a second at most.
const OFTEN: u8 = 25;

/// The longest message, and thus how much of the packet it repeats (RFC 1812, 4.3.2.3; RFC 4443, 2.4).
const V4: usize = 576;
const V6: usize = 1280;

/// Tells senders, within limits.
pub(crate) struct Teller {
    message: [u8; HEADROOM + V6],
    /// The tick of the timer that this counts for.
    tick: u64,
    told: u8,
}

impl Teller {
    pub(crate) fn new() -> Teller {
        Teller {
            message: [0; HEADROOM + V6],
            tick: 0,
            told: 0,
        }
    }

    /// Tells the sender of `packet` that `longest` bytes are the most, where it can do something about it.
    pub(crate) fn tell(&mut self, packet: &[u8], longest: usize, shared: &Shared) {
        let tick = shared.heartbeats.timer.read();
        if std::mem::replace(&mut self.tick, tick) != tick {
            self.told = 0;
        }
        if self.told < OFTEN
            && let Some(length) = write(packet, longest, &mut self.message[HEADROOM..])
        {
            self.told += 1;
            // An interface that is down needs to be told nothing.
            let _ = shared.tun.write(&mut self.message[..HEADROOM + length]);
        }
    }
}

/// Writes the message into `out`, as if the destination had sent it: it is the one address of which the kernel is sure that its
/// packets come through the tunnel. Returns its length; None for who may not be told, or could not obey.
fn write(packet: &[u8], longest: usize, out: &mut [u8]) -> Option<usize> {
    let (from, to) = (packet::destination(packet)?, packet::source(packet)?);
    let (head, most) = match to {
        // Without this flag any router may cut it. Of a datagram in pieces the first alone is told of (RFC 1122, 3.2.2).
        IpAddr::V4(_) if packet[6] & 0x40 != 0 && packet[6] & 0x1f == 0 && packet[7] == 0 => {
            (20, V4)
        }
        // No sender of IPv6 goes below its least MTU.
        IpAddr::V6(_) if longest >= V6 => (40, V6),
        _ => return None,
    };
    let quoted = packet.len().min(most - head - 8);
    let message = &mut out[..head + 8 + quoted];
    message.fill(0);
    icmp::write(from, to, message, |body, v6| {
        body[..2].copy_from_slice(if v6 { &[2, 0] } else { &[3, 4] });
        // A word in the last half of four bytes, or all of them: either way it ends there.
        body[6..8].copy_from_slice(&(longest as u16).to_be_bytes());
        body[8..].copy_from_slice(&packet[..quoted]);
    });
    Some(message.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offload::checksum;
    use crate::offload::flow::PacketSpec;

    fn told(packet: &[u8], longest: usize) -> Option<Vec<u8>> {
        let mut out = [0xff; V6];
        let length = write(packet, longest, &mut out)?;
        Some(out[..length].to_vec())
    }

    fn packet(v6: bool, dont_fragment: bool) -> Vec<u8> {
        let spec = PacketSpec {
            v6,
            dont_fragment,
            payload: vec![5; 1260],
            ..PacketSpec::default()
        };
        spec.packet()
    }

    #[test]
    fn messages_are_those_of_the_rfcs() {
        for (v6, head, start, length) in
            [(false, 20, [3, 4, 0, 0], V4), (true, 40, [2, 0, 0, 0], V6)]
        {
            let packet = packet(v6, true);
            let message = told(&packet, 1292).expect("it may be told");
            assert_eq!(message.len(), length);
            let body = &message[head..];
            assert_eq!((&body[..2], &body[4..8]), (&start[..2], &[0, 0, 5, 12][..]));
            assert_eq!(body[8..], packet[..body.len() - 8]);
            let pseudo = if v6 {
                checksum::pseudo(&message, 58, body.len())
            } else {
                0
            };
            assert_eq!(checksum::fold(checksum::sum(pseudo, body)), 0xffff);
            let (from, to) = (packet::source(&message), packet::destination(&message));
            assert_eq!(
                (from, to),
                (packet::destination(&packet), packet::source(&packet))
            );
        }
    }

    #[test]
    fn who_could_not_obey_is_not_told() {
        assert_eq!(told(&packet(false, false), 1292), None);
        assert_eq!(told(&packet(true, true), 1279), None);
        assert!(told(&packet(false, true), 1200).is_some());
        let mut later = packet(false, true);
        later[7] = 9;
        assert_eq!(told(&later, 1292), None);
    }
}

//! Measures one-way delays with ICMP timestamp messages (RFC 792) through the tunnel.
//!
//! Every Linux kernel replies to them, so any peer works. If the peer runs this crate, its receive
//! thread replies instead, with the time at which the kernel received the datagram. The time that
//! either end waits for a CPU is then not part of the measurement.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::icmp::{self, ICMP};

/// Length of a request or reply, including the IPv4 header.
pub(crate) const PROBE_BYTES: usize = 40;

const REQUEST: u8 = 13;
const REPLY: u8 = 14;

/// Identifier and sequence number. Other timestamp messages are left to the kernel.
const LABEL: [u8; 4] = *b"hpto";

/// Timestamps count milliseconds since midnight UTC.
const DAY_MS: i64 = 86_400_000;

/// A longer round trip means that a clock was set.
const MAX_ROUND_TRIP_MS: i32 = 10_000;

/// Replies that are stored per peer until the caller collects them.
const MAX_SAMPLES: usize = 16;

/// Timer ticks after the last probe until receive timestamps are disabled: 5 s.
const TIMESTAMP_TICKS: u32 = 20;

/// The result of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelaySample {
    /// Time since the request was sent.
    pub age: Duration,
    /// Delay of the request in milliseconds, plus the unknown offset of the peer's clock.
    pub outbound_ms: i32,
    /// Delay of request and reply in milliseconds, without the peer's processing time.
    pub round_trip_ms: u32,
}

/// Milliseconds since midnight UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timestamp(u32);

impl Timestamp {
    pub(crate) fn now() -> Timestamp {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Timestamp::from_unix_ms(now.unwrap_or_default().as_millis() as i64)
    }

    pub(crate) fn from_unix_ms(milliseconds: i64) -> Timestamp {
        Timestamp(milliseconds.rem_euclid(DAY_MS) as u32)
    }

    /// Returns the difference in milliseconds, between -12 and +12 hours.
    fn since(self, earlier: Timestamp) -> i32 {
        wrap(i64::from(self.0) - i64::from(earlier.0))
    }
}

fn wrap(milliseconds: i64) -> i32 {
    ((milliseconds + DAY_MS / 2).rem_euclid(DAY_MS) - DAY_MS / 2) as i32
}

/// A timestamp request or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) is_request: bool,
    pub(crate) from: IpAddr,
    pub(crate) to: IpAddr,
    /// The originate, receive and transmit timestamps.
    times: [Timestamp; 3],
}

impl Probe {
    /// Both addresses must be IPv4.
    pub(crate) fn request(from: IpAddr, to: IpAddr, now: Timestamp) -> Probe {
        Probe {
            is_request: true,
            from,
            to,
            times: [now, Timestamp(0), Timestamp(0)],
        }
    }

    pub(crate) fn reply(&self, received: Timestamp, now: Timestamp) -> Probe {
        Probe {
            is_request: false,
            from: self.to,
            to: self.from,
            times: [self.times[0], received, now],
        }
    }

    /// Returns `None` for any other packet, in most cases after one comparison.
    #[inline]
    pub(crate) fn parse(packet: &[u8]) -> Option<Probe> {
        let packet: &[u8; PROBE_BYTES] = packet.try_into().ok()?;
        let word = |at: usize| [packet[at], packet[at + 1], packet[at + 2], packet[at + 3]];
        let is_probe = packet[0] == 0x45
            && packet[9] == ICMP
            && matches!(packet[20], REQUEST | REPLY)
            && word(24) == LABEL;
        is_probe.then(|| Probe {
            is_request: packet[20] == REQUEST,
            from: Ipv4Addr::from(word(12)).into(),
            to: Ipv4Addr::from(word(16)).into(),
            times: [28, 32, 36].map(|at| Timestamp(u32::from_be_bytes(word(at)))),
        })
    }

    pub(crate) fn encode(&self) -> [u8; PROBE_BYTES] {
        let mut packet = [0; PROBE_BYTES];
        icmp::write(self.from, self.to, &mut packet, |message, _| {
            message[0] = if self.is_request { REQUEST } else { REPLY };
            message[4..8].copy_from_slice(&LABEL);
            for (field, time) in message[8..].chunks_mut(4).zip(self.times) {
                field.copy_from_slice(&time.0.to_be_bytes());
            }
        });
        packet
    }
}

/// The replies of one peer, each with its arrival time.
#[derive(Debug, Default)]
pub(crate) struct Replies(Vec<(Probe, Timestamp)>);

impl Replies {
    /// Stores a reply without allocating: there is no capacity before the first [`Replies::take`].
    pub(crate) fn push(&mut self, reply: Probe, received: Timestamp) {
        if self.0.len() < self.0.capacity() {
            self.0.push((reply, received));
        }
    }

    pub(crate) fn take(&mut self, now: Timestamp) -> Vec<DelaySample> {
        let samples = self.0.drain(..).filter_map(|(reply, received)| {
            let [sent, peer_received, peer_sent] = reply.times;
            let outbound_ms = peer_received.since(sent);
            let round_trip = wrap(i64::from(outbound_ms) + i64::from(received.since(peer_sent)));
            // Rounding to milliseconds can make a short round trip negative.
            if !(-2..MAX_ROUND_TRIP_MS).contains(&round_trip) {
                return None;
            }
            Some(DelaySample {
                age: Duration::from_millis(now.since(sent).try_into().ok()?),
                outbound_ms,
                round_trip_ms: round_trip.max(0).unsigned_abs(),
            })
        });
        let samples = samples.collect();
        self.0.reserve(MAX_SAMPLES);
        samples
    }
}

/// Enables the socket's receive timestamps only while probes are exchanged, because the kernel
/// then reads the clock for every packet of the host.
#[derive(Debug, Default)]
pub(crate) struct ReceiveTimestamps {
    remaining_ticks: AtomicU32,
}

impl ReceiveTimestamps {
    pub(crate) fn keep_enabled(&self) {
        self.remaining_ticks
            .store(TIMESTAMP_TICKS, Ordering::Relaxed);
    }

    /// Returns the value to set the socket option to, or `None` if it stays disabled. It is set at
    /// every tick, since the socket may have been replaced.
    pub(crate) fn tick(&self) -> Option<bool> {
        let decrement = |ticks: u32| ticks.checked_sub(1);
        let order = Ordering::Relaxed;
        let ticks = self.remaining_ticks.fetch_update(order, order, decrement);
        ticks.ok().map(|ticks| ticks > 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offload::checksum;

    fn request(sent: i64) -> Probe {
        let [from, to] = [1, 2].map(|host| IpAddr::from([10, 44, 0, host]));
        Probe::request(from, to, Timestamp::from_unix_ms(sent))
    }

    /// A round trip with 30 ms outbound, 500 ms in the peer and 10 ms inbound.
    fn samples(sent: i64, offset: i64, own_clock_step: i64) -> Vec<DelaySample> {
        let at = |elapsed: i64| Timestamp::from_unix_ms(sent + elapsed);
        let mut replies = Replies::default();
        replies.take(at(0));
        let reply = request(sent).reply(at(30 + offset), at(530 + offset));
        replies.push(reply, at(540 + own_clock_step));
        replies.take(at(600))
    }

    #[test]
    fn request_matches_rfc_792() {
        let packet = request(0x0102_0304).encode();
        assert_eq!(packet[20..22], [13, 0]);
        assert_eq!(packet[28..32], [1, 2, 3, 4]);
        assert_eq!(checksum::fold(checksum::sum(0, &packet[20..])), 0xffff);
        assert_eq!(Probe::parse(&packet), Some(request(0x0102_0304)));
        let mut foreign = packet;
        foreign[24] ^= 1;
        assert_eq!(Probe::parse(&foreign), None);
    }

    #[test]
    fn round_trip_excludes_processing_time_and_clock_offset() {
        for sent in [1000, DAY_MS - 20] {
            for offset in [0, -7000, 3_600_000] {
                let expected = DelaySample {
                    age: Duration::from_millis(600),
                    outbound_ms: 30 + offset,
                    round_trip_ms: 40,
                };
                assert_eq!(samples(sent, offset.into(), 0), [expected]);
            }
        }
    }

    #[test]
    fn clock_step_discards_the_sample() {
        assert_eq!(samples(1000, 0, -100), []);
        assert_eq!(samples(1000, 0, 60_000), []);
    }

    #[test]
    fn receive_timestamps_end_after_the_last_probe() {
        let timestamps = ReceiveTimestamps::default();
        assert_eq!(timestamps.tick(), None);
        timestamps.keep_enabled();
        let values: Vec<bool> = std::iter::from_fn(|| timestamps.tick()).collect();
        assert_eq!((values.first(), values.last()), (Some(&true), Some(&false)));
    }

    #[test]
    fn unsolicited_replies_are_not_stored() {
        let mut replies = Replies::default();
        let now = Timestamp(5);
        replies.push(request(5).reply(now, now), now);
        assert_eq!(replies.take(now), []);
    }
}

//! IP fragmentation of inner packets that exceed the path MTU (RFC 791, 3.2; RFC 8200, 4.5).
//!
//! The receiver's kernel reassembles them, whichever WireGuard implementation it runs. This is
//! transparent to the sender, so a pod can keep the MTU that it started with.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::offload::checksum;
use crate::padding::padded;

/// Fragment offsets are in units of 8 bytes.
const OFFSET_UNIT: usize = 8;

/// The IPv4 MF flag, and the offset mask, which is also the maximum offset in IPv6.
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET_MASK: u16 = 0x1fff;

/// IPv6 extension headers that stay in front of the fragment header: routers may read them, or the
/// sender has already fragmented after them.
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const DESTINATION_OPTIONS: u8 = 60;

/// Protocol number and length of the IPv6 fragment header.
const FRAGMENT: u8 = 44;
const FRAGMENT_LENGTH: usize = 8;

/// Identification of the next fragmented packet. It starts at a random value, because fragments
/// from a previous run may still await reassembly.
static NEXT_IDENTIFICATION: LazyLock<AtomicU32> =
    LazyLock::new(|| AtomicU32::new(RandomState::new().build_hasher().finish() as u32));

/// Splits `packet` into fragments of at most `max_len` bytes, writes each into `buffer` and passes
/// it to `emit`. All are zero-padded to the same length, so that they fit one GSO send. Returns
/// false if the packet cannot be fragmented.
pub(crate) fn split(
    packet: &[u8],
    max_len: usize,
    buffer: &mut [u8],
    mut emit: impl FnMut(&[u8]),
) -> bool {
    let Some(original) = Original::of(packet) else {
        return false;
    };
    let payload = &packet[original.payload..];
    let max_payload = max_len.saturating_sub(original.header) / OFFSET_UNIT * OFFSET_UNIT;
    let end = usize::from(original.offset) + payload.len() / OFFSET_UNIT;
    if max_payload == 0 || payload.is_empty() || end > OFFSET_MASK.into() {
        return false;
    }
    let count = payload.len().div_ceil(max_payload);
    let chunk_len = payload.len().div_ceil(count).next_multiple_of(OFFSET_UNIT);
    let buffer = &mut buffer[..padded(original.header + chunk_len, max_len)];
    for (number, chunk) in payload.chunks(chunk_len).enumerate() {
        let (header, rest) = buffer.split_at_mut(original.header);
        let at = number * chunk_len;
        original.write(header, at, chunk.len(), at + chunk.len() < payload.len());
        let (copy, zeros) = rest.split_at_mut(chunk.len());
        copy.copy_from_slice(chunk);
        zeros.fill(0);
        emit(buffer);
    }
    true
}

/// The packet to be fragmented. It may itself be a fragment.
struct Original<'a> {
    packet: &'a [u8],
    /// Offset of the payload.
    payload: usize,
    /// Header length of each resulting fragment.
    header: usize,
    /// IPv6 only: offset of the Next Header field that announces the fragment header.
    next_header: usize,
    identification: u32,
    /// The packet's own fragment offset and MF flag.
    offset: u16,
    more: bool,
}

impl Original<'_> {
    fn of(packet: &[u8]) -> Option<Original<'_>> {
        match packet.first()? >> 4 {
            4 if packet.len() >= 20 => Original::v4(packet),
            6 if packet.len() >= 40 => Original::v6(packet),
            _ => None,
        }
    }

    fn v4(packet: &[u8]) -> Option<Original<'_>> {
        let header = usize::from(packet[0] & 15) * 4;
        let offset = word(packet, 6) & OFFSET_MASK;
        let more = word(packet, 6) & MORE_FRAGMENTS != 0;
        let identification = if offset > 0 || more {
            word(packet, 4).into()
        } else {
            NEXT_IDENTIFICATION.fetch_add(1, Ordering::Relaxed)
        };
        (20..=packet.len()).contains(&header).then_some(Original {
            packet,
            payload: header,
            header,
            next_header: 0,
            identification,
            offset,
            more,
        })
    }

    fn v6(packet: &[u8]) -> Option<Original<'_>> {
        let mut next_header = 6;
        let mut at = 40;
        while [HOP_BY_HOP, ROUTING, DESTINATION_OPTIONS].contains(&packet[next_header]) {
            let length = OFFSET_UNIT + OFFSET_UNIT * usize::from(*packet.get(at + 1)?);
            next_header = at;
            at += length;
        }
        let header = at + FRAGMENT_LENGTH;
        let original = Original {
            packet,
            payload: at,
            header,
            next_header,
            identification: 0,
            offset: 0,
            more: false,
        };
        if packet.len() < header {
            return None;
        }
        Some(if packet[next_header] == FRAGMENT {
            Original {
                payload: header,
                identification: u32::from(word(packet, at + 4)) << 16
                    | u32::from(word(packet, at + 6)),
                offset: word(packet, at + 2) / OFFSET_UNIT as u16,
                more: word(packet, at + 2) & 1 != 0,
                ..original
            }
        } else {
            Original {
                identification: NEXT_IDENTIFICATION.fetch_add(1, Ordering::Relaxed),
                ..original
            }
        })
    }

    /// Writes the header of the fragment that holds `length` payload bytes starting at `at`.
    fn write(&self, header: &mut [u8], at: usize, length: usize, has_next: bool) {
        let offset = self.offset + (at / OFFSET_UNIT) as u16;
        let more = has_next || self.more;
        header[..self.payload].copy_from_slice(&self.packet[..self.payload]);
        let total = header.len() + length;
        let mut put = |at: usize, value: u16| {
            header[at..at + 2].copy_from_slice(&value.to_be_bytes());
        };
        if self.packet[0] >> 4 == 4 {
            put(2, total as u16);
            put(4, self.identification as u16);
            put(6, offset | if more { MORE_FRAGMENTS } else { 0 });
            checksum::set_ipv4(header);
            return;
        }
        let fragment = self.header - FRAGMENT_LENGTH;
        put(4, (total - 40) as u16);
        put(
            fragment + 2,
            (offset * OFFSET_UNIT as u16) | u16::from(more),
        );
        put(fragment + 4, (self.identification >> 16) as u16);
        put(fragment + 6, self.identification as u16);
        if self.packet[self.next_header] != FRAGMENT {
            header[self.next_header] = FRAGMENT;
            header[fragment] = self.packet[self.next_header];
            header[fragment + 1] = 0;
        }
    }
}

fn word(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::offload::packet_spec::PacketSpec;

    /// Returns the fragments of `packet` without padding, and asserts that their padded lengths are
    /// equal.
    fn fragments(packet: &[u8], max_len: usize) -> Option<Vec<Vec<u8>>> {
        let mut all = Vec::new();
        let mut lengths = Vec::new();
        let succeeded = split(packet, max_len, &mut vec![0xee; max_len], |fragment| {
            let length = match fragment[0] >> 4 {
                4 => usize::from(u16::from_be_bytes([fragment[2], fragment[3]])),
                _ => 40 + usize::from(u16::from_be_bytes([fragment[4], fragment[5]])),
            };
            assert!(fragment[length..].iter().all(|byte| *byte == 0));
            lengths.push(fragment.len());
            all.push(fragment[..length].to_vec());
        });
        assert!(
            lengths
                .iter()
                .all(|length| *length == lengths[0] && *length <= max_len)
        );
        succeeded.then_some(all)
    }

    /// Reassembles fragments into (protocol, payload). They may be in any order but must leave no
    /// gap.
    fn reassemble(mut fragments: Vec<Vec<u8>>) -> (u8, Vec<u8>) {
        let v6 = |bytes: &[u8]| bytes[0] >> 4 == 6;
        let position = |bytes: &[u8]| {
            if v6(bytes) {
                (word(bytes, 42) & !7, word(bytes, 42) & 1 != 0)
            } else {
                (
                    (word(bytes, 6) & OFFSET_MASK) * 8,
                    word(bytes, 6) & MORE_FRAGMENTS != 0,
                )
            }
        };
        fragments.sort_by_key(|bytes| position(bytes).0);
        let count = fragments.len();
        let mut payload = Vec::new();
        for (number, bytes) in fragments.iter().enumerate() {
            assert_eq!(position(bytes), (payload.len() as u16, number + 1 < count));
            let header_len = if v6(bytes) { 48 } else { 20 };
            if !v6(bytes) {
                assert_eq!(checksum::fold(checksum::sum(0, &bytes[..20])), 0xffff);
                assert_eq!(bytes[8..9], fragments[0][8..9]);
            }
            let id = |bytes: &[u8]| {
                if v6(bytes) {
                    bytes[44..48].to_vec()
                } else {
                    bytes[4..6].to_vec()
                }
            };
            assert_eq!(id(bytes), id(&fragments[0]));
            payload.extend(&bytes[header_len..]);
        }
        let first = &fragments[0];
        (if v6(first) { first[40] } else { first[9] }, payload)
    }

    proptest! {
        #[test]
        fn fragments_reassemble_to_original(
            v6: bool,
            length in 1200usize..9000,
            max_len in 100usize..1300,
            second_max_len in 100usize..1300,
        ) {
            let payload = (0..length).map(|number| number as u8).collect();
            let packet = PacketSpec { v6, payload, ..PacketSpec::default() }.packet();
            let header_len = if v6 { 40 } else { 20 };
            let original = (6, packet[header_len..].to_vec());
            let once = fragments(&packet, max_len).expect("fragmentation succeeds");
            prop_assert_eq!(reassemble(once.clone()), original.clone());
            // The sender or another tunnel may already have fragmented it.
            let twice = once.iter().rev().flat_map(|one| if one.len() > second_max_len { fragments(one, second_max_len).expect("fragmentation succeeds") } else { vec![one.clone()] });
            prop_assert_eq!(reassemble(twice.collect()), original);
        }

        #[test]
        fn arbitrary_input_never_exceeds_max_len(bytes in prop::collection::vec(any::<u8>(), 0..200), max_len in 0usize..200) {
            split(&bytes, max_len, &mut [0; 200], |fragment| assert!(fragment.len() <= max_len));
        }
    }

    #[test]
    fn identifications_differ_and_sizes_are_balanced() {
        let packet = PacketSpec {
            payload: vec![1; 1280],
            ..PacketSpec::default()
        };
        let ids = [0, 1].map(|_| {
            let parts = fragments(&packet.packet(), 1292).expect("fragmentation succeeds");
            let lengths: Vec<usize> = parts.iter().map(Vec::len).collect();
            assert_eq!(lengths, [676, 664]);
            parts[0][4..6].to_vec()
        });
        assert_ne!(ids[0], ids[1]);
    }

    #[test]
    fn unfragmentable_headers_precede_fragment_header() {
        let mut packet = PacketSpec {
            v6: true,
            payload: vec![1; 1200],
            ..PacketSpec::default()
        }
        .packet();
        let options = [6, 0, 1, 4, 0, 0, 0, 0];
        packet.splice(40..40, options);
        packet[6] = DESTINATION_OPTIONS;
        for one in fragments(&packet, 1000).expect("fragmentation succeeds") {
            assert_eq!(
                (one[6], &one[40..50]),
                (DESTINATION_OPTIONS, &[44, 0, 1, 4, 0, 0, 0, 0, 6, 0][..])
            );
            for again in fragments(&one, 400).expect("fragmentation succeeds") {
                assert_eq!(again[40..50], one[40..50]);
                assert_eq!(again[52..56], one[52..56], "same identification");
            }
        }
        // An extension header whose length exceeds the packet.
        packet[41] = 255;
        assert_eq!(fragments(&packet, 1000), None);
    }
}

//! The lengths of a trial's echo requests.

use crate::echo::{self, Way};

/// Requests of one send, numbered from 0.
pub(crate) const BURST: u8 = 4;

/// The number of the lone one, which follows.
pub(crate) const LONE: u8 = BURST;

/// What each of the burst is padded to.
const PADDED: usize = LONGEST - STEP;

/// By so much each request is longer than the one before. Padded themselves, the answers still differ.
const STEP: usize = 16;

/// The lone request, the longest: its answer does not end a burst either. As long as every tunnel carries, since IPv6 asks for so
/// much, and so nearly as long as bulk.
pub(crate) const LONGEST: usize = 1280;

/// Writes a request with its padding. Returns its length without, and with.
pub(crate) fn write(way: Way, round: u8, number: u8, out: &mut [u8; LONGEST]) -> (usize, usize) {
    let length = LONGEST - usize::from(LONE - number) * STEP;
    let (packet, padding) = out.split_at_mut(length);
    way.request([round, number], packet);
    padding.fill(0);
    (length, length.max(PADDED))
}

/// Round and number of the request of ours that a packet answers.
pub(crate) fn answered(packet: &[u8]) -> Option<(u8, u8)> {
    echo::answered(packet).map(|[round, number]| (round, number))
}

/// The way of the tests.
#[cfg(test)]
fn way() -> Way {
    let peer = "10.44.0.2/32".parse().expect("a network");
    Way::between(&[[10, 44, 0, 1].into()], &[peer]).expect("both are of one family")
}

/// The answer to a request, for tests: the request with another type.
#[cfg(test)]
pub(crate) fn answer(round: u8, number: u8) -> Vec<u8> {
    let mut packet = [0; LONGEST];
    let (length, _) = write(way(), round, number, &mut packet);
    packet[20] = 0;
    packet[..length].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Or they would be a burst of the peer's.
    #[test]
    fn each_answer_is_longer_than_the_one_before_also_when_it_is_padded() {
        let mut packet = [0xff; LONGEST];
        let lengths = (0..=LONE).map(|number| write(way(), 0, number, &mut packet));
        let lengths: Vec<(usize, usize)> = lengths.collect();
        let padded = |length: usize| crate::padding::padded(length, 1280);
        assert!(
            lengths
                .windows(2)
                .all(|pair| padded(pair[0].0) < padded(pair[1].0))
        );
        let (burst, lone) = lengths.split_at(BURST.into());
        assert!(burst.iter().all(|(_, padded)| *padded == PADDED));
        assert!(lone[0].1 > PADDED);
        write(way(), 0, 0, &mut packet);
        assert!(packet[lengths[0].0..].iter().all(|byte| *byte == 0));
    }
}

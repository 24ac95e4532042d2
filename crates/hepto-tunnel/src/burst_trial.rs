//! Whether bursts arrive, tried with every peer.
//!
//! Some kernels spoil datagrams of one UDP_SEGMENT send whose lengths are equal, as those of bulk are. It depends on the network
//! card, may happen in the hypervisor below this machine, and shows nowhere here: the peer's kernel drops them for their
//! checksums. So the peer is asked, by echo requests (RFC 792, RFC 4443) through the tunnel, which every WireGuard carries and
//! every kernel answers: some in one send, then one alone. If the lone one is answered again and again, and some place in the
//! burst never, bursts are lost, and this peer gets none until a later trial finds otherwise.
//!
//! The requests have different lengths under equal padding. The answers, of those lengths, so leave the peer one by one, and say
//! nothing of what becomes of *its* bursts.

pub(crate) mod request;

use std::time::{Duration, Instant};

use request::{BURST, LONE};

/// Between two rounds of a trial.
const PATIENCE: Duration = Duration::from_millis(500);

/// Rounds whose lone request is answered until a place in the burst that never was is taken for spoilt.
const FAILURES: u32 = 5;

/// Rounds of a trial at most: a peer that answers nothing says nothing.
const ROUNDS: u8 = 12;

/// Between two trials with a peer that we send much to: a virtual machine may move to another hypervisor.
const AGAIN: Duration = Duration::from_secs(600);

/// Bytes that are much: fifty times what a trial costs.
const MUCH: u64 = 650_000;

/// Between two trials with one that we send little to; others may reach it through us.
const SELDOM: Duration = Duration::from_secs(24 * 3600);

/// The same where the last one has changed the judgement to the worse, or the peer is elsewhere now: a line that loses much may
/// deceive.
const SOON: Duration = Duration::from_secs(60);

/// What is known of the way to one peer.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    loses_bursts: bool,
    stage: Stage,
}

#[derive(Debug, Default)]
enum Stage {
    /// Never tried yet, or we are elsewhere since.
    #[default]
    Due,
    Asked(Asked),
    Rest {
        since: Instant,
        time: Duration,
        /// Bytes sent to the peer until then.
        sent: u64,
    },
}

#[derive(Debug)]
struct Asked {
    at: Instant,
    round: u8,
    /// Places in the burst that were answered in any round, a bit each.
    places: u8,
    /// Rounds whose lone request was answered, a bit each.
    lone: u16,
}

impl Asked {
    fn first(now: Instant) -> Asked {
        Asked {
            at: now,
            round: 0,
            places: 0,
            lone: 0,
        }
    }
}

impl Trial {
    /// True when the last trial that found something has found that bursts are lost.
    pub(crate) fn loses_bursts(&self) -> bool {
        self.loses_bursts
    }

    /// Lets time pass, while there is a session. `sent`: bytes to the peer so far. Returns the round whose requests are due.
    pub(crate) fn tick(&mut self, sent: u64, now: Instant) -> Option<u8> {
        let passed = |since: Instant, time| now.saturating_duration_since(since) >= time;
        let next = match &self.stage {
            Stage::Due => Asked::first(now),
            Stage::Rest {
                since,
                time,
                sent: before,
            } => {
                let matters = *time == SOON || sent.saturating_sub(*before) >= MUCH;
                if !passed(*since, if matters { *time } else { SELDOM }) {
                    return None;
                }
                Asked::first(now)
            }
            Stage::Asked(asked) if asked.places == (1 << BURST) - 1 => {
                return self.rest(false, sent, now);
            }
            Stage::Asked(asked) if !passed(asked.at, PATIENCE) => return None,
            Stage::Asked(asked) if asked.lone.count_ones() >= FAILURES => {
                return self.rest(true, sent, now);
            }
            Stage::Asked(asked) if asked.round + 1 == ROUNDS => {
                return self.rest(self.loses_bursts, sent, now);
            }
            Stage::Asked(asked) => Asked {
                at: now,
                round: asked.round + 1,
                ..*asked
            },
        };
        let round = next.round;
        self.stage = Stage::Asked(next);
        Some(round)
    }

    fn rest(&mut self, loses_bursts: bool, sent: u64, now: Instant) -> Option<u8> {
        let worse = loses_bursts && !self.loses_bursts;
        self.loses_bursts = loses_bursts;
        self.stage = Stage::Rest {
            since: now,
            time: if worse { SOON } else { AGAIN },
            sent,
        };
        None
    }

    /// True while answers are waited for.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Asked(_))
    }

    /// Looks whether a packet of the peer is an answer.
    pub(crate) fn look(&mut self, packet: &[u8]) {
        if let Stage::Asked(asked) = &mut self.stage
            && let Some((round, number)) = request::answered(packet)
        {
            match number {
                LONE if round < ROUNDS => asked.lone |= 1 << round,
                // Of whichever round: a lossy line takes now this one, now that.
                0..BURST => asked.places |= 1 << number,
                _ => {}
            }
        }
    }

    /// We are elsewhere now.
    pub(crate) fn forget(&mut self) {
        self.stage = Stage::Due;
    }

    /// The peer is elsewhere now, or was just heard there: some are heard from two places in turn.
    pub(crate) fn doubt(&mut self) {
        if let Stage::Rest { time, .. } = &mut self.stage {
            *time = SOON;
        }
    }
}

#[cfg(test)]
mod tests;

//! How long a datagram may be to reach a peer.
//!
//! Reports of routers that one was too big may be forged, and often never come. So the peer itself is asked, as in
//! [`burst_trial`](crate::burst_trial): by a short echo request through the session, with zeroes up to the length that is tried.
//! It is answered by a short one, which says nothing of the way back: that is the peer's to find out. A still shorter request
//! follows. Where that one alone is answered, again and again, the length does not arrive.
//!
//! Full packets are tried at once on a new way, and later while long ones are sent, since a way may shrink. Where they do not
//! arrive, the longest that does is searched, by halves.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::echo;
use crate::protocol::OVERHEAD;

/// What every way with IPv6 carries, IP header included (RFC 8200, 5).
const LEAST: u16 = 1280;

/// Inner packets up to this length arrive on every way.
pub(crate) const SHORT: usize = LEAST as usize - headers(true);

/// Between two requests of one length: from one tick to the next. Transfers stand still meanwhile.
const PATIENCE: Duration = Duration::from_millis(200);

/// Short requests that are answered until the long ones beside them count as lost.
const FAILURES: u8 = 4;

/// Requests of one length at most: a peer that answers nothing says nothing.
const ROUNDS: u8 = 12;

/// Between two questions whether long packets still arrive, while some are sent.
const PAUSE: Duration = Duration::from_secs(5);

/// Between two searches where full packets do not arrive: the way may be wider again.
const AGAIN: Duration = Duration::from_secs(600);

/// The second byte of a label; the first is the number of the length. Those of burst trials are smaller.
pub(crate) const LONG_REQUEST: u8 = 0x10;
pub(crate) const SHORT_REQUEST: u8 = 0x11;

/// What is known of the way to one peer. Lengths have the IP header in them.
#[derive(Debug)]
pub(crate) struct PathMtu {
    /// The longest that is believed to arrive; None where full packets do.
    most: Option<u16>,
    /// The same as the last search has found it. It differs while the next one is under way.
    found: Option<u16>,
    /// The way is another since the last question.
    is_new: bool,
    /// Long packets were sent since the last question.
    in_use: bool,
    /// When the last question ended, and the last search.
    asked: Option<Instant>,
    searched: Option<Instant>,
    search: Option<Search>,
    /// Numbers the lengths that are asked for.
    number: u8,
}

#[derive(Debug)]
struct Search {
    /// Believed to arrive, and believed not to.
    arrives: u16,
    fails: u16,
    /// The length that is asked for now, how often it was, and when last.
    size: u16,
    rounds: u8,
    at: Instant,
    /// Whether a long request was answered, and how many short ones.
    answered: bool,
    short: u8,
}

/// A length to be tried.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) number: u8,
    pub(crate) size: u16,
}

/// Bytes of a datagram before and after an inner packet.
pub(crate) const fn headers(v6: bool) -> usize {
    OVERHEAD + 8 + if v6 { 40 } else { 20 }
}

impl Default for PathMtu {
    fn default() -> PathMtu {
        PathMtu {
            most: None,
            found: None,
            is_new: true,
            in_use: false,
            asked: None,
            searched: None,
            search: None,
            number: 0,
        }
    }
}

impl PathMtu {
    /// The longest inner packet that arrives at `remote`.
    pub(crate) fn longest(&self, remote: SocketAddr) -> usize {
        self.most.map_or(usize::MAX, |most| {
            usize::from(most) - headers(remote.is_ipv6())
        })
    }

    /// The longest datagram that arrives, where full ones do not.
    pub(crate) fn found(&self) -> Option<u16> {
        self.found
    }

    /// True while no search may change what is known.
    pub(crate) fn is_settled(&self) -> bool {
        self.most == self.found
    }

    /// The peer is elsewhere now, or we are.
    pub(crate) fn doubt(&mut self) {
        self.is_new = true;
    }

    /// Packets above [`SHORT`] are sent.
    pub(crate) fn carries_long(&mut self) {
        self.in_use = true;
    }

    /// True while answers are waited for.
    pub(crate) fn is_open(&self) -> bool {
        self.search.is_some()
    }

    /// Looks whether a packet of the peer is an answer.
    pub(crate) fn look(&mut self, packet: &[u8]) {
        if let Some(search) = &mut self.search
            && let Some([number, kind]) = echo::answered(packet)
            && number == self.number
        {
            match kind {
                LONG_REQUEST => search.answered = true,
                SHORT_REQUEST => search.short = search.short.saturating_add(1),
                _ => {}
            }
        }
    }

    /// Lets time pass, while there is a session and full packets make datagrams of `full` bytes. Returns what is to be asked.
    pub(crate) fn tick(&mut self, full: u16, now: Instant) -> Option<Question> {
        let passed = |since: Instant, time| now.saturating_duration_since(since) >= time;
        let Some(search) = &mut self.search else {
            return self.begin(full, now);
        };
        if search.answered {
            search.arrives = search.size;
        } else if !passed(search.at, PATIENCE) {
            return None;
        } else if search.short >= FAILURES {
            search.fails = search.size;
        } else if search.rounds == ROUNDS {
            self.end(now);
            return None;
        } else {
            search.rounds += 1;
            search.at = now;
            return Some(Question {
                number: self.number,
                size: search.size,
            });
        }
        let (arrives, fails) = (search.arrives, search.fails);
        self.most = (arrives < full).then_some(arrives);
        if fails - arrives > 1 {
            return Some(self.ask(arrives, fails, arrives.midpoint(fails), now));
        }
        self.found = self.most;
        self.end(now);
        None
    }

    /// Begins a search where one is due.
    fn begin(&mut self, full: u16, now: Instant) -> Option<Question> {
        let due = |since: Option<Instant>, time| {
            since.is_none_or(|since| now.saturating_duration_since(since) >= time)
        };
        // The TUN's MTU was lowered since.
        if self.most.is_some_and(|most| most >= full) {
            (self.most, self.found) = (None, None);
        }
        let usable = due(self.asked, PAUSE);
        let (arrives, most, size) = match self.most {
            _ if self.is_new && usable => (LEAST, full, full),
            most if self.in_use && usable => {
                let most = most.unwrap_or(full);
                (LEAST, most, most)
            }
            // A single byte more tells whether it is worth a search, which costs many full packets.
            Some(most) if due(self.searched, AGAIN) => (most, full, most + 1),
            _ => return None,
        };
        (self.is_new, self.in_use) = (false, false);
        if most == full {
            self.searched = Some(now);
        }
        (most > LEAST).then(|| self.ask(arrives, most + 1, size, now))
    }

    fn ask(&mut self, arrives: u16, fails: u16, size: u16, now: Instant) -> Question {
        self.number = self.number.wrapping_add(1);
        self.search = Some(Search {
            arrives,
            fails,
            size,
            rounds: 1,
            at: now,
            answered: false,
            short: 0,
        });
        Question {
            number: self.number,
            size,
        }
    }

    fn end(&mut self, now: Instant) {
        self.search = None;
        // The peer fell silent half-way.
        self.is_new |= !self.is_settled();
        self.asked = Some(now);
    }
}

#[cfg(test)]
mod tests;

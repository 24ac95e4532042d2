//! Per-source rate limit for handshakes under load.
//!
//! Under load a source must return a cookie, which proves its address. It then gets the same rate
//! as in kernel WireGuard. Without this limit, one peer or anyone replaying its messages could
//! consume all our CPU time. The table has a fixed size, and a new source evicts the least recently
//! active one. Many sources can at worst erase each other's history; none is rejected for lack of
//! memory.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hepto_base::TokenBucket;

/// Sustained minimum time between handshake messages from one source.
const INTERVAL: Duration = Duration::from_millis(50);

/// Messages that a source may send at once.
const BURST: u32 = 5;

/// Dimensions of the set-associative table: entries per set, and number of sets.
const ASSOCIATIVITY: usize = 4;
const SETS: usize = 256;

/// Token buckets of recently seen sources.
pub(crate) struct SourceLimiter {
    sets: Box<[[Entry; ASSOCIATIVITY]]>,
    /// Randomly keyed at startup, so an attacker cannot choose addresses that share a set.
    hash: RandomState,
}

#[derive(Clone)]
struct Entry {
    /// Hash of the source address.
    source: u64,
    bucket: TokenBucket,
}

impl Entry {
    fn new(source: u64, now: Instant) -> Entry {
        Entry {
            source,
            bucket: TokenBucket::new(BURST, INTERVAL, now),
        }
    }
}

impl SourceLimiter {
    pub(crate) fn new(start: Instant) -> SourceLimiter {
        let unused = std::array::from_fn(|_| Entry::new(0, start));
        SourceLimiter {
            sets: vec![unused; SETS].into_boxed_slice(),
            hash: RandomState::new(),
        }
    }

    /// Returns true and counts the message if `source` is within its limit. IPv6 sources are
    /// grouped by /64, because a host in a home can use any address of that prefix.
    pub(crate) fn admit(&mut self, source: IpAddr, now: Instant) -> bool {
        let source = match source {
            IpAddr::V4(ip) => self.hash.hash_one(ip),
            IpAddr::V6(ip) => self.hash.hash_one(ip.to_bits() >> 64),
        };
        let set = &mut self.sets[source as usize % SETS];
        let entry = match set.iter().position(|entry| entry.source == source) {
            Some(known) => &mut set[known],
            None => {
                let Some(oldest) = set.iter_mut().min_by_key(|entry| entry.bucket.full_at()) else {
                    unreachable!("a set is never empty")
                };
                *oldest = Entry::new(source, now);
                oldest
            }
        };
        entry.bucket.take(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn admitted(sources: &mut SourceLimiter, source: &str, at: Instant, times: usize) -> usize {
        (0..times)
            .map(|_| usize::from(sources.admit(ip(source), at)))
            .sum()
    }

    #[test]
    fn each_source_has_own_burst_and_rate() {
        let start = Instant::now();
        let mut sources = SourceLimiter::new(start);
        assert_eq!(admitted(&mut sources, "192.0.2.1", start, 1000), 5);
        assert_eq!(admitted(&mut sources, "192.0.2.2", start, 1000), 5);
        let mut passed = 0;
        for tick in 1..=10_000 {
            let at = start + Duration::from_millis(tick);
            passed += admitted(&mut sources, "192.0.2.1", at, 1);
        }
        assert_eq!(passed, 200, "twenty a second for ten seconds");
        let later = start + Duration::from_secs(60);
        assert_eq!(admitted(&mut sources, "192.0.2.1", later, 1000), 5);
    }

    #[test]
    fn ipv6_prefix_counts_as_one_source() {
        let start = Instant::now();
        let mut sources = SourceLimiter::new(start);
        let passed: usize = (0..100)
            .map(|host| admitted(&mut sources, &format!("2001:db8:1:2::{host:x}"), start, 1))
            .sum();
        assert_eq!(passed, 5);
        assert!(sources.admit(ip("2001:db8:1:3::1"), start));
    }

    #[test]
    fn table_overflow_admits_new_sources_and_still_limits_flooder() {
        let start = Instant::now();
        let mut sources = SourceLimiter::new(start);
        // One flooder and 10,000 other sources that each send once per second: ten times the table
        // size.
        let mut flooder = 0;
        let mut refused = 0;
        for number in 0..10_000u32 {
            let at = start + Duration::from_micros(100) * number;
            flooder += admitted(&mut sources, "192.0.2.1", at, 1);
            let other = IpAddr::from((0x0a00_0000 + number).to_be_bytes());
            refused += usize::from(!sources.admit(other, at));
        }
        assert_eq!(refused, 0);
        // The flooder is never the least recently active, so it is never evicted: a burst of 5,
        // plus 20 per second.
        assert!(flooder <= 26, "{flooder} of 10,000");
    }
}

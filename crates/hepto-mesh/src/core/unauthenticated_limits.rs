//! Admission control for unauthenticated peers: address validation tokens, replay windows and rate
//! limits. All tables are bounded.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hepto_base::TokenBucket;

use super::source_limit::{SourceRateLimiter, source};
use crate::seal::replay::Window;
use crate::seal::token::{LIFETIME, NONE, Token, Tokens};

/// Rate limit for TOKEN messages to one source: a burst, then one per interval.
const TOKEN_SOURCE_BURST: u32 = 64;
const TOKEN_SOURCE_INTERVAL: Duration = Duration::from_millis(100);
/// Rate limit for TOKEN messages to all sources together.
const TOKEN_TOTAL_BURST: u32 = 200;
const TOKEN_TOTAL_INTERVAL: Duration = Duration::from_millis(5);
/// Rate limits for probe responses. A path MTU search sends about thirty requests.
const PROBE_SOURCE_BURST: u32 = 64;
const PROBE_SOURCE_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TOTAL_BURST: u32 = 128;
const PROBE_TOTAL_INTERVAL: Duration = Duration::from_millis(20);
/// Rate limits for dial-backs. They are strict because a dial-back may hit another host behind the
/// same address.
const DIAL_SOURCE_BURST: u32 = 4;
const DIAL_SOURCE_INTERVAL: Duration = Duration::from_secs(10);
const DIAL_TOTAL_BURST: u32 = 16;
const DIAL_TOTAL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_WINDOWS: usize = 1024;
/// Without this limit, one member could fill the table by changing its boot ID.
const MAX_WINDOWS_PER_SOURCE: usize = 64;
/// A window is kept as long as a token for its address can be valid.
const WINDOW_LIFETIME: Duration = Duration::from_secs(2 * LIFETIME.as_secs());

/// Result of checking a message header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The token is valid and the counter is new.
    Pass,
    /// The token is invalid. Contains a valid one to send back.
    Token(Token),
    /// The counter was seen before.
    Replayed,
    /// A limit is exceeded, so there is no response.
    Limited,
}

pub(super) struct Admission {
    tokens: Tokens,
    issued: SourceRateLimiter,
    probes: SourceRateLimiter,
    dials: SourceRateLimiter,
    windows: BTreeMap<(SocketAddr, [u8; 8]), (Window, Instant)>,
}

impl Admission {
    pub fn new(secret: [u8; 32], now: Instant) -> Self {
        let limit = |per_source: (u32, Duration), total: (u32, Duration)| {
            SourceRateLimiter::new(
                TokenBucket::new(per_source.0, per_source.1, now),
                TokenBucket::new(total.0, total.1, now),
            )
        };
        Self {
            tokens: Tokens::new(secret, now),
            issued: limit(
                (TOKEN_SOURCE_BURST, TOKEN_SOURCE_INTERVAL),
                (TOKEN_TOTAL_BURST, TOKEN_TOTAL_INTERVAL),
            ),
            probes: limit(
                (PROBE_SOURCE_BURST, PROBE_SOURCE_INTERVAL),
                (PROBE_TOTAL_BURST, PROBE_TOTAL_INTERVAL),
            ),
            dials: limit(
                (DIAL_SOURCE_BURST, DIAL_SOURCE_INTERVAL),
                (DIAL_TOTAL_BURST, DIAL_TOTAL_INTERVAL),
            ),
            windows: BTreeMap::new(),
        }
    }

    /// Checks the header of a HELLO. The payload must not be parsed unless this returns
    /// [`Verdict::Pass`].
    pub fn check(
        &mut self,
        from: SocketAddr,
        boot: [u8; 8],
        counter: u64,
        token: &Token,
        now: Instant,
    ) -> Verdict {
        if !self.tokens.is_valid(token, from, boot, now) {
            return self.issue_token(from, boot, now);
        }
        self.check_replay(from, boot, counter, now)
    }

    /// Checks the header of a probe request. On [`Verdict::Token`], the caller must not send a
    /// token.
    pub fn check_probe(
        &mut self,
        from: SocketAddr,
        boot: [u8; 8],
        counter: u64,
        token: &Token,
        now: Instant,
    ) -> Verdict {
        if !self.tokens.is_valid(token, from, boot, now) {
            return Verdict::Token(NONE);
        }
        match self.check_replay(from, boot, counter, now) {
            Verdict::Pass if !self.probes.take(from.ip(), now) => Verdict::Limited,
            verdict => verdict,
        }
    }

    /// Whether the rate limit allows another dial-back to `to`.
    pub fn may_dial(&mut self, to: IpAddr, now: Instant) -> bool {
        self.dials.take(to, now)
    }

    fn issue_token(&mut self, from: SocketAddr, boot: [u8; 8], now: Instant) -> Verdict {
        if self.issued.take(from.ip(), now) {
            Verdict::Token(self.tokens.issue(from, boot, now))
        } else {
            Verdict::Limited
        }
    }

    /// Checks the counter of a sender whose address is validated.
    fn check_replay(
        &mut self,
        from: SocketAddr,
        boot: [u8; 8],
        counter: u64,
        now: Instant,
    ) -> Verdict {
        let key = (from, boot);
        if !self.windows.contains_key(&key) && !self.make_room(source(from.ip()), now) {
            return Verdict::Limited;
        }
        let (window, used) = self.windows.entry(key).or_insert((Window::default(), now));
        *used = now;
        if window.accept(counter) {
            Verdict::Pass
        } else {
            Verdict::Replayed
        }
    }

    fn make_room(&mut self, from: IpAddr, now: Instant) -> bool {
        let count_for_source = |windows: &BTreeMap<(SocketAddr, _), _>| {
            windows
                .keys()
                .filter(|(address, _)| source(address.ip()) == from)
                .count()
        };
        if self.windows.len() < MAX_WINDOWS
            && count_for_source(&self.windows) < MAX_WINDOWS_PER_SOURCE
        {
            return true;
        }
        self.windows
            .retain(|_, (_, used)| now.saturating_duration_since(*used) < WINDOW_LIFETIME);
        self.windows.len() < MAX_WINDOWS && count_for_source(&self.windows) < MAX_WINDOWS_PER_SOURCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    const BOOT: [u8; 8] = [1; 8];

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("valid address")
    }

    #[test]
    fn valid_token_admits_each_counter_once() {
        let now = testing::now();
        let mut admission = Admission::new([0; 32], now);
        let from = address("192.0.2.1:7");
        let Verdict::Token(token) = admission.check(from, BOOT, 1, &NONE, now) else {
            panic!("no token")
        };
        assert_eq!(admission.check(from, BOOT, 2, &token, now), Verdict::Pass);
        assert_eq!(
            admission.check(from, BOOT, 2, &token, now),
            Verdict::Replayed
        );
        assert_eq!(admission.check(from, BOOT, 1, &token, now), Verdict::Pass);
        assert!(
            matches!(
                admission.check(from, [2; 8], 3, &token, now),
                Verdict::Token(_)
            ),
            "different boot ID"
        );
        assert!(matches!(
            admission.check(address("192.0.2.1:8"), BOOT, 3, &token, now),
            Verdict::Token(_)
        ));
        let late = now + Duration::from_secs(121);
        assert!(
            matches!(
                admission.check(from, BOOT, 2, &token, late),
                Verdict::Token(_)
            ),
            "replay after the window expired"
        );
    }

    #[test]
    fn tokens_are_rate_limited_per_source_and_in_total() {
        let now = testing::now();
        let mut admission = Admission::new([0; 32], now);
        let issued = |admission: &mut Admission, from: &str, times: u64, now| {
            let issued = (0..times).filter(|n| {
                matches!(
                    admission.check(address(from), BOOT, *n, &NONE, now),
                    Verdict::Token(_)
                )
            });
            issued.count()
        };
        assert_eq!(issued(&mut admission, "192.0.2.1:7", 100, now), 64);
        assert_eq!(
            issued(&mut admission, "192.0.2.1:8", 100, now),
            0,
            "ports do not matter"
        );
        assert_eq!(issued(&mut admission, "[2001:db8::1]:7", 100, now), 64);
        assert_eq!(
            issued(&mut admission, "[2001:db8::2]:7", 100, now),
            0,
            "an IPv6 /64 is one source"
        );
        assert_eq!(issued(&mut admission, "192.0.2.2:7", 100, now), 64);
        assert_eq!(
            issued(&mut admission, "192.0.2.3:7", 100, now),
            200 - 3 * 64
        );
        assert_eq!(
            issued(
                &mut admission,
                "192.0.2.1:7",
                100,
                now + Duration::from_secs(1)
            ),
            10
        );
    }

    #[test]
    fn flood_of_sources_or_boot_ids_keeps_tables_bounded() {
        let mut now = testing::now();
        let mut admission = Admission::new([0; 32], now);
        for host in 0..5000u32 {
            now += TOKEN_TOTAL_INTERVAL;
            let from = SocketAddr::new(std::net::Ipv4Addr::from(0x0a00_0000 + host).into(), 1);
            for run in 0..4u8 {
                if let Verdict::Token(token) = admission.check(from, [run; 8], 1, &NONE, now) {
                    admission.check(from, [run; 8], 2, &token, now);
                }
            }
        }
        assert!(admission.issued.sources() <= 1024 && admission.windows.len() <= MAX_WINDOWS);
        let mut passed = 0;
        let mut admission = Admission::new([0; 32], now);
        for run in 0..200u64 {
            now += TOKEN_SOURCE_INTERVAL;
            let from = address("192.0.2.1:7");
            if let Verdict::Token(token) = admission.check(from, run.to_be_bytes(), 1, &NONE, now) {
                passed += usize::from(
                    admission.check(from, run.to_be_bytes(), 2, &token, now) == Verdict::Pass,
                );
            }
        }
        assert_eq!(passed, MAX_WINDOWS_PER_SOURCE);
    }
}

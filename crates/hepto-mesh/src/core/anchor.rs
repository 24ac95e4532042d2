//! The anchors: what they resolve to and whether they answer.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::report::{AnchorReport, AnchorState};
use crate::anchor::Anchor;
use crate::wire::plain_socket;

/// Addresses of one anchor that are asked.
const ADDRESSES_MAX: usize = 8;
/// One that has answered is not asked for so long: each node asks each anchor, whose home pays for all of them.
const REST: Duration = Duration::from_secs(300);
/// The same for one that has been silent for longer than [`LATELY`].
const REST_SILENT: Duration = Duration::from_secs(60);
/// How long it is asked in vain until its last answer no longer counts.
const ANSWER_LIFETIME: Duration = Duration::from_secs(45);
/// How long an answer may be on its way.
const ON_ITS_WAY: Duration = Duration::from_secs(3);
/// For how long an anchor that fell silent is looked for elsewhere, while others answer.
const LATELY: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct State {
    anchor: Anchor,
    addresses: Vec<SocketAddr>,
    /// For the first time.
    asked: Option<Instant>,
    /// Not to be asked before.
    rests_until: Option<Instant>,
    /// For the first time since its last answer.
    waiting: Option<Instant>,
    /// At any time.
    has_answered: bool,
}

/// All anchors of the configuration.
#[derive(Debug)]
pub(super) struct Anchors(Vec<State>);

impl Anchors {
    /// Addresses need no resolver and count from the start.
    pub fn new(anchors: &[Anchor]) -> Self {
        let state = |anchor: &Anchor| State {
            addresses: literal(anchor).into_iter().collect(),
            anchor: anchor.clone(),
            asked: None,
            rests_until: None,
            waiting: None,
            has_answered: false,
        };
        Self(anchors.iter().map(state).collect())
    }

    /// Whether any is a name.
    pub fn need_resolver(&self) -> bool {
        self.0.iter().any(|state| literal(&state.anchor).is_none())
    }

    /// Takes a resolver's answer. A name that did not resolve keeps its last addresses. Says whether anything is new.
    pub fn resolved(&mut self, answers: Vec<(Anchor, Vec<SocketAddr>)>) -> bool {
        let mut new = false;
        for (anchor, addresses) in answers {
            let mut addresses: Vec<SocketAddr> = addresses.into_iter().map(plain_socket).collect();
            addresses.truncate(ADDRESSES_MAX);
            for state in self.0.iter_mut().filter(|state| state.anchor == anchor) {
                if !addresses.is_empty()
                    && literal(&anchor).is_none()
                    && state.addresses != addresses
                {
                    state.addresses = addresses.clone();
                    state.rests_until = None;
                    new = true;
                }
            }
        }
        new
    }

    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.0
            .iter()
            .flat_map(|state| state.addresses.iter().copied())
    }

    /// Addresses that are to be asked now; those of all anchors if it is `urgent`.
    pub fn due(&self, urgent: bool, now: Instant) -> Vec<SocketAddr> {
        let rests = |state: &State| state.rests_until.is_some_and(|until| now < until);
        let due = self.0.iter().filter(|state| urgent || !rests(state));
        due.flat_map(|state| state.addresses.iter().copied())
            .collect()
    }

    /// Notes that `address` is asked.
    pub fn asked(&mut self, address: SocketAddr, now: Instant) {
        for state in self.0.iter_mut() {
            if state.addresses.contains(&address) {
                state.asked.get_or_insert(now);
                let since = *state.waiting.get_or_insert(now);
                let is_old = now.saturating_duration_since(since) >= LATELY;
                state.rests_until = is_old.then(|| now + REST_SILENT);
            }
        }
    }

    /// Notes an answer from `from`; says whether that is an anchor.
    pub fn answered(&mut self, from: SocketAddr, now: Instant) -> bool {
        let mut found = false;
        for state in self
            .0
            .iter_mut()
            .filter(|state| state.addresses.contains(&from))
        {
            state.has_answered = true;
            state.waiting = None;
            state.rests_until = Some(now + REST);
            found = true;
        }
        found
    }

    /// Whether any anchor answers.
    pub fn any_answers(&self, now: Instant) -> bool {
        self.0.iter().any(|state| state.answers(now))
    }

    /// Whether any is in reach, or may be once its name resolves.
    pub fn any_to_ask(&self, is_out_of_reach: impl Fn(SocketAddr) -> bool) -> bool {
        let mut all = self.0.iter();
        all.any(|state| !state.is_out_of_reach(&is_out_of_reach))
    }

    /// Whether one that is a name, and somebody else, has fallen silent of late.
    pub fn has_lost_a_name(&self, is_mine: impl Fn(SocketAddr) -> bool, now: Instant) -> bool {
        let lately =
            |since: Instant| (ON_ITS_WAY..LATELY).contains(&now.saturating_duration_since(since));
        let mut names = self
            .0
            .iter()
            .filter(|state| literal(&state.anchor).is_none());
        names.any(|state| state.waiting.is_some_and(lately) && !state.is_myself(&is_mine))
    }

    /// Those that are somebody else, as far as we know, and not out of reach.
    pub fn others(
        &self,
        is_mine: impl Fn(SocketAddr) -> bool,
        is_out_of_reach: impl Fn(SocketAddr) -> bool,
    ) -> Vec<Anchor> {
        let others = self
            .0
            .iter()
            .filter(|state| !state.is_myself(&is_mine) && !state.is_out_of_reach(&is_out_of_reach));
        others.map(|state| state.anchor.clone()).collect()
    }

    pub fn report(
        &self,
        is_mine: impl Fn(SocketAddr) -> bool,
        is_out_of_reach: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) -> Vec<AnchorReport> {
        let report = |state: &State| AnchorReport {
            anchor: state.anchor.clone(),
            addresses: state.addresses.clone(),
            state: match state {
                state if state.is_myself(&is_mine) => AnchorState::Myself,
                state if state.answers(now) => AnchorState::Answers,
                state if state.addresses.is_empty() => AnchorState::Unresolved,
                state if state.is_out_of_reach(&is_out_of_reach) => AnchorState::OtherFamily,
                state if state.waits(now) => AnchorState::Unasked,
                _ => AnchorState::Silent,
            },
        };
        self.0.iter().map(report).collect()
    }
}

impl State {
    fn answers(&self, now: Instant) -> bool {
        let in_vain = self
            .waiting
            .is_some_and(|since| now.saturating_duration_since(since) >= ANSWER_LIFETIME);
        self.has_answered && !in_vain
    }

    /// Nothing can be said of it yet.
    fn waits(&self, now: Instant) -> bool {
        let asked = self.asked.map(|at| now.saturating_duration_since(at));
        !self.has_answered && asked.is_none_or(|since| since < ON_ITS_WAY)
    }

    fn is_myself(&self, is_mine: impl Fn(SocketAddr) -> bool) -> bool {
        self.addresses.iter().any(|address| is_mine(*address))
    }

    fn is_out_of_reach(&self, is_out_of_reach: impl Fn(SocketAddr) -> bool) -> bool {
        let mut addresses = self.addresses.iter();
        !self.addresses.is_empty() && addresses.all(|address| is_out_of_reach(*address))
    }
}

fn literal(anchor: &Anchor) -> Option<SocketAddr> {
    let ip: IpAddr = anchor.host.parse().ok()?;
    Some(plain_socket(SocketAddr::new(ip, anchor.port)))
}

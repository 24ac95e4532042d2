//! Tracks whether this node is reachable from other homes in one address family.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use serde::{Deserialize, Serialize};

use crate::check_round::{Check, Round};
use crate::checker_selection::{Member, Selector};
use crate::message::CheckResult;

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// Interval after a round that neither succeeded nor confirmed a known failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Consecutive failed rounds after which the family counts as unreachable.
const FAILURE_THRESHOLD: u32 = 3;
/// Checkers in a round that follows an unsuccessful one.
const MAX_CHECKERS: usize = 3;
const MAX_CANDIDATES: usize = 3;
/// Age from which a result is no longer reported as current.
const MAX_RESULT_AGE: Duration = Duration::from_secs(90);

/// The last conclusive result. It stays valid while no checker is online, also across restarts:
/// with two homes, a takeover is needed exactly when the only checker is offline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub address: IpAddr,
    pub result: CheckResult,
    pub checker: NodeName,
}

#[derive(Debug, Default)]
pub(crate) struct Reachability {
    pub verdict: Option<Verdict>,
    /// The addresses at which the node may be reachable.
    pub candidates: Vec<IpAddr>,
    /// Consecutive failed rounds.
    pub failures: u32,
    /// End of the last round that succeeded or failed.
    checked_at: Option<Timestamp>,
    has_last_succeeded: bool,
    round: Option<Round>,
    started_at: Timestamp,
    next_round_at: Timestamp,
    selector: Selector,
}

impl Reachability {
    pub fn new(verdict: Option<Verdict>) -> Self {
        Reachability {
            verdict,
            ..Reachability::default()
        }
    }

    /// Returns the checks to start. While the controller is down, a failure would be blamed on the
    /// router, so there are none.
    pub fn poll(
        &mut self,
        mut candidates: Vec<IpAddr>,
        members: &[Member],
        is_controller_up: bool,
        now: Timestamp,
    ) -> Vec<Check> {
        candidates.truncate(MAX_CANDIDATES);
        if candidates != self.candidates {
            self.round = None;
            self.failures = 0;
            self.next_round_at = now;
            self.candidates = candidates;
        }
        if !is_controller_up {
            self.round = None;
            self.failures = 0;
            return Vec::new();
        }
        if let Some(round) = self.round.take_if(|round| round.is_finished(now)) {
            self.finish(&round, now);
        }
        if self.round.is_some() || now < self.next_round_at || self.candidates.is_empty() {
            return Vec::new();
        }
        let count = if self.has_last_succeeded {
            1
        } else {
            MAX_CHECKERS
        };
        let checkers = self
            .selector
            .select(members, self.candidates[0].is_ipv6(), count);
        if checkers.is_empty() {
            return Vec::new();
        }
        let checkers: Vec<_> = checkers.into_iter().map(Some).collect();
        self.started_at = now;
        let round = Round::new(&checkers, &self.candidates, now);
        self.round.insert(round).checks()
    }

    pub fn on_result(&mut self, check: &Check, result: CheckResult) {
        if let Some(round) = &mut self.round {
            round.on_result(check, result);
        }
    }

    fn finish(&mut self, round: &Round, now: Timestamp) {
        let success = round.success().map(|check| (check, CheckResult::Reachable));
        self.has_last_succeeded = success.is_some();
        self.next_round_at = self.started_at + RETRY_INTERVAL;
        let Some((check, result)) = success.or_else(|| round.failure()) else {
            self.selector.preferred = None;
            return;
        };
        self.selector.preferred.clone_from(&check.checker);
        self.checked_at = Some(now);
        self.failures = match success {
            Some(_) => 0,
            None => self.failures.saturating_add(1),
        };
        if success.is_some() || self.failures >= FAILURE_THRESHOLD {
            self.next_round_at = self.started_at + CHECK_INTERVAL;
            self.verdict = check.checker.clone().map(|checker| Verdict {
                address: check.address,
                result,
                checker,
            });
        }
    }

    /// The address that was last found reachable, unless the family has failed since.
    pub fn verified(&self) -> Option<IpAddr> {
        let verdict = self.verdict.as_ref()?;
        (verdict.result == CheckResult::Reachable).then_some(verdict.address)
    }

    /// Whether no check has ever succeeded or failed.
    pub fn is_unknown(&self) -> bool {
        self.verdict.is_none() && self.failures == 0
    }

    /// Whether a checker has recently returned a result.
    pub fn is_current(&self, now: Timestamp) -> bool {
        self.checked_at.is_some_and(|at| now < at + MAX_RESULT_AGE)
    }

    /// Whether a formerly reachable address has started to fail.
    pub fn is_failing(&self) -> bool {
        self.failures > 0 && self.verified().is_some()
    }
}

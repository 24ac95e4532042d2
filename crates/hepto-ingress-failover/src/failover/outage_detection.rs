//! A standby's checks of the addresses in the record. They start only when the active node's
//! announcements stop.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;

use crate::check_round::{Check, Round};
use crate::checker_selection::{Member, Selector};
use crate::message::CheckResult;

/// Slightly more than the interval between announcements.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(12);
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// Interval while this node could not take over anyway.
const SLOW_ROUND_INTERVAL: Duration = Duration::from_secs(30);
/// Consecutive failed rounds that a takeover needs.
const FAILURE_THRESHOLD: u32 = 2;
/// Age from which a failed round no longer justifies a takeover.
const MAX_FAILURE_AGE: Duration = Duration::from_secs(20);
const MAX_WITNESSES: usize = 2;
const MAX_ADDRESSES: usize = 4;
const PROVIDER_CHECK_TIMEOUT: Duration = Duration::from_secs(9);

#[derive(Debug)]
struct Running {
    round: Round,
    started_at: Timestamp,
    /// Whether the round includes a check of the provider, and its result.
    provider: Option<Option<bool>>,
}

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    /// The last sign that the record is served, or that this node cannot judge it.
    served_at: Timestamp,
    running: Option<Running>,
    next_round_at: Timestamp,
    /// Consecutive rounds that failed although this node was online.
    failures: u32,
    failed_at: Timestamp,
    /// Consecutive rounds in which the provider was unreachable.
    provider_failures: u32,
    /// The last result of requesting the sites from this node's controller; true without one.
    serves_a_site: bool,
    witnesses: Selector,
}

impl Monitor {
    pub fn new(now: Timestamp) -> Self {
        Monitor {
            served_at: now,
            serves_a_site: true,
            ..Monitor::default()
        }
    }

    /// Restarts the time until a takeover.
    pub fn reset(&mut self, now: Timestamp) {
        self.cancel();
        self.served_at = now;
    }

    /// Discards the results so far.
    pub fn cancel(&mut self) {
        self.running = None;
        self.failures = 0;
        self.provider_failures = 0;
        self.serves_a_site = true;
    }

    /// Returns the checks to start if a round is due. With `checks_provider`, the caller must also
    /// check the provider: if that fails too, it is this node that is offline.
    pub fn start_round(
        &mut self,
        addresses: &[IpAddr],
        members: &[Member],
        checks_provider: bool,
        now: Timestamp,
    ) -> Option<Vec<Check>> {
        let due_at = self.next_round_at.max(self.served_at + FIRST_ROUND_DELAY);
        if self.running.is_some() || now < due_at {
            return None;
        }
        let interval = if checks_provider {
            ROUND_INTERVAL
        } else {
            SLOW_ROUND_INTERVAL
        };
        self.next_round_at = now + interval;
        let witnesses = self.witnesses.select(members, false, MAX_WITNESSES);
        let checkers: Vec<_> = witnesses.into_iter().map(Some).chain([None]).collect();
        let round = Round::new(
            &checkers,
            &addresses[..addresses.len().min(MAX_ADDRESSES)],
            now,
        );
        let checks = round.checks();
        self.running = Some(Running {
            round,
            started_at: now,
            provider: checks_provider.then_some(None),
        });
        Some(checks)
    }

    /// Evaluates the running round if it has ended. Returns whether it found the record served.
    pub fn finish_round(&mut self, now: Timestamp) -> bool {
        let is_finished = |running: &mut Running| {
            let is_waiting =
                running.provider == Some(None) && now < running.started_at + PROVIDER_CHECK_TIMEOUT;
            running.round.success().is_some() || (running.round.is_finished(now) && !is_waiting)
        };
        let Some(running) = self.running.take_if(is_finished) else {
            return false;
        };
        if let Some(check) = running.round.success() {
            self.witnesses.preferred.clone_from(&check.checker);
            self.reset(now);
            return true;
        }
        match running.provider {
            Some(Some(true)) => {
                self.failures = self.failures.saturating_add(1);
                self.failed_at = now;
                self.provider_failures = 0;
            }
            Some(_) => {
                self.served_at = now;
                self.failures = 0;
                self.provider_failures = self.provider_failures.saturating_add(1);
            }
            None => self.failures = 0,
        }
        false
    }

    pub fn on_check(&mut self, check: &Check, result: CheckResult) {
        if let Some(running) = &mut self.running {
            running.round.on_result(check, result);
        }
    }

    pub fn on_provider_check(&mut self, is_reachable: bool) {
        if let Some(result) = self
            .running
            .as_mut()
            .and_then(|running| running.provider.as_mut())
        {
            *result = Some(is_reachable);
        }
    }

    pub fn on_site_check(&mut self, serves_a_site: bool) {
        self.serves_a_site = serves_a_site;
    }

    pub fn serves_a_site(&self) -> bool {
        self.serves_a_site
    }

    pub fn unserved_time(&self, now: Timestamp) -> Duration {
        now.duration_since(self.served_at)
    }

    /// Whether enough recent rounds have failed for a takeover.
    pub fn has_failed(&self, now: Timestamp) -> bool {
        self.failures >= FAILURE_THRESHOLD && now < self.failed_at + MAX_FAILURE_AGE
    }

    pub fn is_provider_unreachable(&self) -> bool {
        self.provider_failures >= FAILURE_THRESHOLD
    }
}

//! Collects the results of checks that were started together.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;

use crate::message::CheckResult;

/// Covers a check's timeout, the delivery of both messages and the polling on both nodes.
const ROUND_TIMEOUT: Duration = Duration::from_secs(9);

/// A check of one address by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    /// `None` for this node.
    pub checker: Option<NodeName>,
    pub address: IpAddr,
}

#[derive(Debug)]
pub(crate) struct Round {
    /// A check without a result is pending, or its message was lost.
    checks: Vec<(Check, Option<CheckResult>)>,
    deadline: Timestamp,
}

impl Round {
    /// Starts a round in which each checker checks each address.
    pub fn new(checkers: &[Option<NodeName>], addresses: &[IpAddr], now: Timestamp) -> Round {
        let mut checks = Vec::new();
        for &address in addresses {
            for checker in checkers.iter().cloned() {
                checks.push((Check { checker, address }, None));
            }
        }
        Round {
            checks,
            deadline: now + ROUND_TIMEOUT,
        }
    }

    pub fn checks(&self) -> Vec<Check> {
        self.checks.iter().map(|(check, _)| check.clone()).collect()
    }

    /// Ignores results that were not requested.
    pub fn on_result(&mut self, check: &Check, result: CheckResult) {
        if let Some((_, slot)) = self
            .checks
            .iter_mut()
            .find(|(requested, _)| requested == check)
        {
            *slot = Some(result);
        }
    }

    pub fn is_finished(&self, now: Timestamp) -> bool {
        now >= self.deadline || self.checks.iter().all(|(_, result)| result.is_some())
    }

    /// The first success. One is enough, because a failure may be the checker's fault.
    pub fn success(&self) -> Option<&Check> {
        let mut checks = self.checks.iter();
        let found = checks.find(|(_, result)| *result == Some(CheckResult::Reachable));
        found.map(|(check, _)| check)
    }

    /// The first failure, if a check has failed for every address.
    pub fn failure(&self) -> Option<(&Check, CheckResult)> {
        let mut failures = self.checks.iter().filter_map(|(check, result)| {
            let result = (*result)?;
            result.failed_port().map(|_| (check, result))
        });
        let has_failed = |address| failures.clone().any(|(check, _)| check.address == address);
        let all_failed = self
            .checks
            .iter()
            .all(|(check, _)| has_failed(check.address));
        if all_failed { failures.next() } else { None }
    }
}

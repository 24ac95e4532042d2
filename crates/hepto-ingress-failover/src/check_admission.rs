//! Decides which check requests of other nodes this node performs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;

use crate::checker_selection::Member;
use crate::message::CheckRequest;

const MAX_RUNNING: usize = 16;
/// A node may start this many checks per window. A correct one needs at most ten.
const MAX_CHECKS_PER_WINDOW: u32 = 12;
const WINDOW: Duration = Duration::from_secs(10);

/// The decision about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Perform the check, then call [`Checker::finish`].
    Start,
    /// The same check is running, and the requester will get its result.
    Joined,
    /// Respond with [`CheckResult::Inconclusive`](crate::CheckResult::Inconclusive).
    Declined,
}

/// The checks that this node performs for others.
#[derive(Debug, Default)]
pub struct Checker {
    /// The requesters of each running check.
    running: BTreeMap<CheckRequest, BTreeSet<NodeName>>,
    /// The checks that each requester has started in the current window.
    counts: BTreeMap<NodeName, u32>,
    window_end: Timestamp,
}

impl Checker {
    /// Takes a request. The address may belong to any member, so that this node can be a witness
    /// for a home that the requester cannot reach.
    pub fn on_request(
        &mut self,
        from: &NodeName,
        request: &CheckRequest,
        members: &[Member],
        now: Timestamp,
    ) -> Admission {
        // The own home is excluded: without hairpin NAT it would seem closed.
        let is_remote = |member: &Member| member.home.is_some() || !member.is_live;
        let is_owner =
            |member: &Member| is_remote(member) && member.addresses.contains(&request.address);
        if !members.iter().any(is_owner) {
            return Admission::Declined;
        }
        if let Some(requesters) = self.running.get_mut(request) {
            requesters.insert(from.clone());
            return Admission::Joined;
        }
        if now >= self.window_end {
            self.counts.clear();
            self.window_end = now + WINDOW;
        }
        let count = self.counts.entry(from.clone()).or_default();
        if *count >= MAX_CHECKS_PER_WINDOW || self.running.len() >= MAX_RUNNING {
            return Admission::Declined;
        }
        *count += 1;
        self.running.insert(request.clone(), [from.clone()].into());
        Admission::Start
    }

    /// Ends a check, and returns the nodes that wait for its result.
    pub fn finish(&mut self, request: &CheckRequest) -> BTreeSet<NodeName> {
        self.running.remove(request).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::EPOCH;

    fn check(host: u8, id: &str) -> CheckRequest {
        let address = [192, 0, 2, host].into();
        let check_id = id.into();
        CheckRequest { address, check_id }
    }

    fn request(checker: &mut Checker, from: &str, host: u8, id: &str, now: Timestamp) -> Admission {
        let member = |host, is_live, home| Member {
            name: format!("node{host}").parse().unwrap(),
            is_live,
            home,
            addresses: vec![check(host, id).address],
        };
        let members = [
            member(1, true, Some(1)),
            member(2, false, None),
            member(3, true, None),
        ];
        checker.on_request(&from.parse().unwrap(), &check(host, id), &members, now)
    }

    #[test]
    fn only_addresses_of_members_in_other_homes_are_checked() {
        let mut checker = Checker::default();
        let results = [1, 2, 3, 4].map(|host| request(&mut checker, "a", host, "id", START));
        let start = Admission::Start;
        let declined = Admission::Declined;
        assert_eq!(results, [start, start, declined, declined]);
    }

    #[test]
    fn concurrent_requests_share_a_check() {
        let mut checker = Checker::default();
        assert_eq!(request(&mut checker, "a", 1, "id", START), Admission::Start);
        assert_eq!(
            request(&mut checker, "b", 1, "id", START),
            Admission::Joined
        );
        let requesters: Vec<_> = checker.finish(&check(1, "id")).into_iter().collect();
        assert_eq!(requesters.join(" "), "a b");
        assert_eq!(request(&mut checker, "b", 1, "id", START), Admission::Start);
    }

    #[test]
    fn checks_are_limited_per_requester_and_in_total() {
        let mut checker = Checker::default();
        let started = |checker: &mut Checker, from: &str, now| {
            let ids = (0..100).map(|id| format!("{from}{now}{id}"));
            ids.filter(|id| request(checker, from, 1, id, now) == Admission::Start)
                .count()
        };
        assert_eq!(started(&mut checker, "a", START), 12);
        assert_eq!(started(&mut checker, "b", START), 4);
        checker.running.clear();
        assert_eq!(
            started(&mut checker, "a", START + WINDOW - Duration::from_secs(1)),
            0
        );
        assert_eq!(started(&mut checker, "a", START + WINDOW), 12);
    }
}

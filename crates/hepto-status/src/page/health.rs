//! The node's overall health, which the page shows as its headline.

use hepto_cluster_status::Problem;
use hepto_diagnostic::Code;

use super::strings::Strings;
use crate::report::{LinkState, Status};

/// A one-word summary of the node's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// No action is needed.
    Healthy,
    /// The node works, but reports a problem.
    Degraded,
    /// The node is starting and only needs time.
    Starting,
    /// The owner has paused the node.
    Paused,
    /// The host's interface is down or missing.
    UplinkDown,
    /// The node is revoked or not accepted.
    NotMember,
    /// No peer is connected, although some should be.
    Isolated,
    /// k3s is not ready.
    NotReady,
}

impl Health {
    /// Derives the health from the node's status. The most severe condition wins.
    pub fn of(status: &Status) -> Health {
        if status.network.uplink.state != LinkState::Up {
            Health::UplinkDown
        } else if status.has(Code::E_MESH_SHUT_OUT) || status.has(Code::E_MESH_CLOSED) {
            Health::NotMember
        } else if status.mesh.reachable <= 1 && status.has_connectivity_problem() {
            Health::Isolated
        } else if status.has(Code::W_NODE_PAUSED) {
            Health::Paused
        } else if status.starting {
            Health::Starting
        } else if !status.ready {
            Health::NotReady
        } else if status
            .problems
            .iter()
            .any(|problem| !problem.code().is_hint())
        {
            Health::Degraded
        } else {
            Health::Healthy
        }
    }

    /// Returns the headline.
    pub fn headline(self, strings: &Strings) -> &'static str {
        match self {
            Health::Healthy => strings.healthy,
            Health::Degraded => strings.degraded,
            Health::Starting => strings.starting,
            Health::Paused => strings.paused,
            Health::UplinkDown => strings.uplink_down,
            Health::NotMember => strings.not_member,
            Health::Isolated => strings.isolated,
            Health::NotReady => strings.not_ready,
        }
    }

    /// Returns the CSS class that sets the colour.
    pub fn css_class(self) -> &'static str {
        match self {
            Health::Healthy => "good",
            Health::Starting | Health::Paused => "rest",
            Health::Degraded
            | Health::UplinkDown
            | Health::NotMember
            | Health::Isolated
            | Health::NotReady => "bad",
        }
    }

    /// Returns whether to show a problem below the headline, and not in the collapsed list of
    /// hints.
    pub fn is_prominent(self, problem: &Problem) -> bool {
        !problem.hint || self == Health::Paused && problem.has_code(Code::W_NODE_PAUSED)
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Diagnostic;

    use super::*;
    use crate::report::testing::sample;

    fn problem(code: Code) -> Diagnostic {
        Diagnostic::received(code, "something", None)
    }

    #[test]
    fn most_severe_condition_wins() {
        let mut status = sample();
        status.mesh.reachable = 3;
        status.ready = true;
        status.problems = vec![problem(Code::W_MESH_SILENT), problem(Code::W_MESH_RETURNED)];
        assert_eq!(Health::of(&status), Health::Healthy, "others may be off");
        status.problems.push(problem(Code::W_MESH_CLOSED));
        assert_eq!(Health::of(&status), Health::Degraded);
        status.ready = false;
        assert_eq!(Health::of(&status), Health::NotReady);
        status.starting = true;
        assert_eq!(Health::of(&status), Health::Starting);
        status.problems.push(problem(Code::W_NODE_PAUSED));
        assert_eq!(Health::of(&status), Health::Paused);
        assert!(Health::Paused.is_prominent(&status.translated_problems()[3]));
        assert!(!Health::Paused.is_prominent(&status.translated_problems()[0]));
        status.mesh.reachable = 1;
        assert_eq!(Health::of(&status), Health::Isolated);
        status.problems.push(problem(Code::E_MESH_SHUT_OUT));
        assert_eq!(Health::of(&status), Health::NotMember);
        status.network.uplink.state = LinkState::Down;
        assert_eq!(Health::of(&status), Health::UplinkDown);
    }
}

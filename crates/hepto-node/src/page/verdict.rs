//! The first sentence: whether the node is well.

use super::words::Words;
use crate::status::{Problem, Status};

/// How the node is, in a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Nobody has to do anything.
    Well,
    /// All works, and something is wrong.
    Look,
    /// It wants time alone.
    Starting,
    /// Its owner has paused it.
    Paused,
    /// The machine's interface is down or gone.
    Unplugged,
    /// The cluster refuses it: it is revoked, or not accepted.
    Refused,
    /// No other node is reached, though some should be.
    Alone,
    /// k3s does not serve.
    NotReady,
}

/// What tells that the owner has paused the node: a hint, and here the answer.
const PAUSED: &str = "W-NODE-PAUSED";

impl Verdict {
    /// By what the node says of itself.
    pub fn of(status: &Status) -> Verdict {
        let has = |code: &str| status.problems.iter().any(|problem| problem.code == code);
        if status.network.uplink.state != "up" {
            Verdict::Unplugged
        } else if has("E-MESH-SHUT-OUT") || has("E-MESH-CLOSED") {
            Verdict::Refused
        } else if status.mesh.reachable <= 1 && status.misses_nodes() {
            Verdict::Alone
        } else if has(PAUSED) {
            Verdict::Paused
        } else if status.starting {
            Verdict::Starting
        } else if !status.ready {
            Verdict::NotReady
        } else if status.problems.iter().any(|problem| !problem.is_hint()) {
            Verdict::Look
        } else {
            Verdict::Well
        }
    }

    /// The sentence.
    pub fn sentence(self, words: &Words) -> &'static str {
        match self {
            Verdict::Well => words.well,
            Verdict::Look => words.look,
            Verdict::Starting => words.starting,
            Verdict::Paused => words.paused,
            Verdict::Unplugged => words.unplugged,
            Verdict::Refused => words.refused,
            Verdict::Alone => words.alone,
            Verdict::NotReady => words.not_ready,
        }
    }

    /// Its colour, by the class of the style sheet.
    pub fn tone(self) -> &'static str {
        match self {
            Verdict::Well => "good",
            Verdict::Starting | Verdict::Paused => "rest",
            Verdict::Look
            | Verdict::Unplugged
            | Verdict::Refused
            | Verdict::Alone
            | Verdict::NotReady => "bad",
        }
    }

    /// Whether a problem belongs below the first sentence, and not among what is merely good to know.
    pub fn concerns(self, problem: &Problem) -> bool {
        !problem.is_hint() || self == Verdict::Paused && problem.code == PAUSED
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::sample;

    fn problem(code: &str) -> Problem {
        Problem {
            code: code.into(),
            what: "something".into(),
            fix: None,
        }
    }

    #[test]
    fn the_worst_is_said_first() {
        let mut status = sample();
        status.mesh.reachable = 3;
        status.ready = true;
        status.problems = vec![problem("W-MESH-SILENT"), problem("W-MESH-RETURNED")];
        assert_eq!(Verdict::of(&status), Verdict::Well, "others may be off");
        status.problems.push(problem("W-MESH-CLOSED"));
        assert_eq!(Verdict::of(&status), Verdict::Look);
        status.ready = false;
        assert_eq!(Verdict::of(&status), Verdict::NotReady);
        status.starting = true;
        assert_eq!(Verdict::of(&status), Verdict::Starting);
        status.problems.push(problem(PAUSED));
        assert_eq!(Verdict::of(&status), Verdict::Paused);
        assert!(Verdict::Paused.concerns(&status.problems[3]));
        assert!(!Verdict::Paused.concerns(&status.problems[0]));
        status.mesh.reachable = 1;
        assert_eq!(Verdict::of(&status), Verdict::Alone);
        status.problems.push(problem("E-MESH-SHUT-OUT"));
        assert_eq!(Verdict::of(&status), Verdict::Refused);
        status.network.uplink.state = "down".into();
        assert_eq!(Verdict::of(&status), Verdict::Unplugged);
    }
}

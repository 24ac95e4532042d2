//! Derives the remaining steps of a move from the current masters. Does no I/O.

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::plan;
use crate::survey::Survey;

/// The two lists of masters that a move passes through. Either may be the current one.
#[derive(Debug)]
pub struct Handover {
    /// `None` if the command is repeated on the new master, and that is already the only one.
    pub old: Option<NodeName>,
    pub intermediate: Vec<NodeName>,
    pub target: Vec<NodeName>,
}

impl Handover {
    /// Returns the steps if the cluster allows them.
    pub fn plan(survey: &Survey, from: &NodeName, new: &NodeName) -> Result<Handover, Diagnostic> {
        let handover = Handover::new(&survey.masters, from, new, |node| survey.serves(node))?;
        plan::check(survey, &handover.intermediate)?;
        if !handover.intermediate.contains(new) {
            // No master is removed unless its replacement can join.
            plan::check(survey, &handover.target)?;
        }
        Ok(handover)
    }

    /// Replaces `from` with `new`. If they are the same one of two masters, it replaces the other.
    fn new(
        masters: &[NodeName],
        from: &NodeName,
        new: &NodeName,
        serves: impl Fn(&NodeName) -> bool,
    ) -> Result<Handover, Diagnostic> {
        let list = masters.join(", ");
        let has_begun = masters.len().is_multiple_of(2);
        let has_joined = masters.contains(new);
        let old = match masters.len() {
            _ if from != new => Some(from),
            _ if !has_joined => {
                return Err(diagnostic!(
                    E_HANDOVER_NODE::agent,
                    node = from,
                    masters = list
                ));
            }
            1 | 2 => masters.iter().find(|name| *name != new),
            _ if has_begun => return Err(diagnostic!(E_HANDOVER_NODE::incomplete, masters = list)),
            _ => return Err(diagnostic!(E_HANDOVER_NODE::master, node = new)),
        };
        let without_old = |names: &[NodeName]| -> Vec<NodeName> {
            names
                .iter()
                .filter(|name| Some(*name) != old)
                .cloned()
                .collect()
        };
        // The first master migrates a SQLite datastore, so the new one is last.
        let mut with_new = masters.to_vec();
        if !has_joined {
            with_new.push(new.clone());
        }
        let target = without_old(&with_new);
        if target.len().is_multiple_of(2) {
            return Err(if has_begun {
                diagnostic!(E_HANDOVER_NODE::incomplete, masters = list)
            } else if has_joined {
                diagnostic!(E_HANDOVER_NODE::master, node = new)
            } else {
                diagnostic!(E_HANDOVER_NODE::agent, node = from, masters = list)
            });
        }
        // etcd adds no member while one is down. Of two, the old one may be the only
        // one with data, and then it must stay until the new one serves.
        let is_old_down =
            old.is_some_and(|old| !serves(old)) && without_old(masters).iter().any(&serves);
        // A move back must not wait for a node that cannot join.
        let is_cancelled = masters.first() == Some(new);
        let intermediate = if is_old_down || is_cancelled {
            without_old(masters)
        } else {
            with_new
        };
        Ok(Handover {
            old: old.cloned(),
            intermediate,
            target,
        })
    }

    /// Returns the lines of the plan that only a move has.
    pub fn describe(&self) -> Vec<String> {
        let Some(old) = &self.old else {
            return Vec::new();
        };
        let mut lines = Vec::new();
        if let [first, second] = &self.intermediate[..] {
            lines.push(format!(
                "{first} and {second} must stay online during the move: the API needs both. If one is lost, run `hepto-node master recover` on the other."
            ));
        }
        lines.push(format!(
            "The applications, volumes and backups on {old} stay there."
        ));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a node, and `x` is offline.
    fn steps(masters: &str, from: char, new: char) -> String {
        let name = |letter: char| letter.to_string().parse::<NodeName>().unwrap();
        let masters: Vec<_> = masters.chars().map(name).collect();
        match Handover::new(&masters, &name(from), &name(new), |node| *node != name('x')) {
            Ok(steps) => format!("{} {}", steps.intermediate.join(""), steps.target.join("")),
            Err(error) => error.message(),
        }
    }

    #[test]
    fn move_continues_from_every_list() {
        for (masters, from, expected) in [
            ("a", 'a', "an n"),
            ("an", 'a', "an n"),
            ("an", 'n', "an n"),
            ("n", 'a', "n n"),
            ("n", 'n', "n n"),
            ("abc", 'b', "abcn acn"),
            ("abcn", 'b', "abcn acn"),
            ("acn", 'b', "acn acn"),
            ("axc", 'x', "ac acn"),
            ("ac", 'x', "ac acn"),
            ("axcn", 'x', "acn acn"),
        ] {
            assert_eq!(steps(masters, from, 'n'), expected, "{masters} {from}");
        }
    }

    #[test]
    fn moving_back_cancels_the_move() {
        assert_eq!(steps("an", 'a', 'a'), "a a");
        assert_eq!(steps("ax", 'a', 'a'), "a a");
    }

    #[test]
    fn move_never_changes_the_number_of_masters() {
        for (masters, from, new, expected) in [
            ("abc", 'a', 'c', "c is already a master"),
            ("abc", 'a', 'a', "a is already a master"),
            ("a", 'b', 'n', "b is not a master"),
            ("a", 'n', 'n', "n is not a master"),
            ("ab", 'a', 'n', "another change is incomplete"),
            ("abcn", 'n', 'n', "another change is incomplete"),
        ] {
            let error = steps(masters, from, new);
            assert!(error.starts_with(expected), "{error}");
        }
    }
}

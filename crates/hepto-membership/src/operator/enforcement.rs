//! Reports which nodes enforce a decision that was just stored, and why the others do not.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hepto_control::Client;
use hepto_mesh::core::Enforcement;
use hepto_status::{MemberState, NodeList};

/// Time allowed for reachable members to publish that they enforce the decision.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A member's handling of the decision. The variants are in report order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Confirmed,
    Legacy,
    Offline,
    Unconfirmed,
    Ignores,
    /// It is about to be dropped: the cluster is locked, and no decision accepts it.
    Unaccepted,
}

impl Outcome {
    fn line(self, names: &str) -> String {
        match self {
            Outcome::Confirmed => format!("enforced on this node and on: {names}"),
            Outcome::Legacy => format!(
                "not confirmed by: {names}. Their older hepto-node applies it once it arrives, but a concurrent decision can undo it there. Update them"
            ),
            Outcome::Offline => format!(
                "NOT YET enforced on: {names}. They are not reachable, and apply it as soon as they reach a node that has it"
            ),
            Outcome::Unconfirmed => format!(
                "NOT enforced on: {names}. They did not confirm it in time. Unless they have just gone offline, check that their cluster.masters and cluster.operator are the same as here"
            ),
            Outcome::Ignores => format!(
                "NOT enforced on: {names}. Their hepto-node is too old, and ignores revocations, locks and new keys. Update them"
            ),
            Outcome::Unaccepted => format!(
                "DROPPED within seconds: {names}. They joined while this was decided, and the lock does not accept them. To keep one: hepto-node node accept NAME"
            ),
        }
    }
}

/// Waits for the reachable members, and returns the report: a line for each outcome, then the
/// conflicts. `affected_node` is left out.
///
/// # Errors
/// See [`super::query_membership`].
pub fn report(client: &mut Client, affected_node: Option<&str>) -> anyhow::Result<String> {
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let membership = super::query_membership(client)?;
        let nodes = membership.facts.nodes.iter();
        let unaccepted = nodes.filter(|node| membership.list.closed && !node.accepted);
        let unaccepted: Vec<&str> = unaccepted.map(|node| node.name.as_str()).collect();
        let outcomes = outcomes(
            &membership.list,
            &membership.enforcement,
            &unaccepted,
            affected_node,
        );
        if !outcomes.contains_key(&Outcome::Unconfirmed) || Instant::now() >= deadline {
            let lines = outcomes
                .iter()
                .map(|(outcome, names)| outcome.line(&names.join(", ")) + "\n");
            return Ok(lines.chain([membership.list.conflicts_text()]).collect());
        }
        sleep(POLL_INTERVAL);
    }
}

fn outcomes<'a>(
    list: &'a NodeList,
    enforcement: &BTreeMap<String, Enforcement>,
    unaccepted: &[&str],
    affected_node: Option<&str>,
) -> BTreeMap<Outcome, Vec<&'a str>> {
    let mut outcomes: BTreeMap<Outcome, Vec<&str>> = BTreeMap::new();
    let others = list
        .nodes
        .iter()
        .filter(|node| node.state != MemberState::ThisNode);
    for node in others.filter(|node| Some(&*node.name) != affected_node) {
        let outcome = match (enforcement.get(&node.name), node.is_reachable()) {
            _ if unaccepted.contains(&&*node.name) => Outcome::Unaccepted,
            (Some(Enforcement::Ignores), _) => Outcome::Ignores,
            (Some(Enforcement::Agrees), _) => Outcome::Confirmed,
            (_, false) => Outcome::Offline,
            (Some(Enforcement::Legacy), true) => Outcome::Legacy,
            (Some(Enforcement::Differs) | None, true) => Outcome::Unconfirmed,
        };
        outcomes.entry(outcome).or_default().push(&node.name);
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use hepto_status::ListedNode;

    use super::*;

    #[test]
    fn every_other_member_has_one_outcome() {
        use Enforcement::{Agrees, Differs, Ignores, Legacy};
        let nodes = [
            ("grumpy", MemberState::ThisNode, Agrees),
            ("doc", MemberState::Reached, Agrees),
            ("dopey", MemberState::Reached, Differs),
            ("happy", MemberState::Reached, Legacy),
            ("sleepy", MemberState::Unreached, Differs),
            ("sneezy", MemberState::Unreached, Ignores),
            ("bashful", MemberState::Reached, Agrees),
            ("target", MemberState::Reached, Differs),
        ];
        let listed = nodes.map(|(name, state, _)| ListedNode {
            name: name.into(),
            identity: String::new(),
            master: false,
            state,
            unreached_s: None,
        });
        let list = NodeList {
            nodes: listed.into(),
            ..hepto_status::testing::node_list()
        };
        let enforcement = nodes
            .map(|(name, _, state)| (name.to_owned(), state))
            .into();
        let expected = [
            (Outcome::Confirmed, vec!["doc"]),
            (Outcome::Legacy, vec!["happy"]),
            (Outcome::Offline, vec!["sleepy"]),
            (Outcome::Unconfirmed, vec!["dopey"]),
            (Outcome::Ignores, vec!["sneezy"]),
            (Outcome::Unaccepted, vec!["bashful"]),
        ];
        assert_eq!(
            outcomes(&list, &enforcement, &["bashful"], Some("target")),
            expected.into()
        );
    }
}

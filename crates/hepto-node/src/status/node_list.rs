//! Who belongs to the cluster, who does not any more, and who would like to: what `node list` shows.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hepto_mesh::core::{self, Report};
use hepto_mesh::identity::fingerprint;
use hepto_mesh::name::NodeName;
use hepto_mesh::statement::{Content, NOBODY, Statement, StatementKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::format::{duration, table};

/// All of them, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeList {
    /// The cluster's name.
    pub cluster: String,
    /// Whether only those nodes come in that are invited or accepted.
    pub closed: bool,
    /// The members, the node that was asked first.
    pub nodes: Vec<ListedNode>,
    /// Nodes that were shut out, by name.
    pub shut_out: Vec<ShutOutNode>,
    /// Invitations that nobody has used, by name.
    pub invited: Vec<InvitedNode>,
    /// Machines that lately asked the node whether they may come in, and may not.
    pub applicants: Vec<ApplyingNode>,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedNode {
    /// Its name.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
    /// Whether it runs the Kubernetes server.
    pub master: bool,
    /// `self`: the node that was asked; `reached`; `unreached`; `unmet`: others speak of it, and it was never reached from here.
    pub state: String,
    /// Seconds since the last session with it, or since it is known; absent while it is reached.
    pub unreached_s: Option<u64>,
}

/// A node that was shut out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShutOutNode {
    /// Its name, which nobody has now.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
}

/// An invitation that nobody has used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvitedNode {
    /// The name that the machine will have.
    pub name: String,
    /// Until when it holds, seconds since 1970.
    pub until: Timestamp,
}

/// A machine that would like to come in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApplyingNode {
    /// The name that it asks for.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
    /// Where it asked from.
    pub address: IpAddr,
    /// Seconds since it last asked.
    pub ago_s: u64,
}

impl NodeList {
    /// What the mesh reports, `now` by this machine's clock.
    pub fn of<'a>(
        report: &Report,
        masters: impl Iterator<Item = &'a NodeName>,
        now: Timestamp,
    ) -> NodeList {
        let masters: Vec<&NodeName> = masters.collect();
        let is_master = |name: &NodeName| masters.contains(&name);
        let own = ListedNode {
            name: report.own.name.to_string(),
            identity: report.fingerprint.clone(),
            master: is_master(&report.own.name),
            state: "self".into(),
            unreached_s: None,
        };
        let member = |member: &core::Member| ListedNode {
            name: member.name.to_string(),
            identity: member.fingerprint.clone(),
            master: is_master(&member.name),
            state: match (member.live, member.provisional) {
                (true, _) => "reached",
                (false, true) => "unmet",
                (false, false) => "unreached",
            }
            .into(),
            unreached_s: (member.unreached.as_ref()).map(|unreached| unreached.time.as_secs()),
        };
        let said = Said(&report.statements);
        NodeList {
            cluster: report.facts.cluster.to_string(),
            closed: report.closed,
            nodes: [own]
                .into_iter()
                .chain(report.members.iter().map(member))
                .collect(),
            shut_out: said.shut_out().collect(),
            invited: said.invited(now).collect(),
            applicants: report.applicants.iter().map(ApplyingNode::from).collect(),
        }
    }

    /// A table for a person.
    pub fn text(&self) -> String {
        let members = self.nodes.iter().map(ListedNode::row);
        let shut_out = self
            .shut_out
            .iter()
            .map(|node| row(&node.name, &node.identity, "shut out".into()));
        let now = Timestamp::now();
        let invited = self.invited.iter().map(|node| {
            let left = duration(now.until(node.until));
            row(&node.name, "-", format!("invited, for {left} more"))
        });
        let applicants = self.applicants.iter().map(|node| {
            let (address, ago) = (node.address, duration(node.ago_s));
            let state = format!("asks to come in, from {address}, {ago} ago");
            row(&node.name, &node.identity, state)
        });
        let rows = members.chain(shut_out).chain(invited).chain(applicants);
        let admission = match self.closed {
            true => "takes in only nodes that are invited or accepted",
            false => "takes in every node that has the overlay key",
        };
        let table = table(&["node", "identity", "state"], rows);
        format!("{table}\n{} {admission}\n", self.cluster)
    }
}

impl ListedNode {
    /// Whether packets get there now.
    pub fn is_reached(&self) -> bool {
        matches!(self.state.as_str(), "self" | "reached")
    }

    fn row(&self) -> [String; 3] {
        let since = self.unreached_s.map(duration).unwrap_or_default();
        let state = match self.state.as_str() {
            "self" => "this node".to_owned(),
            "unreached" => format!("not reached for {since}"),
            "unmet" => "not met yet".to_owned(),
            other => other.to_owned(),
        };
        let role = if self.master { ", a master" } else { "" };
        row(&self.name, &self.identity, format!("{state}{role}"))
    }
}

fn row(name: &str, identity: &str, state: String) -> [String; 3] {
    [name.to_owned(), identity.to_owned(), state]
}

impl From<&core::Applicant> for ApplyingNode {
    fn from(applicant: &core::Applicant) -> Self {
        ApplyingNode {
            name: applicant.name.to_string(),
            identity: fingerprint(&applicant.identity),
            address: applicant.from,
            ago_s: applicant.ago.as_secs(),
        }
    }
}

/// Names that nobody has any more, by the operator's word: their nodes were shut out or forgotten.
pub fn departed(report: &Report) -> BTreeSet<String> {
    let said = Said(&report.statements);
    let names = said.shut_out().map(|node| node.name);
    let mut names: BTreeSet<String> = names.chain(said.forgotten()).collect();
    // Who was forgotten may have come back as a new node.
    let members = report.members.iter().map(|member| &member.name);
    for name in members.chain([&report.own.name]) {
        names.remove(name.as_str());
    }
    names
}

/// What the operator has said, the newest of each kind and name.
struct Said<'a>(&'a [Statement]);

impl<'a> Said<'a> {
    fn of(&self, kind: StatementKind) -> impl Iterator<Item = (&'a NodeName, &'a Content)> {
        let contents = self.0.iter().map(Statement::content);
        let contents = contents.filter(move |content| content.kind == kind);
        contents.filter_map(|content| Some((content.name.as_ref()?, content)))
    }

    /// The sequence with which the name was last given to somebody, or taken from him.
    fn given(&self, name: &NodeName) -> Option<u64> {
        let mut given = self.of(StatementKind::Accept);
        let given = given.find(|(given, _)| *given == name);
        given.map(|(_, content)| content.sequence)
    }

    fn shut_out(&self) -> impl Iterator<Item = ShutOutNode> {
        let revoked = self.of(StatementKind::Revoke);
        let revoked = revoked.filter(|(name, said)| self.given(name) < Some(said.sequence));
        revoked.map(|(name, said)| ShutOutNode {
            name: name.to_string(),
            identity: fingerprint(&said.subject),
        })
    }

    fn forgotten(&self) -> impl Iterator<Item = String> {
        let given = self.of(StatementKind::Accept);
        let forgotten = given.filter(|(_, said)| said.subject == NOBODY);
        forgotten.map(|(name, _)| name.to_string())
    }

    fn invited(&self, now: Timestamp) -> impl Iterator<Item = InvitedNode> {
        let invited = self.of(StatementKind::Invite);
        let is_unused = move |(name, said): &(&NodeName, &Content)| {
            said.subject != NOBODY && self.given(name) < Some(said.sequence)
        };
        invited.filter(is_unused).filter_map(move |(name, said)| {
            let until = Timestamp(said.tail().until?);
            (until > now).then(|| InvitedNode {
                name: name.to_string(),
                until,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use hepto_mesh::identity::Identity;
    use hepto_mesh::statement::Tail;

    use super::*;

    pub fn sample() -> NodeList {
        let node = |name: &str, master, state: &str, unreached_s| ListedNode {
            name: name.into(),
            identity: "mzxw6ytbmzxw6ytbmzxw6ytbmzxw6ytb".into(),
            master,
            state: state.into(),
            unreached_s,
        };
        NodeList {
            cluster: "acides".into(),
            closed: true,
            nodes: vec![
                node("grumpy", true, "self", None),
                node("doc", false, "reached", None),
                node("sleepy", false, "unreached", Some(7200)),
                node("dopey", false, "unmet", Some(1)),
            ],
            shut_out: vec![ShutOutNode {
                name: "happy".into(),
                identity: "o5xw63lponqxa3djmnqw4y3foj2gc3tu".into(),
            }],
            invited: vec![InvitedNode {
                name: "bashful".into(),
                until: Timestamp(u64::MAX / 2),
            }],
            applicants: vec![ApplyingNode {
                name: "happy".into(),
                identity: "o5xw63lponqxa3djmnqw4y3foj2gc3tu".into(),
                address: "203.0.113.7".parse().expect("an address"),
                ago_s: 12,
            }],
        }
    }

    #[test]
    fn a_volunteer_sees_who_is_who() {
        let text = sample().text();
        // How long the far future is depends on today.
        let lines = text.lines().map(|line| match line.find("invited, for") {
            Some(at) => &line[..at + 12],
            None => line,
        });
        insta::assert_snapshot!(lines.collect::<Vec<_>>().join("\n"));
    }

    /// What is said of a name, and until when.
    type Word<'a> = (StatementKind, &'a str, [u8; 32], Option<u64>);

    /// Who is shut out and who is invited, after these words in their order.
    fn said(words: &[Word<'_>]) -> (Vec<String>, Vec<String>) {
        let cluster = "acides".parse().expect("a name");
        let operator = Identity::from_secret(&[1; 32]);
        let mut statements = Vec::new();
        for (sequence, (kind, name, subject, until)) in (1..).zip(words) {
            let tail = Tail {
                until: *until,
                ..Tail::default()
            };
            let content = Content {
                kind: *kind,
                sequence,
                name: Some(name.parse().expect("a name")),
                subject: *subject,
                tail: tail.encode(),
            };
            statements.push(Statement::sign(content, &cluster, &operator));
        }
        let said = Said(&statements);
        let invited = said.invited(Timestamp(1_000));
        (
            said.shut_out().map(|node| node.name).collect(),
            invited.map(|node| node.name).collect(),
        )
    }

    #[test]
    fn who_was_accepted_since_is_shut_out_no_more() {
        use StatementKind::{Accept, Revoke};
        let (revoke, accept) = (
            (Revoke, "happy", [7; 32], None),
            (Accept, "happy", [8; 32], None),
        );
        assert_eq!(said(&[revoke]).0, ["happy"]);
        assert_eq!(said(&[accept, revoke]).0, ["happy"]);
        assert_eq!(said(&[revoke, accept]).0, [""; 0]);
    }

    #[test]
    fn an_invitation_that_is_over_used_or_withdrawn_is_none() {
        use StatementKind::{Accept, Invite};
        let invite = |until| (Invite, "doc", [7; 32], Some(until));
        assert_eq!(said(&[invite(6_000)]).1, ["doc"]);
        assert_eq!(said(&[invite(900)]).1, [""; 0]);
        assert_eq!(
            said(&[invite(6_000), (Accept, "doc", [8; 32], None)]).1,
            [""; 0]
        );
        assert_eq!(said(&[(Invite, "doc", NOBODY, None)]).1, [""; 0]);
    }
}

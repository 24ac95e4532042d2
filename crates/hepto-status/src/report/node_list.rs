//! The output of `node list`: members, revoked nodes, invitations and applicants.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hepto_base::name::NodeName;
use hepto_base::table;
use hepto_base::{Seconds, Timestamp};
use hepto_config::Masters;
use hepto_diagnostic::Diagnostic;
use hepto_mesh::core::{self, Conflict, Holder, Report};
use hepto_mesh::identity::fingerprint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::{duration, join};

/// The cluster's membership, as known to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeList {
    /// The cluster's name.
    pub cluster: String,
    /// Whether only invited or accepted nodes may join.
    pub closed: bool,
    /// The members, starting with the queried node.
    pub nodes: Vec<ListedNode>,
    /// Revoked nodes, by name.
    #[serde(rename = "shut_out")]
    pub revoked: Vec<RevokedNode>,
    /// Unused invitations, by name.
    pub invited: Vec<InvitedNode>,
    /// Machines that recently tried to join through this node and were not admitted.
    pub applicants: Vec<Applicant>,
    /// Conflicts between operator decisions that need attention. `status` shows them too.
    #[serde(default)]
    pub conflicts: Vec<Diagnostic>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedNode {
    /// Its name.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
    /// Whether it runs the Kubernetes server.
    pub master: bool,
    /// `self` (the queried node), `reached`, `unreached`, or `unmet` (accepted or known to other
    /// nodes, but never reachable from this one).
    #[schemars(with = "String")]
    pub state: MemberState,
    /// Seconds since its last session, or since it became known; absent while it is reachable.
    pub unreached_s: Option<Seconds>,
}

/// See [`ListedNode::state`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the schema would list each value separately")]
pub enum MemberState {
    #[serde(rename = "self")]
    ThisNode,
    Reached,
    Unreached,
    Unmet,
    #[serde(other)]
    Unknown,
}

/// A revoked node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "ShutOutNode")]
pub struct RevokedNode {
    /// Its former name, which is now unused.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
}

/// An unused invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvitedNode {
    /// The name that the machine will have.
    pub name: String,
    /// Expiry time, in seconds since the Unix epoch.
    pub until: Timestamp,
}

/// A machine that has requested to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "ApplyingNode")]
pub struct Applicant {
    /// The requested name.
    pub name: String,
    /// The fingerprint of its identity.
    pub identity: String,
    /// Source address of the request.
    pub address: IpAddr,
    /// Seconds since its last request.
    pub ago_s: Seconds,
    /// Whether this is a revoked machine that still tries to connect.
    #[serde(default)]
    #[schemars(skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
}

impl NodeList {
    /// Builds the list from a mesh report. Invitations that have expired at `now` are omitted.
    pub fn of(report: &Report, masters: &Masters, now: Timestamp) -> NodeList {
        let listed = |name: &NodeName, identity, state| ListedNode {
            name: name.to_string(),
            identity,
            master: masters.contains(name),
            state,
            unreached_s: None,
        };
        let own_identity = report.fingerprint.clone();
        let own = listed(&report.own.name, own_identity, MemberState::ThisNode);
        let member = |member: &core::Member| ListedNode {
            name: member.name.to_string(),
            identity: member.fingerprint.clone(),
            master: masters.contains(&member.name),
            state: match (member.live, member.provisional) {
                (true, _) => MemberState::Reached,
                (false, true) => MemberState::Unmet,
                (false, false) => MemberState::Unreached,
            },
            unreached_s: member.unreachable.as_ref().map(|outage| outage.time.into()),
        };
        // An accepted machine can connect at any time, so it is listed before it has.
        let is_absent = |name: &NodeName| {
            *name != report.own.name && report.members.iter().all(|member| member.name != *name)
        };
        let accepted = report.facts.log().accepted.iter();
        let absent = accepted
            .filter(|(name, _)| is_absent(name))
            .map(|(name, identity)| listed(name, fingerprint(identity), MemberState::Unmet));
        let revoked = report
            .holders
            .iter()
            .filter_map(|(name, holder)| match holder {
                Holder::Revoked(identity) => Some(RevokedNode {
                    name: name.to_string(),
                    identity: fingerprint(identity),
                }),
                _ => None,
            });
        let invitations = report.facts.log().invitations.iter();
        let invited = invitations
            .filter(|invitation| invitation.until > now)
            .map(|invitation| InvitedNode {
                name: invitation.name.to_string(),
                until: invitation.until,
            });
        NodeList {
            cluster: report.facts.cluster.to_string(),
            closed: report.closed,
            nodes: [own]
                .into_iter()
                .chain(report.members.iter().map(member))
                .chain(absent)
                .collect(),
            revoked: revoked.collect(),
            invited: invited.collect(),
            conflicts: report.conflicts.iter().map(Conflict::diagnostic).collect(),
            applicants: report
                .applicants
                .iter()
                .map(|applicant| Applicant::of(applicant, report))
                .collect(),
        }
    }

    /// Returns whether this name is revoked.
    pub fn is_revoked(&self, name: &NodeName) -> bool {
        self.revoked.iter().any(|node| node.name == name.as_str())
    }

    /// Returns whether an invitation is open for this name.
    pub fn is_invited(&self, name: &NodeName) -> bool {
        self.invited.iter().any(|node| node.name == name.as_str())
    }

    /// The members' names, separated by commas.
    pub fn names(&self) -> String {
        join(self.nodes.iter().map(|node| &node.name))
    }

    /// Formats the list as a table.
    pub fn text(&self) -> String {
        let members = self.nodes.iter().map(ListedNode::row);
        let revoked = self
            .revoked
            .iter()
            .filter(|node| !self.is_still_connecting(node))
            .map(|node| row(&node.name, &node.identity, "revoked".into()));
        let now = Timestamp::now();
        let invited = self.invited.iter().map(|node| {
            let remaining = duration(node.until.duration_since(now));
            row(&node.name, "-", format!("invited, expires in {remaining}"))
        });
        let applicants = self.applicants.iter().map(|node| {
            let address = node.address;
            let ago = duration(node.ago_s);
            let request = if node.revoked {
                "revoked, tried to connect"
            } else {
                "requested to join"
            };
            let state = format!("{request} from {address}, {ago} ago");
            row(&node.name, &node.identity, state)
        });
        let rows = members.chain(revoked).chain(invited).chain(applicants);
        let admission = match self.closed {
            true => "admits only invited or accepted nodes",
            false => "admits any node that has the overlay key",
        };
        let table = table(&["node", "identity", "state"], rows);
        format!(
            "{table}\n{} {admission}\n{}",
            self.cluster,
            self.conflicts_text()
        )
    }

    fn is_still_connecting(&self, node: &RevokedNode) -> bool {
        self.applicants.iter().any(|applicant| {
            applicant.revoked && applicant.name == node.name && applicant.identity == node.identity
        })
    }

    /// Each conflict with its fix, after an empty line.
    pub fn conflicts_text(&self) -> String {
        let lines = self
            .conflicts
            .iter()
            .map(|conflict| format!("\n{conflict}\n"));
        lines.collect()
    }
}

impl ListedNode {
    /// Whether the node is currently reachable.
    pub fn is_reachable(&self) -> bool {
        matches!(self.state, MemberState::ThisNode | MemberState::Reached)
    }

    fn row(&self) -> [String; 3] {
        let since = self.unreached_s.map(duration).unwrap_or_default();
        let state = match self.state {
            MemberState::ThisNode => "this node".to_owned(),
            MemberState::Unreached => format!("unreachable for {since}"),
            MemberState::Unmet => "not seen yet".to_owned(),
            MemberState::Reached => "reached".to_owned(),
            MemberState::Unknown => "unknown".to_owned(),
        };
        let role = if self.master { ", a master" } else { "" };
        row(&self.name, &self.identity, format!("{state}{role}"))
    }
}

fn row(name: &str, identity: &str, state: String) -> [String; 3] {
    [name.to_owned(), identity.to_owned(), state]
}

impl Applicant {
    fn of(applicant: &core::Applicant, report: &Report) -> Self {
        let mut revocations = report.facts.log().revocations.iter();
        Applicant {
            name: applicant.name.to_string(),
            identity: fingerprint(&applicant.identity),
            address: applicant.from,
            ago_s: applicant.ago.into(),
            revoked: revocations.any(|revocation| {
                revocation.is_in_force && revocation.identity == applicant.identity
            }),
        }
    }
}

/// The names of revoked and forgotten nodes.
pub fn removed_nodes(report: &Report) -> BTreeSet<NodeName> {
    // A forgotten node may have come back as a new one.
    let is_member = |name: &NodeName| {
        *name == report.own.name || report.members.iter().any(|member| member.name == *name)
    };
    // Deleting a master's Node removes its etcd member, and one side of a dispute usually returns.
    let is_disputed = |name: &NodeName| {
        let mut conflicts = report.conflicts.iter();
        conflicts.any(
            |conflict| matches!(conflict, Conflict::Dispute { one, other } if one == name || other == name),
        )
    };
    let removed = report.holders.iter().filter(|(name, holder)| {
        matches!(holder, Holder::Revoked(_) | Holder::Forgotten { .. })
            && !is_member(name)
            && !is_disputed(name)
    });
    removed.map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use crate::report::testing::node_list;

    #[test]
    fn new_machine_under_a_revoked_name_is_an_applicant() {
        let mut list = node_list();
        list.applicants[0].identity = "another".into();
        list.applicants[0].revoked = false;
        let text = list.text();
        assert!(
            text.contains("revoked\n") && text.contains("requested to join"),
            "{text}"
        );
    }

    #[test]
    fn node_list_text() {
        let text = node_list().text();
        // The remaining time depends on the current date.
        let lines = text
            .lines()
            .map(|line| match line.find("invited, expires in") {
                Some(at) => &line[..at + 19],
                None => line,
            });
        insta::assert_snapshot!(lines.collect::<Vec<_>>().join("\n"));
    }
}

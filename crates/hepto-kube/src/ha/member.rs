//! The members of k3s's etcd, as shown by the cluster's Node objects.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use hepto_base::name::NodeName;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::Deserialize;

use crate::node::NodeExt;

/// The port of every master's API server.
const API_PORT: u16 = 6443;
/// k3s sets this on each etcd member (`registerMetadataHandlers` in its pkg/etcd).
pub const ETCD_LABEL: &str = "node-role.kubernetes.io/etcd";
/// The member name, `<node>-<8 digits>`. It changes with each join.
pub const NAME_ANNOTATION: &str = "etcd.k3s.cattle.io/node-name";
/// The member's address.
pub const ADDRESS_ANNOTATION: &str = "etcd.k3s.cattle.io/node-address";
/// If set to `true`, k3s removes the member and keeps the Node (`registerMemberHandlers` in its
/// pkg/etcd).
pub const REMOVE_ANNOTATION: &str = "etcd.k3s.cattle.io/remove";
/// The name of the member that k3s has removed.
pub const REMOVED_ANNOTATION: &str = "etcd.k3s.cattle.io/removed-node-name";
/// etcd's leader updates this condition every 15 s. It is true for a healthy voter.
const VOTER_CONDITION: &str = "EtcdIsVoter";

/// Subset of etcd's `MemberListResponse`, which k3s serves too (`infoHandler` in its pkg/etcd). A
/// joining master appears here before its Node shows it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct MemberList {
    members: Vec<MemberEntry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct MemberEntry {
    /// A 64-bit number, which etcd's JSON gateway writes as a string.
    #[serde(rename = "ID")]
    pub id: serde_json::Value,
    /// `<node>-<8 digits>`; empty before the member's first start.
    name: String,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

impl MemberEntry {
    /// Returns the node name, or a placeholder before the member's first start.
    pub fn node(&self) -> &str {
        let parts = self.name.rsplit_once('-');
        parts.map_or("a new master", |(node, _)| node)
    }
}

impl MemberList {
    /// Returns the started learners that belong to `nodes`.
    pub fn learners(&self, nodes: &BTreeSet<NodeName>) -> Vec<&MemberEntry> {
        let is_wanted = |member: &&MemberEntry| member.is_learner && nodes.contains(member.node());
        self.members.iter().filter(is_wanted).collect()
    }

    /// Returns the node names of the members that are not in `known`, with a placeholder for an
    /// unnamed member.
    pub fn nodes_except(&self, known: &[&str]) -> Vec<String> {
        let nodes = self.members.iter().map(MemberEntry::node);
        let others = nodes.filter(|node| !known.contains(node));
        others.map(str::to_owned).collect()
    }
}

/// A master, according to its Node object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's name.
    pub name: String,
    /// Its API server on the overlay.
    pub api: Option<SocketAddr>,
    /// It is healthy and counts towards the quorum.
    pub is_voter: bool,
}

/// Returns the nodes that are etcd members.
pub fn members(nodes: &[Node]) -> Vec<Member> {
    let members = nodes.iter().filter(|node| is_member(node));
    members.map(member).collect()
}

/// Returns whether k3s has removed `member` from etcd. `is_removed`: the local etcd already knows
/// that.
pub fn has_removed_member(node: &Node, member: &str, is_removed: bool) -> bool {
    let removed = node.annotations().get(REMOVED_ANNOTATION);
    removed.is_some_and(|removed| removed == member) || is_removed && !is_member(node)
}

fn is_member(node: &Node) -> bool {
    node.labels().contains_key(ETCD_LABEL) && node.annotations().contains_key(NAME_ANNOTATION)
}

fn member(node: &Node) -> Member {
    let ip = node.internal_ips().next();
    Member {
        name: node.name().to_owned(),
        api: ip.map(|ip| SocketAddr::new(ip, API_PORT)),
        is_voter: node.true_condition(VOTER_CONDITION).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::node::CONTROL_PLANE_LABEL;

    /// Returns the Node object of a master.
    fn node(name: &str, is_voter: bool) -> Value {
        json!({
            "metadata": {
                "name": name,
                "labels": { ETCD_LABEL: "true", CONTROL_PLANE_LABEL: "true" },
                "annotations": { NAME_ANNOTATION: format!("{name}-1a2b3c4d"), ADDRESS_ANNOTATION: "10.98.0.1" },
            },
            "status": {
                "addresses": [{ "type": "InternalIP", "address": "10.98.0.1" }, { "type": "Hostname", "address": name }],
                "conditions": [
                    { "type": "Ready", "status": "True" },
                    { "type": VOTER_CONDITION, "status": if is_voter { "True" } else { "False" } },
                ],
            },
        })
    }

    #[test]
    fn members_are_nodes_with_etcd_role() {
        let agent = json!({ "metadata": { "name": "ceres" }, "status": {} });
        let nodes = [node("mars", true), node("venus", false), agent];
        let members = members(&nodes.map(|json| serde_json::from_value(json).expect("a node")));
        let seen = members
            .iter()
            .map(|member| (member.name.as_str(), member.is_voter));
        assert_eq!(seen.collect::<Vec<_>>(), [("mars", true), ("venus", false)]);
        assert_eq!(members[0].api, "10.98.0.1:6443".parse().ok());
    }

    #[test]
    fn joining_member_is_listed_before_its_node() {
        let list = json!({ "members": [
            { "ID": 1, "name": "mars-1a2b3c4d", "peerURLs": ["https://10.98.0.1:2380"] },
            { "ID": 2, "name": "big-venus-1a2b3c4d" }, { "ID": 3, "isLearner": true },
        ] });
        let list: MemberList = serde_json::from_value(list).expect("members");
        assert_eq!(list.nodes_except(&["mars", "big-venus"]), ["a new master"]);
        assert_eq!(list.nodes_except(&["mars"]).len(), 2);
    }

    #[test]
    fn removal_is_matched_by_member_name() {
        let mut node = node("mars", true);
        let read = |node: &Value| serde_json::from_value::<Node>(node.clone()).expect("a node");
        assert!(!has_removed_member(&read(&node), "mars-1a2b3c4d", true));
        node["metadata"]["annotations"][REMOVED_ANNOTATION] = "mars-00000000".into();
        let is_removed = |node: &Value| has_removed_member(&read(node), "mars-1a2b3c4d", false);
        assert!(!is_removed(&node), "a previous member of the same node");
        node["metadata"]["annotations"][REMOVED_ANNOTATION] = "mars-1a2b3c4d".into();
        assert!(is_removed(&node));
        let agent = json!({ "metadata": { "name": "mars" } });
        assert!(!is_removed(&agent), "a master that has just joined");
        assert!(has_removed_member(&read(&agent), "mars-1a2b3c4d", true));
    }
}

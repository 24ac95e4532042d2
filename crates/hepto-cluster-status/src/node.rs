//! One member, as this node sees it.

use hepto_base::Seconds;
use hepto_diagnostic::{Diagnostic, diagnostic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::summary::Summary;

/// A member of the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// The name of its home.
    pub home: String,
    /// Whether it is in `cluster.masters`.
    pub master: bool,
    /// `online`, `offline`, `unresponsive` or `older-release`.
    #[schemars(with = "String")]
    pub state: NodeState,
    /// Seconds for which this node has not reached it.
    pub offline_s: Option<Seconds>,
    /// The version that its kubelet last reported.
    pub k3s_version: Option<String>,
    /// Whether another node has a newer hepto-node or k3s.
    pub behind: bool,
    /// Its last known state.
    pub summary: Option<Summary>,
    /// Seconds since that arrived.
    pub summary_age_s: Option<Seconds>,
}

/// Whether a member responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// It responds.
    #[default]
    Online,
    /// It has no session with this node.
    Offline,
    /// It is online, but its release sends no summary.
    OlderRelease,
    /// It has a session, but the last request failed.
    #[serde(other)]
    Unresponsive,
}

impl Node {
    /// Whether it counts towards the quorum among `nodes`: by etcd's member list if a master has
    /// reported that, or else by its role.
    pub fn is_voter(&self, nodes: &[Node]) -> bool {
        let masters = nodes.iter().filter(|node| node.master);
        let lists =
            masters.filter_map(|node| Some((node, node.summary.as_ref()?.voters.as_ref()?)));
        // A learner's copy may be far behind.
        let lists = lists.filter(|(node, voters)| voters.contains(&node.name));
        let best = lists.max_by_key(|(node, _)| (node.is_ready(), node.is_online()));
        best.map_or(self.master, |(_, voters)| voters.contains(&self.name))
    }

    /// Whether it responds, with any release.
    pub fn is_online(&self) -> bool {
        matches!(self.state, NodeState::Online | NodeState::OlderRelease)
    }

    /// Whether it is online, and not known to be unready.
    pub fn is_ready(&self) -> bool {
        self.is_online() && !self.reports(|summary| !summary.ready)
    }

    /// Whether its last summary meets the condition.
    pub fn reports(&self, condition: impl FnOnce(&Summary) -> bool) -> bool {
        self.summary.as_ref().is_some_and(condition)
    }

    /// The version of its hepto-node.
    pub fn version(&self) -> Option<&str> {
        Some(&self.summary.as_ref()?.version)
    }

    /// Reports that it is offline or not ready, unless it is paused.
    pub fn problem(&self) -> Option<Diagnostic> {
        let node = &self.name;
        Some(match self.state {
            _ if self.is_ready() || self.reports(|summary| summary.paused) => return None,
            NodeState::Offline => diagnostic!(W_CLUSTER_NODE::offline, node),
            NodeState::Unresponsive => diagnostic!(W_CLUSTER_NODE::unresponsive, node),
            _ => diagnostic!(W_CLUSTER_NODE::not_ready, node),
        })
    }
}

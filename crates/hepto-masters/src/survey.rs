//! What the nodes report about their roles and about etcd. Every decision starts from this.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hepto_base::name::NodeName;
use hepto_diagnostic::Diagnostic;
use hepto_kube::ha::EtcdMember;
use serde::{Deserialize, Serialize};

/// The cluster as one node sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Survey {
    /// That node.
    pub own: NodeName,
    /// Its latest list.
    pub masters: Vec<NodeName>,
    /// The queried nodes, including `own`.
    pub nodes: BTreeMap<NodeName, Peer>,
    /// The k3s versions that the kubelets have reported.
    pub k3s_versions: BTreeMap<String, String>,
    /// The nodes that serve websites, or would take over.
    #[serde(default)]
    pub ingress: BTreeSet<String>,
    /// The online masters whose record says that they serve. An earlier release reports no more.
    #[serde(default)]
    pub announced: BTreeSet<NodeName>,
}

/// The result of querying a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Peer {
    /// It has responded.
    Online(Box<NodeState>),
    /// It is unreachable.
    Offline,
    /// Its release takes the masters only from its config.
    OldRelease,
}

/// What a node reports about its role.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// The version of its latest list.
    pub version: u64,
    /// The masters in that list.
    pub listed: Vec<NodeName>,
    /// The masters with which it runs. They follow `listed` after a reload.
    pub running: Vec<NodeName>,
    /// The nodes that only earlier lists have.
    pub former: Vec<NodeName>,
    /// Whether it is in `running`.
    pub is_master: bool,
    /// Whether its k3s is ready, possibly still in the previous role.
    pub is_ready: bool,
    /// Whether its owner has paused it.
    pub is_paused: bool,
    /// Whether it has ever been a ready part of the cluster.
    pub has_been_ready: bool,
    /// Whether it has etcd data, and has not left.
    pub has_etcd: bool,
    /// Whether it has a SQLite datastore.
    pub has_sqlite: bool,
    /// Whether its etcd knows that it was removed.
    pub is_removed: bool,
    /// Whether its own data says that it has no vote. Earlier releases do not report it.
    pub lacks_vote: bool,
    /// Whether it is about to reset the cluster.
    pub is_resetting: bool,
    /// What its etcd knows. Earlier releases do not report it.
    pub etcd: Option<Etcd>,
    /// Whether its owner has run `master accept`.
    pub has_consent: bool,
    /// Whether it has received the cluster key.
    pub has_grant: bool,
    /// Whether it has a `snapshot.recipient`.
    pub takes_snapshots: bool,
    /// Its server flags that a new master does not inherit.
    pub unshared_flags: Vec<String>,
    /// Why it cannot become a master or, if it is one, have others.
    pub obstacle: Option<Diagnostic>,
    /// Why it cannot follow the latest list.
    pub error: Option<Diagnostic>,
    /// Why it has stayed with SQLite.
    pub migration_error: Option<Diagnostic>,
    /// The first warning about etcd's members that its `status` shows.
    pub warning: Option<Diagnostic>,
}

/// etcd's member list, as one member has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Etcd {
    /// Never empty.
    pub members: Vec<Member>,
    /// Whether a quorum has just confirmed the list. Otherwise it is the last stored one.
    pub has_quorum: bool,
    /// Whether this member is the leader. Only a demoted master checks that.
    pub is_leader: bool,
}

/// An entry of that list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// It changes with each join.
    pub id: u64,
    /// `None` if it has never started, and no node has its address.
    pub node: Option<NodeName>,
    /// Whether it has ever run, and so has had data.
    pub is_started: bool,
    /// Otherwise it is a learner.
    pub is_voter: bool,
}

impl Etcd {
    /// Finds the node of each member. One that has never started has only an address.
    pub(crate) fn describe(members: &[EtcdMember], peers: &[hepto_service::Peer]) -> Option<Etcd> {
        let by_address = |address: IpAddr| {
            let has_it = |peer: &&hepto_service::Peer| {
                address == peer.overlay_ipv6 || peer.overlay_ipv4.is_some_and(|own| address == own)
            };
            Some(peers.iter().find(has_it)?.name.clone())
        };
        let members = members.iter().map(|member| {
            let by_name = member.node().and_then(|name| name.parse().ok());
            Member {
                id: member.id,
                node: by_name.or_else(|| by_address(member.address()?)),
                is_started: member.node().is_some(),
                is_voter: !member.is_learner,
            }
        });
        let members: Vec<_> = members.collect();
        (!members.is_empty()).then(|| Etcd {
            members,
            ..Etcd::default()
        })
    }

    /// Returns a node's member.
    pub fn member(&self, node: &NodeName) -> Option<&Member> {
        let mut members = self.members.iter();
        members.find(|member| member.node.as_ref() == Some(node))
    }

    /// Whether the node has a vote.
    pub fn has_voter(&self, node: &NodeName) -> bool {
        self.member(node).is_some_and(|member| member.is_voter)
    }

    /// Returns the nodes that have a vote.
    pub fn voters(&self) -> Vec<NodeName> {
        let voters = self.members.iter().filter(|member| member.is_voter);
        voters.filter_map(|member| member.node.clone()).collect()
    }

    /// Whether exactly these nodes are members, and all of them vote.
    pub fn matches(&self, masters: &[NodeName]) -> bool {
        self.members.len() == masters.len() && masters.iter().all(|node| self.has_voter(node))
    }
}

impl NodeState {
    /// Whether its etcd is part of a quorum. Its API server may still be starting.
    pub(crate) fn is_in_quorum(&self) -> bool {
        let has_quorum = self.etcd.as_ref().map(|etcd| etcd.has_quorum);
        self.has_etcd && has_quorum.unwrap_or(self.is_ready)
    }

    /// Whether its member could be part of a quorum, if the others were there.
    pub(crate) fn can_vote(&self) -> bool {
        self.has_etcd && !self.is_paused && !self.is_removed
    }

    /// Whether it has a vote according to its own data.
    pub(crate) fn knows_own_vote(&self) -> bool {
        self.has_etcd && !self.lacks_vote
    }
}

impl Survey {
    /// Returns the state of a node that has responded.
    pub fn state(&self, node: &NodeName) -> Option<&NodeState> {
        match self.nodes.get(node)? {
            Peer::Online(state) => Some(state),
            Peer::Offline | Peer::OldRelease => None,
        }
    }

    /// Whether the node has responded, and meets the condition.
    pub fn reports(&self, node: &NodeName, condition: impl FnOnce(&NodeState) -> bool) -> bool {
        self.state(node).is_some_and(condition)
    }

    /// Returns the nodes that have responded, this one first.
    pub(crate) fn states(&self) -> impl Iterator<Item = (&NodeName, &NodeState)> {
        let others = self.nodes.keys().filter(|name| **name != self.own);
        let names = std::iter::once(&self.own).chain(others);
        names.filter_map(|name| Some((name, self.state(name)?)))
    }

    /// Whether the node is online, but cannot be queried.
    pub(crate) fn is_old_release(&self, node: &NodeName) -> bool {
        matches!(self.nodes.get(node), Some(Peer::OldRelease))
    }

    /// Whether the node is offline or paused.
    pub(crate) fn is_down(&self, node: &NodeName) -> bool {
        !self.is_old_release(node) && !self.reports(node, |state| !state.is_paused)
    }

    /// Returns the member list that a quorum has confirmed.
    pub(crate) fn current_etcd(&self) -> Option<&Etcd> {
        let mut lists = self.states().filter_map(|(_, state)| state.etcd.as_ref());
        lists.find(|etcd| etcd.has_quorum)
    }

    /// Whether the node is a master with a working datastore and API server.
    pub(crate) fn serves(&self, node: &NodeName) -> bool {
        let Some(state) = self.state(node) else {
            return self.is_old_release(node) && self.announced.contains(node);
        };
        // Only the first master can have the data in SQLite.
        let has_sqlite = !state.has_etcd && self.masters.first() == Some(node);
        state.is_master && state.is_ready && (state.is_in_quorum() || has_sqlite)
    }
}

/// Returns the names that meet the condition.
pub(crate) fn select<'a>(
    names: impl IntoIterator<Item = &'a NodeName>,
    keep: impl Fn(&NodeName) -> bool,
) -> Vec<NodeName> {
    names
        .into_iter()
        .filter(|name| keep(name))
        .cloned()
        .collect()
}

//! Builds the peer store with which a master starts on another machine.

use std::net::SocketAddr;
use std::time::Duration;

use hepto_base::name::{ClusterName, NodeName};

use super::peer_store_format::{KeyHistory, Saved, SavedMember};
use super::trust::{Authorities, Holder, Trust};
use crate::generation;
use crate::record::{Content, Record};

/// What a peer store contains about a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownMaster {
    /// The highest known generation.
    pub generation: u64,
    /// The identity that is pinned to its name.
    pub identity: [u8; 32],
    /// Whether that identity is revoked.
    pub is_revoked: bool,
    /// The endpoints in its last record.
    pub endpoints: Vec<SocketAddr>,
}

impl KnownMaster {
    /// Reads any node's peer store. Returns `None` if it is corrupt or lacks the name.
    pub fn read(store: &[u8], cluster: &ClusterName, master: &NodeName) -> Option<Self> {
        let saved = Saved::decode(store, cluster).ok()?;
        let trust = trust(&saved);
        let record = record(&saved, master);
        let identity = match trust.view().holder(master) {
            Some(Holder::Accepted(identity) | Holder::Revoked(identity)) => identity,
            _ => record?.identity,
        };
        let endpoints = record.iter().flat_map(|record| &record.endpoints);
        Some(Self {
            generation: highest_generation(&saved, master),
            identity,
            is_revoked: trust.is_revoked(&identity),
            endpoints: endpoints.map(|endpoint| endpoint.address).collect(),
        })
    }
}

/// The inputs for restoring a master. A corrupt peer store counts as missing.
#[derive(Clone, Copy)]
pub struct Succession<'a> {
    /// Cluster name.
    pub cluster: &'a ClusterName,
    /// Name of the master.
    pub master: &'a NodeName,
    /// The snapshot's peer store.
    pub snapshot: &'a [u8],
    /// The peer store of an agent on this machine. It is trusted like the master's own.
    pub agent: Option<&'a [u8]>,
    /// The highest generation from other sources: peers, and the storage that is replaced.
    pub known_generation: u64,
    /// Number of nodes that responded, the local agent included; 0 if none was queried.
    pub reachable: usize,
    /// A random number, which breaks a tie with a concurrent restore.
    pub random: u32,
}

impl Succession<'_> {
    /// Returns the master's peer store and generation. Without an agent, the store is unchanged.
    pub fn prepare(self) -> (Vec<u8>, u64) {
        let decode = |bytes| Saved::decode(bytes, self.cluster).ok();
        let saved = decode(self.snapshot).unwrap_or_default();
        let mut known = highest_generation(&saved, self.master).max(self.known_generation);
        let mut store = self.snapshot.to_vec();
        if let Some(agent) = self.agent.and_then(decode) {
            known = known.max(highest_generation(&agent, self.master));
            store = merge(saved, agent, self.master).encode();
        }
        (store, generation::next(known, self.reachable, self.random))
    }
}

/// Keeps the newer of everything, since the agent may have been offline since before the snapshot.
fn merge(mut saved: Saved, agent: Saved, master: &NodeName) -> Saved {
    saved.log = [trust(&saved).logged(), trust(&agent).logged()].concat();
    let trust = trust(&saved);
    saved.log = trust.logged();
    let is_current = |history: &KeyHistory| !trust.is_superseded(&history.current);
    if agent.key_history.as_ref().is_some_and(is_current) {
        saved.key_history = agent.key_history;
        saved.earlier_keys = agent.earlier_keys;
    }
    let own = agent.own.map(|record| SavedMember {
        record,
        idle: Duration::ZERO,
        unreachable: Duration::ZERO,
    });
    let is_member =
        |member: &SavedMember| trust.check_member(member.record.content(), true).is_ok();
    saved.members.retain(is_member);
    for member in agent.members.into_iter().chain(own).filter(is_member) {
        let content = member.record.content();
        match saved
            .members
            .iter_mut()
            .find(|known| *known.record.name() == content.name)
        {
            _ if content.name == *master => saved.starts = saved.starts.max(content.sequence.start),
            None => saved.members.push(member),
            Some(known) if known.record.content().identity != content.identity => {}
            Some(known) if known.record.content().version() > content.version() => {}
            Some(known) => *known = member,
        }
    }
    saved
}

/// Merges the stored statements, all of which the node had admitted.
pub(super) fn trust(saved: &Saved) -> Trust {
    let log = saved.log.clone();
    let latest = saved.statements.clone();
    let mut trust = Trust::new(Authorities::default(), log, latest);
    trust.merge(|_| None);
    trust
}

fn record<'a>(saved: &'a Saved, name: &NodeName) -> Option<&'a Content> {
    let members = saved.members.iter().map(|member| &member.record);
    let mut records = members.chain(&saved.own).map(Record::content);
    records.find(|record| record.name == *name)
}

fn highest_generation(saved: &Saved, master: &NodeName) -> u64 {
    let published = record(saved, master).map_or(0, Content::restored);
    published.max(saved.superseded_by)
}

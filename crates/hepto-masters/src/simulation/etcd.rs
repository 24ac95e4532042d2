//! etcd's rules for learners, voters and the quorum, from its server/etcdserver/server.go.

use hepto_base::name::NodeName;

use crate::survey::Member;

const ELECTION_SECONDS: u32 = 5;

/// What a datastore holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Data {
    /// The numbers of the writes, ascending.
    pub writes: Vec<u64>,
    pub revision: u64,
}

/// One member's files.
#[derive(Debug, Clone)]
pub struct Replica {
    /// An index into the world's clusters.
    pub cluster: usize,
    pub id: u64,
    /// Lags behind the cluster by a tick, and stays when the member stops.
    pub members: Vec<Member>,
    pub data: Data,
    pub is_removed: bool,
}

/// The committed state of a cluster.
#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
    pub data: Data,
    pub leader: Option<u64>,
    /// The members whose etcd runs.
    running: Vec<u64>,
    /// How long an election has been possible.
    election: u32,
    next_id: u64,
}

/// Why a server cannot join.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// k3s retries.
    Later,
    /// k3s exits.
    DuplicateName,
}

impl Cluster {
    pub fn new(node: &NodeName, data: Data) -> Cluster {
        let member = Member {
            id: 0,
            node: Some(node.clone()),
            is_started: true,
            is_voter: true,
        };
        Cluster {
            members: vec![member],
            data,
            leader: None,
            running: Vec::new(),
            election: 0,
            next_id: 1,
        }
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    fn voters(&self) -> impl Iterator<Item = u64> {
        let voters = self.members.iter().filter(|member| member.is_voter);
        voters.map(|member| member.id)
    }

    fn running_voters(&self) -> Vec<u64> {
        self.voters()
            .filter(|id| self.running.contains(id))
            .collect()
    }

    /// Whether it commits changes.
    pub fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Whether a member other than this one runs, and would tell it of its removal.
    pub fn has_running_peer(&self, id: u64) -> bool {
        let is_peer = |other: &u64| *other != id && self.member(*other).is_some();
        self.running.iter().any(is_peer)
    }

    pub fn tick(&mut self, running: Vec<u64>) {
        self.running = running;
        let voters = self.running_voters();
        let has_quorum = voters.len() * 2 > self.voters().count();
        self.leader
            .take_if(|id| !has_quorum || !voters.contains(id));
        self.election = if has_quorum { self.election + 1 } else { 0 };
        if self.has_leader() {
            self.election = 0;
            for member in &mut self.members {
                member.is_started |= self.running.contains(&member.id);
            }
        } else if self.election >= ELECTION_SECONDS || has_quorum && self.members.len() == 1 {
            self.leader = Some(voters[0]);
        }
    }

    /// Adds a learner, or returns the one that this node has added and never started.
    pub fn add(&mut self, node: &NodeName) -> Result<u64, Refusal> {
        if !self.has_leader() {
            return Err(Refusal::Later);
        }
        let mut members = self.members.iter();
        if let Some(own) = members.find(|member| member.node.as_ref() == Some(node)) {
            return (!own.is_started)
                .then_some(own.id)
                .ok_or(Refusal::DuplicateName);
        }
        let voters = self.voters().count();
        let keeps_quorum = voters == 1 || self.running_voters().len() * 2 > voters + 1;
        if !keeps_quorum || self.members.len() > voters {
            return Err(Refusal::Later);
        }
        self.next_id += 1;
        self.members.push(Member {
            id: self.next_id,
            node: Some(node.clone()),
            is_started: false,
            is_voter: false,
        });
        Ok(self.next_id)
    }

    /// etcd checks that the learner has caught up, but not that it still runs.
    pub fn promote(&mut self, id: u64) {
        let has_leader = self.has_leader();
        for member in self.members.iter_mut().filter(|member| member.id == id) {
            member.is_voter |= has_leader && member.is_started;
        }
    }

    pub fn remove(&mut self, id: u64) {
        let running = self.running_voters();
        let voters = self.voters().count();
        let is_safe = !running.contains(&id) || running.len() - 1 > (voters - 1) / 2;
        if self.has_leader() && is_safe {
            self.members.retain(|member| member.id != id);
            self.leader.take_if(|leader| *leader == id);
        }
    }

    pub fn transfer_leadership(&mut self, from: u64, to: u64) {
        if self.leader == Some(from) && self.running_voters().contains(&to) {
            self.leader = Some(to);
        }
    }
}

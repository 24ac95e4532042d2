//! A cluster of several masters: whether there is one, and how this node's k3s comes to it.
//!
//! A k3s that is told to found a cluster does so whenever its disk is empty, whatever the others have. So it is told only
//! when each other master has said itself that it has nothing; else it joins by one that serves, or waits.

use std::time::{Duration, Instant};

use super::timeouts::{ALONE, COMPARED};
use crate::argument::Join;
use crate::role::Role;

/// What the other nodes say of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cluster {
    /// Nothing by which this node could join: what has to come first, in words that follow "waits for".
    Awaited(String),
    /// Others have a part of it, and none of them serves: likewise.
    Dark(String),
    /// There is none: each other master says that it has nothing, and this node is the first of them.
    Absent,
    /// This master is reached, and its API answers.
    Served(String),
}

/// What this node's k3s has on its disk of such a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Membership {
    /// Nothing.
    #[default]
    None,
    /// The datastore of the only master, which this one still is: its cluster becomes one of several.
    Alone,
    /// It was told to found the cluster, and may have got no further.
    Founds,
    /// A master its part of the datastore, an agent the certificates that it joined with.
    Joined,
}

/// What is known of a cluster of several masters.
#[derive(Debug)]
pub(super) struct Several {
    pub membership: Membership,
    cluster: Cluster,
    /// Since when that is said.
    since: Option<Instant>,
    /// It was said for long enough to be news.
    is_sure: bool,
    /// Which masters are missing, where no more than half are reached, and since when.
    missing: Option<(String, Instant)>,
    /// When the cluster to which this node belongs was founded anew, seconds since 1970; 0 for never.
    pub refounded: u64,
    /// The same of the one that another master serves now.
    pub served: u64,
    /// k3s is to found it anew, from what lies on the disk.
    pub refounds: bool,
}

impl Several {
    pub fn new(membership: Membership) -> Self {
        Several {
            membership,
            cluster: Cluster::Awaited("the other masters".into()),
            since: None,
            is_sure: false,
            missing: None,
            refounded: 0,
            served: 0,
            refounds: false,
        }
    }

    /// Whether another master has founded the cluster anew since this node joined it.
    pub fn is_left_behind(&self) -> bool {
        let serves = matches!(self.cluster, Cluster::Served(_));
        serves && !self.refounds && self.served > self.refounded && !self.is_alone()
    }

    /// Belongs to the cluster that was founded anew from now on, of which a master has nothing yet. The disk has to follow.
    pub fn catch_up(&mut self, role: Role) {
        if self.is_left_behind() {
            self.refounded = self.served;
            if role == Role::Server {
                self.membership = Membership::None;
            }
        }
    }

    fn is_alone(&self) -> bool {
        self.membership == Membership::Alone
    }

    /// Takes in which masters are missing, where no more than half are reached.
    pub fn miss(&mut self, missing: Option<String>, now: Instant) {
        let since = self.missing.take().map_or(now, |(_, since)| since);
        self.missing = missing.map(|missing| (missing, since));
    }

    /// The same, for a node that belongs to the cluster.
    pub fn missing(&self) -> Option<(&str, Instant)> {
        let (missing, since) = self.missing.as_ref()?;
        (self.membership == Membership::Joined).then_some((missing, *since))
    }

    /// Takes in what the others say now. It is told each second.
    pub fn update(&mut self, cluster: Cluster, now: Instant) {
        if cluster != self.cluster {
            (self.cluster, self.since) = (cluster, None);
        }
        let since = *self.since.get_or_insert(now);
        self.is_sure = now.saturating_duration_since(since) >= self.patience();
    }

    /// How long it has to be said: a record that a third node had may be older than the session with its owner.
    fn patience(&self) -> Duration {
        match self.cluster {
            Cluster::Absent => ALONE,
            Cluster::Awaited(_) | Cluster::Dark(_) | Cluster::Served(_) => COMPARED,
        }
    }

    /// Whether k3s can do its work. `master_live`: any master is reached.
    pub fn allows_k3s(&self, role: Role, master_live: bool) -> bool {
        let can_join = matches!(self.cluster, Cluster::Absent | Cluster::Served(_));
        match (role, self.membership) {
            (_, Membership::Alone) => !self.is_outdated(),
            (_, Membership::None) => self.is_sure && can_join,
            (Role::Server, _) => true,
            (Role::Agent, _) => master_live || self.is_sure && can_join,
        }
    }

    /// Whether the only master's datastore was brought back beside a cluster that has become one of several.
    fn is_outdated(&self) -> bool {
        let exists = matches!(self.cluster, Cluster::Dark(_) | Cluster::Served(_));
        self.membership == Membership::Alone && self.is_sure && exists
    }

    /// How a k3s that starts now comes to the cluster.
    pub fn join(&self) -> Join {
        if self.refounds {
            return Join::Anew { from: None };
        }
        match (&self.cluster, self.membership) {
            (Cluster::Absent, Membership::Alone) if self.is_sure => Join::Found,
            (_, Membership::Alone) => Join::Known,
            (Cluster::Served(master), _) => Join::By(master.clone()),
            (_, Membership::Joined) => Join::Known,
            (Cluster::Absent, _) | (_, Membership::Founds) => Join::Found,
            (Cluster::Awaited(_) | Cluster::Dark(_), Membership::None) => Join::Known,
        }
    }

    /// What has to come first.
    pub fn awaited(&self) -> Option<&str> {
        match &self.cluster {
            _ if self.is_outdated() => Some(
                "its own datastore to be moved aside, rancher/server/db: it is of the time with one master, and the other masters have \
                 the cluster",
            ),
            Cluster::Awaited(what) | Cluster::Dark(what) => Some(what),
            Cluster::Absent | Cluster::Served(_) => None,
        }
    }
}

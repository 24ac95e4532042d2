//! Tracks whether an HA cluster exists, and selects this node's join method.
//!
//! With `cluster-init` and an empty disk, k3s creates a cluster regardless of the other masters. So
//! a node bootstraps only after every other master has itself reported that it has no data.
//! Otherwise it joins through a serving master, or waits.

use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::Diagnostic;

use super::timeouts::{ADDRESS_SYNC_DELAY, PEER_WAIT_TIMEOUT};
use crate::Role;
use crate::argument::Join;

/// State of the cluster, as reported by the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cluster {
    /// No master can be joined yet. Holds the precondition, phrased to follow "waits for".
    Pending(String),
    /// Other masters have data, but none is serving. Holds the precondition, like `Pending`.
    Offline(String),
    /// No cluster exists: every other master reports no data, and this node is the first master.
    Absent,
    /// This master is reachable, and its API server responds.
    Serving(NodeName),
}

/// This node's membership in an HA cluster, according to its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Membership {
    /// No cluster data.
    #[default]
    None,
    /// The node is still a single master with its own datastore, and is to be converted to HA.
    Standalone,
    /// k3s was started to bootstrap the cluster, and may not have finished.
    Bootstrapping,
    /// A master has etcd data; an agent has its client certificates.
    Joined,
}

/// The progress of a single master from SQLite to etcd.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Migration {
    NotStarted,
    /// The snapshot is ready for the next start of k3s.
    Prepared,
    /// Each attempt interrupts the API, so only a reload makes another.
    Failed(Diagnostic),
}

/// This node's view of an HA cluster.
#[derive(Debug)]
pub(super) struct HaState {
    pub membership: Membership,
    cluster: Cluster,
    /// Time at which `cluster` was first reported.
    since: Option<Instant>,
    /// `cluster` has been unchanged for long enough to rely on it.
    is_stable: bool,
    pub migration: Migration,
    /// Time of the last reset of this node's cluster; the epoch for never.
    pub reset_at: Timestamp,
    /// Reset time of the cluster that another master currently serves.
    pub served_reset_at: Timestamp,
    /// k3s is to reset the cluster from the data on disk.
    pub reset_pending: bool,
}

impl HaState {
    pub fn new(membership: Membership) -> Self {
        HaState {
            membership,
            cluster: Cluster::Pending("the other masters".into()),
            since: None,
            is_stable: false,
            migration: Migration::NotStarted,
            reset_at: Timestamp::EPOCH,
            served_reset_at: Timestamp::EPOCH,
            reset_pending: false,
        }
    }

    /// Returns whether another master has reset the cluster since this node joined.
    pub fn is_superseded(&self) -> bool {
        self.is_served()
            && !self.reset_pending
            && self.served_reset_at > self.reset_at
            && !self.is_standalone()
    }

    /// Switches to the reset cluster, of which a master has no data yet. The caller must update the
    /// disk.
    pub fn catch_up(&mut self, role: Role) {
        if self.is_superseded() {
            self.reset_at = self.served_reset_at;
            if role == Role::Server {
                self.membership = Membership::None;
            }
        }
    }

    pub fn is_standalone(&self) -> bool {
        self.membership == Membership::Standalone
    }

    /// Returns whether another master serves.
    pub fn is_served(&self) -> bool {
        matches!(self.cluster, Cluster::Serving(_))
    }

    /// Returns whether the other masters wait for this one's data to be in etcd.
    pub fn can_migrate(&self) -> bool {
        self.is_standalone()
            && self.is_stable
            && self.cluster == Cluster::Absent
            && !matches!(self.migration, Migration::Failed(_))
    }

    /// Records the reported cluster state. Called every second.
    pub fn update(&mut self, cluster: Cluster, now: Instant) {
        if cluster != self.cluster {
            self.cluster = cluster;
            self.since = None;
        }
        let since = *self.since.get_or_insert(now);
        self.is_stable = now.saturating_duration_since(since) >= self.stability_period();
    }

    /// Returns the time for which a report must be stable. A record relayed by a third node may be
    /// older than the session with its owner.
    fn stability_period(&self) -> Duration {
        match self.cluster {
            Cluster::Absent => PEER_WAIT_TIMEOUT,
            Cluster::Pending(_) | Cluster::Offline(_) | Cluster::Serving(_) => ADDRESS_SYNC_DELAY,
        }
    }

    /// Returns whether k3s can operate. `master_live`: at least one master is reachable.
    pub fn allows_k3s(&self, role: Role, master_live: bool) -> bool {
        let can_join = matches!(self.cluster, Cluster::Absent | Cluster::Serving(_));
        match (role, self.membership) {
            (_, Membership::Standalone) => !self.is_outdated(),
            (_, Membership::None) => self.is_stable && can_join,
            (Role::Server, _) => true,
            (Role::Agent, _) => master_live || self.is_stable && can_join,
        }
    }

    /// Returns whether a single-master datastore was restored after the cluster was converted to
    /// HA.
    pub fn is_outdated(&self) -> bool {
        let exists = matches!(self.cluster, Cluster::Offline(_) | Cluster::Serving(_));
        self.membership == Membership::Standalone && self.is_stable && exists
    }

    /// Returns the join method for a k3s that starts now.
    pub fn join(&self) -> Join {
        if self.reset_pending || self.migration == Migration::Prepared {
            return Join::Reset { from: None };
        }
        match (&self.cluster, self.membership) {
            (_, Membership::Standalone) => Join::Implicit,
            (Cluster::Serving(master), _) => Join::Via(master.clone()),
            (_, Membership::Joined) => Join::Implicit,
            (Cluster::Absent, _) | (_, Membership::Bootstrapping) => Join::Bootstrap,
            (Cluster::Pending(_) | Cluster::Offline(_), Membership::None) => Join::Implicit,
        }
    }

    /// Returns the precondition that is not met yet, if any.
    pub fn awaited(&self) -> Option<&str> {
        match &self.cluster {
            // Only a master that serves proves that this is not the only datastore.
            Cluster::Serving(_) if self.is_outdated() => Some(
                "its own datastore, rancher/server/db, to be moved aside: it dates from when there was a single \
                 master, and the other masters now have the cluster's data",
            ),
            Cluster::Pending(precondition) | Cluster::Offline(precondition) => Some(precondition),
            Cluster::Absent | Cluster::Serving(_) => None,
        }
    }
}

//! What the workload of one of several masters learns from the mesh, and announces to it.

use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::Config;
use hepto_diagnostic::Diagnostic;
use hepto_k3s::lifecycle::{Cluster, Event};
use hepto_k3s::{Role, State, etcd_members, ha};
use hepto_mesh::record::Datastore;

use super::Workload;
use crate::ha_state::OwnDatastore;

/// A master that missed a cluster reset may have missed its demotion too. It waits this long for
/// the list of masters, because a rejoin would copy the current Secrets.
const REJOIN_DELAY: Duration = Duration::from_secs(6);

impl Workload {
    /// Passes on the state of the HA cluster.
    pub fn set_cluster_state(&mut self, cluster: Cluster) {
        self.handle_events([Event::Cluster(cluster)]);
    }

    /// Passes on the time of the latest cluster reset among the serving masters, or the epoch.
    pub fn set_served_reset_time(&mut self, reset_at: Timestamp) {
        if self.lifecycle.is_ha_master() && self.is_member() && reset_at > self.reset_at() {
            let since = self.reset_seen_since.get_or_insert_with(Instant::now);
            if since.elapsed() < REJOIN_DELAY {
                return;
            }
        } else {
            self.reset_seen_since = None;
        }
        self.handle_events([Event::ServedResetTime { reset_at }]);
    }

    /// Makes a demoted master an agent once it has left etcd, whether or not its k3s runs. Call it
    /// every second.
    pub fn finish_demotion(&mut self, config: &Config) {
        // In `Spawn`, k3s has already been configured as a server.
        if config.is_master()
            || !self.lifecycle.is_ha_master()
            || self.lifecycle.state() == State::Spawn
            || ha::role(&self.node_directory, Role::Agent) == Role::Server
        {
            return;
        }
        tracing::info!("the other masters no longer depend on this node: it becomes an agent");
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.become_agent();
        }
        self.handle_events([Event::Left]);
    }

    /// Whether this node has joined or created an HA cluster.
    pub fn is_member(&self) -> bool {
        self.lifecycle.is_member()
    }

    /// Time of the last cluster reset of this node's datastore, or the epoch.
    pub fn reset_at(&self) -> Timestamp {
        self.lifecycle.reset_at()
    }

    /// What the other masters' records are compared with.
    pub fn own_datastore(&self) -> OwnDatastore {
        OwnDatastore {
            reset_at: self.reset_at(),
            is_standalone: self.lifecycle.is_standalone(),
        }
    }

    /// The datastore state of this `node`. `Unknown` unless it is an HA master.
    pub fn datastore(&self, node: &NodeName) -> Datastore {
        let lacks_vote = || etcd_members::lacks_vote(&self.node_directory, node);
        match self.lifecycle.state() {
            _ if !self.lifecycle.is_ha_master() => Datastore::Unknown,
            State::Off => Datastore::Unknown,
            _ if self.lifecycle.serves() => Datastore::Serving,
            _ if self.lifecycle.holds_data(lacks_vote) => Datastore::Member,
            _ => Datastore::Empty,
        }
    }

    /// Why this master has stayed with SQLite.
    pub fn migration_failure(&self) -> Option<&Diagnostic> {
        self.lifecycle.migration_failure()
    }
}

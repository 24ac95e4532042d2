//! What the node's Kubernetes is told of the mesh.

use std::net::IpAddr;
use std::time::Instant;

use super::EventLoop;
use crate::node::homes::homes;

impl EventLoop<'_> {
    /// To be called each second: has Kubernetes know who was taken from the cluster, who shares a home, and how far the others are.
    pub(super) fn tell_kubernetes(&mut self) {
        let is_ready = self.parts.workload.is_ready();
        let nodes = self.core.reachable();
        if self.setup.config.is_master()
            && let Some(report) = self.roll_call.look(self.parts.mesh, is_ready, nodes)
        {
            let names = self.departed.of(&report);
            self.parts.workload.depart(names);
            if is_ready && self.is_first_master() {
                self.parts.workload.settle(homes(&report));
            }
        }
        if is_ready && let Some(ways) = self.ways.take(self.core.members(), Instant::now()) {
            self.parts.workload.measured(ways);
        }
        self.sync_pause_labels();
    }

    fn sync_pause_labels(&mut self) {
        let (config, workload) = (self.setup.config, &self.parts.workload);
        let (entry, directory) = (self.parts.network.entry(), config.node_directory());
        if let Some(since) = workload.completed_pause() {
            let masters = self.live_master_addresses();
            self.pauses
                .labels
                .publish(entry, &directory, masters, since);
        } else if config.is_master() && workload.is_ready() {
            self.pauses.labels.poll(entry, &directory);
        }
    }

    /// One overlay address for each other master that is reachable, from the node's `/etc/hosts`.
    fn live_master_addresses(&self) -> Vec<IpAddr> {
        let address_of = |name: &str| {
            let mut entries = self.hosts.lines().filter_map(|line| line.split_once(' '));
            entries.find(|(_, host)| *host == name)?.0.parse().ok()
        };
        let masters = self.core.other_masters();
        let live = masters.iter().filter(|master| master.is_live);
        live.filter_map(|master| address_of(master.name.as_str()))
            .collect()
    }

    /// Whether no master is reached that stands before this one in the config: of several, one alone decides what they may see differently.
    fn is_first_master(&self) -> bool {
        let config = self.setup.config;
        let before = config.cluster.masters.iter();
        let mut before = before.take_while(|name| **name != config.node.name);
        let others = self.core.other_masters();
        !before.any(|name| others.iter().any(|it| it.is_live && it.name == *name))
    }
}

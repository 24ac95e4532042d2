//! What the node does beside k3s once it is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Instant;

use crate::homes::Home;
use crate::lifecycle::{Lifecycle, State};
use crate::ways::{self, Way};
use crate::{
    Join, Role, Supervisor, cluster_dns, departed, old_versions, service_lb, several_masters,
    worker,
};

impl Supervisor {
    /// The node has become ready.
    pub(super) fn on_ready(&mut self, lifecycle: &Lifecycle) {
        self.record_good(lifecycle.running());
        if self.settings.arguments.has_several_masters()
            && self.role == self.settings.arguments.role
            && let Err(error) =
                several_masters::record_founding(&self.settings.directory, &Join::Known)
        {
            tracing::warn!(code = error.code(), fix = error.fix(), %error, "that the cluster is founded cannot be noted");
        }
        self.tidy();
        self.release_services();
        self.spread_dns();
    }

    /// Removes what earlier versions unpacked, beside the node's work.
    fn tidy(&self) {
        let directory = self.settings.directory.clone();
        tokio::task::spawn_blocking(move || match old_versions::tidy(&directory) {
            Ok(gone) if gone.is_empty() => {}
            Ok(gone) => tracing::info!(?gone, "removed what earlier versions of k3s had unpacked"),
            Err(error) => tracing::warn!(
                code = "W-K3S-TIDY",
                fix = "look at the disk's health: dmesg, smartctl",
                %error,
                "what earlier versions of k3s had unpacked cannot be removed"
            ),
        });
    }

    /// Sets free what k3s's load balancer holds, where it is off. Its failure is tried again when the node is next ready.
    fn release_services(&self) {
        if self.holds_server_settings() || !service_lb::is_off(&self.settings.arguments) {
            return;
        }
        let (target, enter) = (self.target(), self.enter.clone());
        worker::spawn("hepto-balancer", move || {
            let entered = enter().map_err(|error| error.to_string());
            match entered.and_then(|()| service_lb::release(&target)) {
                Ok(services) if services.is_empty() => {}
                Ok(services) => tracing::info!(
                    ?services,
                    "k3s's load balancer is off, and holds these no more"
                ),
                Err(why) => tracing::warn!(
                    code = "W-K3S-BALANCER",
                    fix = "hepto-node status says how k3s is; it is tried again when the node is next ready",
                    why,
                    "services of k3s's load balancer, which is off, could not be set free"
                ),
            }
        });
    }

    /// Has each node of a master's cluster resolve names for its own pods, from now on.
    fn spread_dns(&mut self) {
        if self.role != Role::Server {
            return;
        }
        let (target, enter) = (self.target(), self.enter.clone());
        let (alive, end) = mpsc::channel();
        self.dns = Some(alive);
        worker::spawn("hepto-dns", move || {
            let mut spread = cluster_dns::Spread::default();
            let mut failures = 0_u32;
            loop {
                let entered = enter().map_err(|error| error.to_string());
                match entered.and_then(|()| spread.look(&target, Instant::now())) {
                    Ok(changed) => {
                        failures = 0;
                        if let Some(replicas) = changed {
                            tracing::info!(replicas, "each node resolves names for its own pods");
                        }
                    }
                    Err(why) => {
                        failures += 1;
                        // Once may be chance, and later it is known.
                        if failures == 2 {
                            tracing::warn!(
                                code = "W-K3S-DNS",
                                fix = "hepto-node status says how k3s is; it is tried again every minute",
                                why,
                                "it cannot be seen to that each node resolves names for its own pods"
                            );
                        }
                    }
                }
                if end.recv_timeout(cluster_dns::EVERY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
    }

    /// Deletes the Kubernetes nodes of those that the operator has taken from the cluster, on a master that is ready. To be called
    /// again from time to time: what fails is tried again by that.
    pub fn depart(&self, names: BTreeSet<String>) {
        if self.role != Role::Server || self.told != State::Ready || names.is_empty() {
            return;
        }
        let (target, enter) = (self.target(), self.enter.clone());
        worker::spawn("hepto-departed", move || {
            let entered = enter().map_err(|error| error.to_string());
            match entered.and_then(|()| departed::remove(&target, &names)) {
                Ok(nodes) if nodes.is_empty() => {}
                Ok(nodes) => tracing::info!(
                    ?nodes,
                    "these are no members any more, and were deleted in Kubernetes"
                ),
                Err(why) => tracing::warn!(
                    code = "W-K3S-DEPARTED",
                    fix = "hepto-node status says how k3s is; it is tried again every minute",
                    why,
                    "nodes that are no members any more could not be deleted in Kubernetes"
                ),
            }
        });
    }

    /// Has Kubernetes know of these homes, on a master that is ready. To be called again from time to time, as above.
    pub fn settle(&self, homes: Vec<Home>) {
        if self.role != Role::Server {
            return;
        }
        let (target, enter, known) = (self.target(), self.enter.clone(), self.homes.clone());
        worker::spawn("hepto-homes", move || {
            let entered = enter().map_err(|error| error.to_string());
            let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
            if let Err(why) = entered.and_then(|()| known.look(&target, &homes, Instant::now())) {
                tracing::warn!(
                    code = "W-K3S-HOMES",
                    fix = "hepto-node status says how k3s is; it is tried again every minute",
                    why,
                    "Kubernetes could not be told which nodes are in one home"
                );
            }
        });
    }

    /// Has the labels of this node, which is ready, say what was measured of the ways to the others.
    pub fn measured(&self, ways: BTreeMap<String, Way>) {
        let (target, enter) = (self.target(), self.enter.clone());
        worker::spawn("hepto-ways", move || {
            let entered = enter().map_err(|error| error.to_string());
            match entered.and_then(|()| ways::tell(&target, &ways)) {
                Ok(changed) => tracing::debug!(changed, "Kubernetes knows how far the others are"),
                // They are hints, and as good an hour later.
                Err(why) => {
                    tracing::debug!(why, "Kubernetes could not be told how far the others are")
                }
            }
        });
    }
}

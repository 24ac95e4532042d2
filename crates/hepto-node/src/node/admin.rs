//! Starts `hepto-admin` from the config.

use std::sync::Arc;

use hepto_admin::{Authority, Service, Settings};
use hepto_config::{ClusterSecret, Config, FirewallMode};
use hepto_master_snapshot::restore::restored_at;
use hepto_net::Netns;

/// Returns a master's keys.
pub fn authority(config: &Config) -> Option<Authority> {
    match &config.k3s.as_ref()?.secret {
        ClusterSecret::Master(key) => Some(Authority::new(&config.cluster.name, key.expose())),
        ClusterSecret::Agent(_) => None,
    }
}

/// The service must not run without the firewall, which keeps pods from sending its requests.
pub fn start(config: &Config, netns: Netns, requests: &hepto_rpc::Service) -> Option<Service> {
    let settings = Settings {
        node: config.node.name.clone(),
        instance: config.instance(),
        masters: config.cluster.masters.iter().cloned().collect(),
        authority: authority(config),
        directory: config.node_directory(),
        is_restored: !matches!(restored_at(config), Ok(0)),
        enter: Arc::new(move || netns.enter()),
    };
    (config.network.firewall == FirewallMode::On).then(|| Service::new(settings, requests))
}

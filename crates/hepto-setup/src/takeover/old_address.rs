//! The old master's addresses: whether it responds there, and which anchors are lost with it.

use std::net::{SocketAddr, ToSocketAddrs};

use hepto_base::name::NodeName;
use hepto_base::parallel;
use hepto_config::{DEFAULT_PORT, literal_anchor};
use hepto_daemon::path_probe::{HelloResult, PathProber};
use hepto_mesh::core::{KnownMaster, Saved};
use hepto_mesh::key_derivation::OverlayKey;
use ipnet::IpNet;

use super::agent::Agent;
use super::settings::texts;
use super::snapshot::Snapshot;
use crate::Plan;

/// The anchors that lead to the old master.
pub struct LostAnchors {
    addresses: Vec<SocketAddr>,
    /// Its dynamic DNS name, if a thief has the token. Otherwise the new master can take that over.
    name: Option<String>,
}

impl LostAnchors {
    pub fn new(
        snapshot: &Snapshot,
        agent: Option<&Agent>,
        master: &NodeName,
        is_stolen: bool,
    ) -> LostAnchors {
        let local = agent.and_then(Agent::peer_store).unwrap_or_default();
        let stores = [&local, &snapshot.contents.peer_store].into_iter();
        let known = stores.filter_map(|store| KnownMaster::read(store, &snapshot.cluster, master));
        let mut lost = LostAnchors {
            addresses: known.flat_map(|known| known.endpoints).collect(),
            name: None,
        };
        if snapshot.master == *master {
            lost.addresses.extend(configured_addresses(snapshot));
            if is_stolen {
                let name = snapshot
                    .config
                    .get("ddns")
                    .and_then(|ddns| ddns.get("name")?.as_str());
                lost.name = name.map(str::to_owned);
            }
        }
        lost
    }

    pub fn contains(&self, anchor: &str) -> bool {
        match literal_anchor(anchor) {
            Some(address) => self.addresses.contains(&address),
            None => anchor.split(':').next() == self.name.as_deref(),
        }
    }
}

fn configured_addresses(snapshot: &Snapshot) -> Vec<SocketAddr> {
    let Plan {
        port,
        endpoints: mut addresses,
        ..
    } = Plan::from_config(&snapshot.config, true);
    let own = texts(&snapshot.config, "network.addresses").flat_map(str::parse::<IpNet>);
    addresses.extend(own.map(|network| SocketAddr::new(network.addr(), port)));
    addresses
}

/// Returns an address from the master's config at which a node of the cluster responds. An anchor
/// counts as the master unless the snapshot knows another node at its address.
pub fn find_responding(snapshot: &Snapshot) -> Option<SocketAddr> {
    let mut addresses = configured_addresses(snapshot);
    addresses.extend(texts(&snapshot.config, "cluster.anchors").flat_map(resolve));
    let saved = Saved::decode(&snapshot.contents.peer_store, &snapshot.cluster).unwrap_or_default();
    for member in saved
        .members
        .iter()
        .filter(|member| *member.record.name() != snapshot.master)
    {
        addresses.retain(|address| !member.record.content().has_endpoint(*address));
    }
    let key: OverlayKey = snapshot.contents.overlay_key.parse().ok()?;
    let keys = key.derive(&snapshot.cluster);
    let responding = parallel::map(&addresses, |address| {
        let result = PathProber::open(&keys, 0, *address).and_then(|mut prober| prober.hello());
        matches!(result, Ok(HelloResult::Alive { .. })).then_some(*address)
    });
    responding.into_iter().flatten().next()
}

fn resolve(anchor: &str) -> Vec<SocketAddr> {
    if let Some(address) = literal_anchor(anchor) {
        return vec![address];
    }
    let resolved = anchor
        .to_socket_addrs()
        .or_else(|_| (anchor, DEFAULT_PORT).to_socket_addrs());
    resolved.into_iter().flatten().collect()
}

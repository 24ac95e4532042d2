//! Derives the tunnel's peers from the mesh's members and the pod routes, without I/O.
//!
//! A peer's allowed IPs are its computed overlay addresses and every pod network whose route on
//! `hepto0` has it as the gateway. flannel writes those routes from the API server's allocation, so
//! no node can claim another's network. Routes outside the cluster's pod networks are ignored.

use std::collections::BTreeMap;

use hepto_base::name::NodeName;
use hepto_mesh::core::Peer;
use hepto_net::PodRoute;
use hepto_tunnel::PeerConfig;
use ipnet::IpNet;

/// A change to apply to the tunnel.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// Add the peer, or update its allowed IPs.
    Set(PeerConfig),
    /// Remove the peer with this public key.
    Remove([u8; 32]),
}

/// The current members and pod routes.
#[derive(Debug, Default)]
pub struct Peers {
    members: BTreeMap<NodeName, Peer>,
    routes: Vec<PodRoute>,
    pods: Vec<IpNet>,
}

impl Peers {
    /// Creates an empty set. Pod routes are accepted only within `pods`.
    pub fn new(pods: Vec<IpNet>) -> Self {
        Peers {
            pods,
            ..Peers::default()
        }
    }

    /// The number of members other than this node.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// All members other than this node.
    pub fn members(&self) -> impl Iterator<Item = &Peer> {
        self.members.values()
    }

    /// A member's WireGuard public key.
    pub fn key(&self, name: &NodeName) -> Option<[u8; 32]> {
        Some(self.members.get(name)?.public_key)
    }

    /// Adds or changes a member.
    pub fn set(&mut self, peer: Peer) -> Vec<Change> {
        let mut changes = Vec::new();
        let config = self.config(&peer);
        if let Some(old) = self.members.insert(peer.name.clone(), peer)
            && old.public_key != config.public_key
        {
            changes.push(Change::Remove(old.public_key));
        }
        changes.push(Change::Set(config));
        changes
    }

    /// Removes a member.
    pub fn remove(&mut self, name: &NodeName) -> Vec<Change> {
        self.members
            .remove(name)
            .map(|old| Change::Remove(old.public_key))
            .into_iter()
            .collect()
    }

    /// Replaces the pod routes. Returns changes only for the peers whose networks have changed.
    pub fn route(&mut self, mut routes: Vec<PodRoute>) -> Vec<Change> {
        let inside = |route: &PodRoute| {
            self.pods
                .iter()
                .any(|pods| pods.contains(&route.destination))
        };
        routes.retain(inside);
        let before: Vec<PeerConfig> = self
            .members
            .values()
            .map(|member| self.config(member))
            .collect();
        self.routes = routes;
        let after = self.members.values().map(|member| self.config(member));
        before
            .into_iter()
            .zip(after)
            .filter(|(before, after)| before != after)
            .map(|(_, after)| Change::Set(after))
            .collect()
    }

    fn config(&self, peer: &Peer) -> PeerConfig {
        let addresses = peer.addresses();
        let own = addresses.iter().map(|address| IpNet::from(*address));
        let pods = self
            .routes
            .iter()
            .filter(|route| addresses.contains(&route.gateway))
            .map(|route| route.destination);
        PeerConfig {
            public_key: peer.public_key,
            preshared_key: *peer.preshared_key,
            allowed_ips: own.chain(pods).collect(),
            endpoint: None,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn peer(name: &str, key: u8, address: &str) -> Peer {
        Peer {
            name: name.parse().expect("a name"),
            public_key: [key; 32],
            preshared_key: [9; 32].into(),
            key_id: 0,
            overlay_v6: "fd00::1".parse().expect("an address"),
            overlay_v4: Some(address.parse().expect("an address")),
            mtu: 1320,
            datastore: hepto_mesh::record::Datastore::Unknown,
            reset_at: hepto_base::Timestamp::EPOCH,
            server_settings: Vec::new(),
        }
    }

    fn route(destination: &str, gateway: &str) -> PodRoute {
        PodRoute {
            destination: destination.parse().expect("a network"),
            gateway: gateway.parse().expect("an address"),
        }
    }

    fn peers() -> Peers {
        let mut peers = Peers::new(vec!["10.42.0.0/16".parse().expect("a network")]);
        peers.set(peer("venus", 1, "10.44.0.1"));
        peers.set(peer("mars", 2, "10.44.0.2"));
        peers
    }

    #[test]
    fn route_changes_only_its_gateway_peer() {
        let mut peers = peers();
        let changes = peers.route(vec![route("10.42.1.0/24", "10.44.0.2")]);
        let [Change::Set(mars)] = &changes[..] else {
            panic!("{changes:?}")
        };
        assert_eq!(mars.public_key, [2; 32]);
        assert_eq!(
            mars.allowed_ips
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            ["10.44.0.2/32", "fd00::1/128", "10.42.1.0/24"]
        );
        assert!(
            peers
                .route(vec![route("10.42.1.0/24", "10.44.0.2")])
                .is_empty(),
            "an unchanged route causes no change"
        );
        assert_eq!(
            peers.route(Vec::new()).len(),
            1,
            "removing the route removes its network"
        );
    }

    #[test]
    fn route_outside_pod_networks_is_ignored() {
        assert!(
            peers()
                .route(vec![
                    route("0.0.0.0/0", "10.44.0.2"),
                    route("10.44.0.1/32", "10.44.0.2")
                ])
                .is_empty()
        );
    }

    #[test]
    fn new_key_removes_the_old_peer() {
        let changes = peers().set(peer("mars", 3, "10.44.0.2"));
        assert_eq!(changes[0], Change::Remove([2; 32]));
        assert!(matches!(&changes[1], Change::Set(config) if config.public_key == [3; 32]));
    }
}

//! The node's view of its mesh and network, as a pure state machine like the mesh's own core. It
//! takes events and returns actions, which the event loop executes in order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::Masters;
use hepto_k3s::argument::API_PORT;
use hepto_k3s::lifecycle::Cluster;
use hepto_k3s::server_settings::SettingsDigest;
use hepto_kube::Master;
use hepto_mesh::core::{Notice, Peer, PeerChange, Session, Update};
use hepto_mesh::record::Datastore;
use hepto_net::{Event as NetworkEvent, ParentChange};
use hepto_tunnel::PeerReport;
use ipnet::IpNet;

use crate::ha_state::{HaMasters, Member, OwnDatastore, latest_served_reset};
use crate::tunnel_peers::{Change, Peers};

/// Limit on the notices kept for `status`, so that a hostile network cannot exhaust memory.
const MAX_NOTICES: usize = 32;

/// A side effect for the event loop to execute.
pub(super) enum Action {
    /// Add, update or remove a tunnel peer.
    Peer(Change),
    /// Send to all peers from the node's new addresses now, without waiting for the next keepalive.
    Announce,
    /// Report a change to the mesh.
    Mesh(Update),
    /// Reconcile the namespace with the desired state.
    Converge,
    /// Pass the mesh state to the k3s lifecycle.
    Workload {
        /// At least one master is a live peer.
        master_live: bool,
        /// At least one other node is reachable.
        has_peers: bool,
        /// With HA: the cluster state.
        cluster: Option<Cluster>,
        /// Time of the latest cluster reset among the serving masters, or the epoch.
        reset_at: Timestamp,
    },
    /// The tunnel's interface was deleted: exit without teardown. The next start recreates the
    /// interface and adopts everything else.
    OverlayGone,
}

/// The last known state of another master.
pub(super) struct OtherMaster {
    pub name: NodeName,
    /// It has a live session.
    pub is_live: bool,
    /// The datastore state that it publishes.
    pub datastore: Datastore,
    /// Time of that datastore's last cluster reset, or the epoch.
    pub reset_at: Timestamp,
    /// Its k3s server settings, if it publishes them.
    pub server_settings: Option<SettingsDigest>,
}

/// The state machine.
pub(super) struct Core {
    masters: Masters,
    ha: Option<HaMasters>,
    peers: Peers,
    /// Notices that need attention, keyed by their text.
    notices: BTreeMap<String, Notice>,
    /// The uplink's currently usable addresses.
    usable: Vec<IpAddr>,
    /// Addresses of this node that another machine also uses.
    duplicates: BTreeSet<IpAddr>,
    /// Collision counter from which the overlay addresses are derived.
    attempt: u8,
    reachable: usize,
    /// Nodes with a live session.
    live: BTreeSet<NodeName>,
}

impl Core {
    /// Creates the state of node `own`, without peers. Pod routes are accepted only within `pods`.
    pub fn new(own: &NodeName, masters: Masters, pods: Vec<IpNet>, attempt: u8) -> Self {
        Core {
            ha: HaMasters::new(own, &masters),
            masters,
            peers: Peers::new(pods),
            notices: BTreeMap::new(),
            usable: Vec::new(),
            duplicates: BTreeSet::new(),
            attempt,
            reachable: 0,
            live: BTreeSet::new(),
        }
    }

    /// Handles a change in the mesh's set of peers.
    pub fn on_peer(&mut self, change: PeerChange) -> Vec<Action> {
        match change {
            PeerChange::Set(peer) => {
                let ready = Action::Mesh(Update::PeerReady(peer.public_key));
                let changes = self.peers.set(peer).into_iter().map(Action::Peer);
                changes.chain([ready]).collect()
            }
            PeerChange::Removed { name, .. } => {
                let changes = self.peers.remove(&name);
                changes.into_iter().map(Action::Peer).collect()
            }
        }
    }

    /// Drops the stored notices that `notice` resolves, and stores it if it needs attention.
    pub fn on_notice(&mut self, notice: Notice) {
        self.notices.retain(|_, stored| !notice.resolves(stored));
        if notice.is_problem() {
            self.store_notice(notice);
        }
    }

    /// Records the collision counter that the mesh has switched to.
    pub fn set_attempt(&mut self, attempt: u8) {
        self.attempt = attempt;
    }

    /// Most notices are never resolved, so the table fills up over the years. When it is full, a
    /// notice with the most frequent code is evicted.
    fn store_notice(&mut self, notice: Notice) {
        let text = notice.to_string();
        if self.notices.len() >= MAX_NOTICES && !self.notices.contains_key(&text) {
            let count = |code| {
                self.notices()
                    .filter(|stored| stored.code() == code)
                    .count()
            };
            let frequent = self
                .notices
                .iter()
                .max_by_key(|(_, stored)| count(stored.code()));
            if let Some(evicted) = frequent.map(|(text, _)| text.clone()) {
                self.notices.remove(&evicted);
            }
        }
        self.notices.insert(text, notice);
    }

    /// Handles a change in the node's network.
    pub fn on_network(&mut self, event: NetworkEvent) -> Vec<Action> {
        match event {
            NetworkEvent::Addresses(addresses) => {
                self.usable.clone_from(&addresses);
                vec![Action::Announce, Action::Mesh(Update::Addresses(addresses))]
            }
            NetworkEvent::PodRoutes(routes) => {
                let changes = self.peers.route(routes);
                changes.into_iter().map(Action::Peer).collect()
            }
            NetworkEvent::DuplicateAddress(address) => {
                self.duplicates.insert(address);
                Vec::new()
            }
            NetworkEvent::AddressPending(_) => Vec::new(),
            NetworkEvent::Parent(change) => {
                // Each address is retried when the carrier comes back.
                if matches!(change, ParentChange::Appeared | ParentChange::Up) {
                    self.duplicates.clear();
                }
                vec![Action::Converge]
            }
            NetworkEvent::HostAddress(_)
            | NetworkEvent::Renumbered
            | NetworkEvent::RetryDue
            | NetworkEvent::UplinkGone
            | NetworkEvent::FirewallGone
            | NetworkEvent::HostFirewall
            | NetworkEvent::Drift => vec![Action::Converge],
            NetworkEvent::OverlayGone => vec![Action::OverlayGone],
        }
    }

    /// Handles the current state of the tunnel's peers.
    pub fn on_sessions(&mut self, peers: &[PeerReport], own: OwnDatastore) -> Vec<Action> {
        let session = |peer: &PeerReport| Session {
            public_key: peer.public_key,
            age: peer.last_handshake,
            unanswered: peer.unanswered,
            endpoint: peer.endpoint,
            has_pending_traffic: peer.wants_session,
            stale_clock: peer.stale_clock,
        };
        let sessions: Vec<Session> = peers.iter().map(session).collect();
        let live = sessions.iter().filter(|session| session.is_live());
        let live: BTreeSet<[u8; 32]> = live.map(|session| session.public_key).collect();
        let mut masters = self.masters.iter().filter_map(|name| self.peers.key(name));
        let master_live = masters.any(|key| live.contains(&key));
        self.reachable = live.len();
        let members = self.peers.members();
        let is_live = |peer: &&Peer| live.contains(&peer.public_key);
        self.live = members
            .filter(is_live)
            .map(|member| member.name.clone())
            .collect();
        let members = self.peers.members().map(|peer| Member {
            name: &peer.name,
            datastore: peer.datastore,
            reset_at: peer.reset_at,
            is_live: live.contains(&peer.public_key),
        });
        let members: Vec<Member<'_>> = members.collect();
        let served_reset_at = latest_served_reset(&self.masters, &members);
        let cluster = self.ha.as_mut().map(|ha| ha.cluster_state(&members, own));
        vec![
            Action::Workload {
                master_live,
                has_peers: self.reachable > 0,
                cluster,
                reset_at: served_reset_at,
            },
            Action::Mesh(Update::Sessions(sessions)),
        ]
    }

    /// The current state of the other masters.
    pub fn other_masters(&self) -> Vec<OtherMaster> {
        let masters = self.peers.members();
        let masters = masters.filter(|peer| self.masters.contains(&peer.name));
        let other = |peer: &Peer| OtherMaster {
            name: peer.name.clone(),
            is_live: self.live.contains(&peer.name),
            datastore: peer.datastore,
            reset_at: peer.reset_at,
            server_settings: SettingsDigest::from_bytes(&peer.server_settings),
        };
        masters.map(other).collect()
    }

    /// All configured masters, in the order of the config. This node is not its own peer, so it is
    /// listed as unknown.
    pub fn master_endpoints(&self) -> Vec<Master> {
        let api = |peer: &Peer| {
            let address = peer.overlay_v4.map_or(peer.overlay_v6.into(), IpAddr::from);
            SocketAddr::new(address, API_PORT)
        };
        let master = |name: &NodeName| {
            let peer = self.peers.members().find(|peer| peer.name == *name);
            Master {
                name: name.clone(),
                api: peer.map(api),
                is_live: self.live.contains(name),
                is_serving: peer.is_some_and(|peer| peer.datastore == Datastore::Serving),
            }
        };
        self.masters.iter().map(master).collect()
    }

    /// Whether every other master is online and serves, so that the quorum survives a restart of
    /// this one.
    pub fn masters_online(&self) -> bool {
        let others = self.other_masters();
        let serving = others
            .iter()
            .filter(|master| master.is_live && master.datastore == Datastore::Serving);
        serving.count() + 1 >= self.masters.iter().count()
    }

    /// The digest of each other node that publishes server settings, by name.
    pub fn server_settings(&self) -> BTreeMap<String, String> {
        let digest = |peer: &Peer| {
            let digest = SettingsDigest::from_bytes(&peer.server_settings)?;
            Some((peer.name.to_string(), digest.to_string()))
        };
        self.peers.members().filter_map(digest).collect()
    }

    /// Whether another node has a live session.
    pub fn is_live(&self, name: &NodeName) -> bool {
        self.live.contains(name)
    }

    /// Names and WireGuard keys of all other nodes.
    pub fn members(&self) -> impl Iterator<Item = (&NodeName, [u8; 32])> {
        let members = self.peers.members();
        members.map(|peer| (&peer.name, peer.public_key))
    }

    /// All other nodes, as the services see them.
    pub fn service_peers(&self) -> Vec<hepto_service::Peer> {
        let peer = |peer: &Peer| hepto_service::Peer {
            name: peer.name.clone(),
            is_online: self.is_live(&peer.name),
            overlay_ipv4: peer.overlay_v4,
            overlay_ipv6: peer.overlay_v6,
            datastore: peer.datastore,
        };
        self.peers.members().map(peer).collect()
    }

    /// Notices that need attention.
    pub fn notices(&self) -> impl Iterator<Item = &Notice> {
        self.notices.values()
    }

    /// The uplink's currently usable addresses.
    pub fn usable(&self) -> &[IpAddr] {
        &self.usable
    }

    /// Addresses of this node that another machine also uses.
    pub fn duplicates(&self) -> &BTreeSet<IpAddr> {
        &self.duplicates
    }

    /// Collision counter from which the overlay addresses are derived.
    pub fn attempt(&self) -> u8 {
        self.attempt
    }

    /// The number of reachable peers and the number of all peers.
    pub fn reachable(&self) -> (usize, usize) {
        (self.reachable, self.peers.len())
    }
}

#[cfg(test)]
mod tests;

//! Inputs and outputs of the core.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hepto_base::Timestamp;
use zeroize::Zeroizing;

use super::notice::Notice;
use super::offline_timeout::{LIVENESS_TIMEOUT, SESSION_LIFETIME};
use crate::address::Prefixes;
use crate::anchor::Anchor;
use crate::key_derivation::DerivedKeys;
use crate::record::Datastore;
use hepto_base::name::{ClusterName, NodeName};

/// Static configuration of a core.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Cluster name.
    pub cluster: ClusterName,
    /// Name of this node.
    pub node: NodeName,
    /// The nodes that run the k3s server. The first always keeps its IPv4 address in a conflict. If
    /// no operator key is set, their pinned identities sign statements.
    pub masters: Vec<NodeName>,
    /// Digest of the operator's identity, if the configuration names one.
    pub operator: Option<[u8; 20]>,
    /// Keys derived from the overlay key in the node's key file.
    pub keys: DerivedKeys,
    /// The address plan.
    pub prefixes: Prefixes,
    /// The one public UDP port.
    pub port: u16,
    /// MTU of the tunnel in bytes, at least 1280.
    pub mtu: u16,
    /// Addresses to contact first.
    pub anchors: Vec<Anchor>,
    /// Endpoints from the configuration (port forwards).
    pub endpoints: Vec<SocketAddr>,
    /// The generation from this node's last restore from a snapshot; 0 if there was none.
    pub restored: u64,
    /// Whether this node relays for other members. With `None`, it relays if it is an anchor.
    pub relay: Option<bool>,
}

impl Settings {
    /// Returns the master that wins every address conflict.
    pub(super) fn first_master(&self) -> Option<&NodeName> {
        self.masters.first()
    }
}

/// An event for the core to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// A datagram with our magic and one of our key ids.
    Datagram {
        /// The complete UDP payload.
        bytes: &'a [u8],
        /// Source address.
        from: SocketAddr,
        /// Local destination address, which responses use as their source.
        to: Option<IpAddr>,
    },
    /// A datagram with our magic and another key id: some other cluster, or a wrong overlay key.
    ForeignKey {
        /// Source address.
        from: SocketAddr,
    },
    /// A message from an invited machine that is not a member yet.
    Invited {
        /// The complete UDP payload.
        bytes: &'a [u8],
        /// Source address.
        from: SocketAddr,
        /// Local destination address.
        to: Option<IpAddr>,
        /// The wall-clock time, for checking the invitation's expiry.
        clock: Timestamp,
    },
    /// A statement that was signed on this machine.
    Statement(&'a [u8]),
    /// A record that gossip carried.
    GossipRecord(&'a [u8]),
    /// A node's state according to gossip. It never removes a peer.
    GossipState(NodeName, GossipState),
    /// A change in the rest of the node.
    Update(Update),
    /// The deadline from [`super::Core::next_timeout`] has passed.
    Timeout,
}

/// A change in the node's tunnel, uplink or k3s. The driver passes it to the core unchanged.
#[derive(Debug)]
pub enum Update {
    /// The tunnel has added this peer and will respond to its handshakes.
    PeerReady([u8; 32]),
    /// All usable addresses of the uplink.
    Addresses(Vec<IpAddr>),
    /// Public addresses that the home's router reports as mapped to this node.
    PortMappings(Vec<SocketAddr>),
    /// The new source port, in response to [`Effect::SourcePort`].
    Port(u16),
    /// Resolver results, in response to [`Effect::ResolveAnchors`].
    Anchors(Vec<(Anchor, Vec<SocketAddr>)>),
    /// The tunnel's state of all peers. Sent every second, and immediately after a change.
    Sessions(Vec<Session>),
    /// k3s has started, so this node keeps its overlay addresses from now on.
    K3sStarted,
    /// This node's etcd state, if it is one of several masters.
    Datastore {
        /// Membership and health of the local etcd.
        datastore: Datastore,
        /// Time of the last etcd cluster reset; the epoch if there was none.
        reset_at: Timestamp,
        /// A master's digest of its k3s server settings; empty on an agent.
        server_settings: Vec<u8>,
    },
}

/// The tunnel's state of one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The peer's WireGuard key.
    pub public_key: [u8; 32],
    /// Time since the last completed handshake; `None` if there was none.
    pub age: Option<Duration>,
    /// Time since the first unanswered liveness probe; `None` if the peer responds.
    pub unanswered: Option<Duration>,
    /// Current destination of packets to the peer.
    pub endpoint: Option<SocketAddr>,
    /// Whether traffic is waiting for a session.
    pub has_pending_traffic: bool,
    /// Whether the tunnel rejects the peer's initiations because their timestamps went backwards,
    /// for example after a boot with the clock at 1970.
    pub stale_clock: bool,
}

impl Session {
    /// Whether the session can carry packets: it has not expired, and the peer responds.
    pub fn is_live(&self) -> bool {
        self.age.is_some_and(|age| age < SESSION_LIFETIME)
            && self
                .unanswered
                .is_none_or(|elapsed| elapsed < LIVENESS_TIMEOUT)
    }
}

/// A node's state according to gossip.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GossipState {
    /// Not in gossip's member list.
    #[default]
    Absent,
    /// Responds to gossip probes.
    Alive,
    /// Failed a recent gossip probe.
    Suspect,
}

/// An action for the driver. Each must be completed before the next is processed.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// Write [`super::Core::saved`] to disk and sync it. A later [`Output::Transmit`] may depend on
    /// it. A full disk is logged and is not fatal.
    Save,
    /// Like [`Output::Save`] without delay, then send a datagram that depends on the result.
    SaveAndTransmit {
        /// Destination.
        to: SocketAddr,
        /// Source address, if it must be a specific one.
        from: Option<IpAddr>,
        /// UDP payload if the state is on disk.
        on_success: Vec<u8>,
        /// UDP payload if the write failed.
        on_failure: Vec<u8>,
    },
    /// Send a datagram, from a given local address if there is one.
    Transmit {
        /// Destination.
        to: SocketAddr,
        /// Source address, if it must be a specific one.
        from: Option<IpAddr>,
        /// UDP payload, at most 1,200 bytes.
        bytes: Vec<u8>,
    },
    /// Send a dial-back from a fresh port. From the mesh's own port, a gateway would accept it as a
    /// reply.
    DialBack {
        /// Destination: a validated IP address with the requested port.
        to: SocketAddr,
        /// Source address, if it must be a specific one.
        from: Option<IpAddr>,
        /// UDP payload, about 90 bytes.
        bytes: Vec<u8>,
    },
    /// Pass this on to the rest of the node.
    Effect(Effect),
    /// Our own record has changed, and gossip should publish it.
    OwnRecord,
    /// [`super::Core::roster`] has changed.
    Roster,
    /// [`super::Core::overlay_key`], [`super::Core::rotated_key`], [`super::Core::key_ids`] or
    /// [`super::Core::gossip_keys`] has changed.
    OverlayKeys,
}

/// Work that the core requests from the rest of the node. Effects must be applied in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Update the tunnel's set of peers. Confirm a `Set` with [`Update::PeerReady`].
    Peer(PeerChange),
    /// Send a handshake initiation through the tunnel.
    Handshake {
        /// WireGuard public key of the peer.
        public_key: [u8; 32],
        /// Destination, which overrides the peer's previous endpoint.
        endpoint: SocketAddr,
    },
    /// Let the tunnel forward packets between these two peers.
    Relay {
        /// Their WireGuard keys.
        between: [[u8; 32]; 2],
    },
    /// Switch the source port, and confirm with [`Update::Port`].
    SourcePort {
        /// Whether to use the configured port. Otherwise use any port that was not used before.
        configured: bool,
    },
    /// All names and addresses for the hosts file, our own first.
    Hosts(Vec<(NodeName, Vec<IpAddr>)>),
    /// Our overlay addresses are now derived from this collision counter.
    Attempt(u8),
    /// Our generation was raised. Store it as [`Settings::restored`].
    Generation(u64),
    /// Resolve the anchors that are DNS names in the host's namespace, and respond with
    /// [`Update::Anchors`].
    ResolveAnchors,
    /// No node responds. Check whether the home network allows UDP egress towards these addresses.
    ProbeEgress(Vec<SocketAddr>),
    /// Report a notice to the user. It is emitted once.
    Notice(Notice),
}

/// A change to the set of peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerChange {
    /// The peer is new or has changed. Sessions and learned endpoints are kept.
    Set(Peer),
    /// The peer was removed.
    Removed {
        /// Node name.
        name: NodeName,
        /// WireGuard public key.
        public_key: [u8; 32],
    },
}

/// A member as the tunnel sees it.
#[derive(Clone, PartialEq, Eq)]
pub struct Peer {
    /// Node name.
    pub name: NodeName,
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// The pair's preshared key.
    pub preshared_key: Zeroizing<[u8; 32]>,
    /// ID of the overlay key from which `preshared_key` is derived.
    pub key_id: u8,
    /// IPv6 overlay address.
    pub overlay_v6: Ipv6Addr,
    /// IPv4 overlay address; `None` if another node owns it.
    pub overlay_v4: Option<Ipv4Addr>,
    /// MTU of its tunnel in bytes.
    pub mtu: u16,
    /// The peer's etcd state, if it is one of several masters.
    pub datastore: Datastore,
    /// Time of the last etcd cluster reset; the epoch if there was none.
    pub reset_at: Timestamp,
    /// A master's digest of its k3s server settings; empty if it publishes none.
    pub server_settings: Vec<u8>,
}

impl Peer {
    /// Overlay addresses, IPv4 first.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.overlay_v4
            .map(IpAddr::V4)
            .into_iter()
            .chain([IpAddr::V6(self.overlay_v6)])
            .collect()
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Peer({} {} {:?})",
            self.name, self.overlay_v6, self.overlay_v4
        )
    }
}

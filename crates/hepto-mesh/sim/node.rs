//! One simulated node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hepto_base::name::NodeName;
use hepto_mesh::core::{Core, Notice, Report, Settings};
use hepto_mesh::identity::Identity;
use hepto_mesh::key_derivation::OverlayKey;

use crate::tunnel::Tunnel;

/// A simulated node. `core` is `Some` while it runs.
pub struct Node {
    pub settings: Settings,
    pub identity: Identity,
    /// Addresses of its uplink.
    pub addresses: Vec<IpAddr>,
    /// The UDP port for sending and receiving.
    pub port: u16,
    /// Time of the last port change.
    pub port_since: Instant,
    /// Index of its home's router in [`crate::world::World::routers`], if it has one.
    pub router: Option<usize>,
    pub core: Option<Core>,
    pub tunnel: Tunnel,
    pub disk: Vec<u8>,
    /// Offset of its wall clock from virtual time.
    pub clock: Duration,
    pub offline_until: Instant,
    pub hosts: BTreeMap<NodeName, Vec<IpAddr>>,
    pub attempt: u8,
    pub attempts: usize,
    pub notices: Vec<Notice>,
    pub handshakes: usize,
    /// The destinations of each egress probe that the core requested.
    pub egress_probes: Vec<Vec<SocketAddr>>,
    /// The overlay key, if the core reported that a rotation made it.
    pub rotated_key: Option<OverlayKey>,
    /// Run counter. Events of earlier runs are ignored.
    pub run: u64,
    pub timeout: Option<Instant>,
    /// Peers for which the core has received `PeerReady`.
    pub ready: BTreeSet<[u8; 32]>,
}

impl Node {
    pub fn core(&self) -> &Core {
        self.core.as_ref().expect("node is running")
    }

    pub fn report(&self, now: Instant) -> Report {
        self.core().report(now)
    }
}

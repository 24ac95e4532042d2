//! The tunnel's options and their defaults, including the keepalive and rekey intervals.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use zeroize::Zeroizing;

use crate::offload::capability::Offload;
use crate::priority::Priorities;

/// Settings for `Tunnel::start`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Our WireGuard private key.
    pub private_key: Zeroizing<[u8; 32]>,
    /// Maximum time without sending to a peer that has a session. 25 s keeps typical NAT and
    /// firewall state alive.
    pub keepalive: Duration,
    /// Session age at which the initiator rekeys: WireGuard's REKEY_AFTER_TIME, 120 s. The
    /// responder takes over 30 s later. A session expires at 180 s.
    pub renew_after: Duration,
    /// Offloads to use if the kernel supports them.
    pub offload: Offload,
    /// Our inner addresses, used as the source of liveness, burst and MTU probes. Without an
    /// address, no probes are sent.
    pub addresses: Vec<IpAddr>,
    /// Whether to probe peers for burst loss. If false, GSO is assumed to work.
    pub probe_bursts: bool,
    /// Limit on relayed traffic in bytes per second. `None` means unlimited.
    pub relay_limit: Option<u64>,
    /// The classes of inner packets; see `Tunnel::set_shaped_rate`.
    pub priorities: Priorities,
    /// Inner networks to which a new TCP connection fails at once while their peer is offline.
    pub reject_offline: Vec<IpNet>,
}

impl Options {
    /// Returns the default options with the given key.
    pub fn new(private_key: Zeroizing<[u8; 32]>) -> Options {
        Options {
            private_key,
            keepalive: Duration::from_secs(25),
            renew_after: Duration::from_secs(120),
            offload: Offload::ALL,
            addresses: Vec::new(),
            probe_bursts: true,
            relay_limit: None,
            priorities: Priorities::default(),
            reject_offline: Vec::new(),
        }
    }
}

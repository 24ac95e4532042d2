//! The values of the keys that a config omits. `template.toml` and the reference repeat them.

use std::time::Duration;

use ipnet::Ipv4Net;

/// The storage directory of the original hepto guide.
pub const DEFAULT_STORAGE: &str = "/srv";

/// The path MTU that the original hepto guide assumes between any two nodes, in bytes.
pub const DEFAULT_MTU: u16 = 1400;

/// The default IPv4 overlay prefix.
pub const DEFAULT_IPV4: Ipv4Net = Ipv4Net::new_assert(std::net::Ipv4Addr::new(10, 44, 0, 0), 16);

/// The IPv4 defaults of k3s.
pub const DEFAULT_PODS_IPV4: Ipv4Net =
    Ipv4Net::new_assert(std::net::Ipv4Addr::new(10, 42, 0, 0), 16);
pub const DEFAULT_SERVICES_IPV4: Ipv4Net =
    Ipv4Net::new_assert(std::net::Ipv4Addr::new(10, 43, 0, 0), 16);

/// The default timeout for evicting pods when the node stops.
pub const DEFAULT_DRAIN: Duration = Duration::from_secs(60);
/// The default time for a new k3s version to become ready, including image pulls over a home
/// connection.
pub const DEFAULT_UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

/// Four snapshots per day.
pub const DEFAULT_MASTER_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Two days at the default interval.
pub const DEFAULT_MASTER_SNAPSHOT_KEEP: usize = 8;
pub const DEFAULT_MASTER_SNAPSHOT_SPACE: u64 = 1 << 30;
pub const DEFAULT_MASTER_SNAPSHOT_AGENTS: usize = 2;
/// About 4 Mbit/s, which a home uplink can spare.
pub const DEFAULT_MASTER_SNAPSHOT_RATE: u64 = 512 << 10;

/// The default of `mesh.port`, and the port of an anchor that has no explicit one. For an anchor,
/// this node's own port is never used instead.
pub const DEFAULT_PORT: u16 = 51820;

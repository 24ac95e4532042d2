//! Linux networking of one node: its network namespace, the uplink (ipvlan, macvlan or NAT),
//! addresses, routes, sysctls, firewall, and the addresses of the overlay link.
//!
//! [`state`] describes the observed and the desired state. [`plan`] is a pure function from both to
//! a list of steps, and `apply` is the only place that executes them. Converging is idempotent.
//! External changes arrive as kernel notifications ([`Event`]); only an iptables firewall, the
//! host's side of a NAT uplink (`nat.rs`) and [`arp::Conflicts`] are polled.
//!
//! The crate knows nothing about the mesh or the tunnel: it takes addresses and prefixes, and
//! returns file descriptors and events. Only [`Netns::enter`] moves the calling thread into another
//! namespace.
//!
//! Start reading at [`Network`], then `plan.rs`.

mod apply;
pub mod arp;
pub mod bandwidth;
mod bridge;
pub mod datagram;
pub mod echo;
pub mod egress;
mod error;
pub mod ethtool;
mod firewall;
mod host_offload;
mod interface;
mod interface_detection;
pub mod namespace;
mod nat;
mod netlink;
mod network;
mod parent;
pub mod plan;
mod settings;
mod shaper;
pub mod stable_address;
pub mod state;
mod sysctl;
mod teardown;
mod watch;

pub use bandwidth::{Bandwidth, Rates, ShaperStats, Traffic};
pub use error::{Error, ToolError};
pub use firewall::Loaded;
pub use interface::{Interface, interfaces, shared_addresses};
pub use interface_detection::{Connection, DefaultRoute, connections};
pub use namespace::Netns;
pub use network::{Converged, NatState, Network, UplinkState};
pub use plan::Step;
pub use settings::{
    Firewall, Gateway, HOST_LINK, LanFilter, MIN_UNFRAGMENTED_MTU, OpenPort, Overlay, Proto,
    Settings, UPLINK, Uplink, UplinkKind,
};
pub use state::{HostLink, Parent, ParentStatus, Tuning};
pub use sysctl::{has_ipv6, new_links_have_ipv6};
pub use teardown::teardown;
pub use watch::{Event, ParentChange, PodRoute};

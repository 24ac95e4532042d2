//! Port mapping client for the mesh's port and an ingress node's web ports: PCP (RFC 6887), NAT-PMP
//! (RFC 6886) and UPnP IGD.
//!
//! The router is never trusted: its responses are bounded in size and time, and it cannot redirect
//! requests to another machine. Nothing blocks on this crate: it runs on its own thread and reports
//! results as they arrive.
//!
//! Start reading at `core`, which decides which request to send and when. `port_set` runs one core
//! per port. `driver` executes their steps on the thread `hepto-port`, using `pcp`, `nat_pmp` and
//! `upnp` for the three protocols.

mod announcement;
mod core;
mod driver;
#[cfg(feature = "internals")]
pub mod internals;
mod mapping;
mod nat_pmp;
mod pcp;
mod port;
mod port_range;
mod port_set;
mod protocol;
mod store;
mod timers;
mod udp;
mod upnp;

pub use driver::{EnterNetns, PortMapper, Settings, Uplink};
pub use mapping::{Conflict, Outcome, Route, State, is_public};
pub use pcp::Nonce;
pub use port::{Port, Transport};
pub use port_set::WebOutcome;
pub use protocol::Protocol;
pub use upnp::search::router_product;
pub use upnp::{DESCRIPTION_PREFIX, SEARCH_PORT};

//! The home's router, asked to let the mesh's port in: PCP (RFC 6887), NAT-PMP (RFC 6886) and UPnP IGD.
//!
//! The router is never trusted: its answers are bounded in size and time, and it can name no other machine to talk to. Nothing
//! waits for this crate: it works on a thread of its own, and what it finds is news when it comes.
//!
//! Start reading at [`core`](crate::core), which decides what is asked when; `driver` carries that out on the thread
//! `hepto-port`, with `pcp`, `nat_pmp` and `upnp` for the three protocols.

mod announcement;
pub mod core;
mod driver;
#[cfg(feature = "internals")]
pub mod internals;
mod nat_pmp;
mod pcp;
mod udp;
mod upnp;

pub use core::{Outcome, Protocol, State, Way, is_public};
pub use driver::{Enter, Place, PortMapper, Settings};
pub use pcp::Nonce;
pub use upnp::SEARCH_PORT;

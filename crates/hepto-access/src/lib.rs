//! Administrators' access from computers that are not nodes.
//!
//! ```text
//! laptop ── WireGuard ──► gateway ── request service ──► master ─┬─► API server (proxy)
//!    └───────────────────── TLS, with a token ─────────────┘     └─► subcommand (command)
//! ```
//!
//! Every node stores the [`list`] of grants and removals. `replica` decides, without I/O, when to
//! exchange it and whether a master's copy is current enough to admit anyone. [`Administrators`] runs that,
//! the `gateway` and the master's `server` as one job, which exists only once the list has an
//! entry. `admin add` uses [`namespace`] and [`profile`], and masters keep enforcing the former.

mod authority;
pub mod cli;
pub mod command;
mod expiry;
mod gateway;
mod limits;
pub mod list;
pub mod namespace;
pub mod profile;
pub mod proxy;
mod replica;
pub mod requests;
mod server;
mod service;
mod shared;
#[cfg(test)]
mod testing;

pub use authority::Authority;
pub use service::Administrators;
pub use shared::stored_list;

/// The TCP port on a gateway's IPv6 overlay address. An administrator's tunnel reaches no other.
pub const GATEWAY_PORT: u16 = 7951;

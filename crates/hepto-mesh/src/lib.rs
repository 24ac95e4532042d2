//! The mesh: the cluster's members, their keys and overlay addresses, and their endpoints.
//!
//! This crate never routes a packet or touches an interface. It computes the set of peers, and a
//! tunnel applies it. It is sans-I/O (no sockets, files, clocks or randomness of its own):
//! `hepto-mesh-io` drives it, and the tests drive it in simulated time.
//!
//! Start reading at [`core`], which turns inputs into outputs. The wire formats are in [`record`]
//! (signed node records) and [`seal`] (encrypted messages).

pub mod address;
mod anchor;
mod base32;
pub mod core;
mod generation;
pub mod identity;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
pub mod invitation;
pub mod key_derivation;
pub mod path_query;
pub mod record;
pub mod revoke_accept_lock;
pub mod rotation;
pub mod seal;
pub mod sealed_keys;
pub mod statement;
pub mod trust_token;
mod wire;

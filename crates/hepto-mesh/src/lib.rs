//! The mesh: who is a member, under which key and address, and where it can be reached.
//!
//! It never routes a packet and never touches an interface: it says which peers there are, and a tunnel follows. It is
//! pure (no socket, file, clock or randomness of its own): `hepto-mesh-io` drives it, and the tests do with made-up time.
//!
//! Start reading at [`core`](crate::core), which takes inputs and yields outputs; what travels is in [`record`] (signed
//! facts) and [`seal`] (messages on the wire).

pub mod address;
mod anchor;
pub mod core;
pub mod identity;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
pub mod invitation;
pub mod key;
pub mod name;
pub mod order;
pub mod path_query;
pub mod record;
pub mod rotation;
pub mod seal;
pub mod sealed_keys;
pub mod statement;
mod wire;

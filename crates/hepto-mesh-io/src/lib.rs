//! The I/O layer of the mesh: executes the outputs of the [`hepto_mesh`] state machine.
//!
//! It makes no decisions: membership and peer endpoints are up to the core. It never routes a
//! packet or configures an interface.
//!
//! Start reading at [`driver`], the thread that connects the core to the clock, the disk and the
//! tunnel's socket. [`gossip`] spreads record updates between members.

mod bounded_stream;
pub mod driver;
pub mod gossip;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
#[cfg(test)]
mod testing;

//! Copies of the backups on a computer outside the cluster.
//!
//! A master runs `server`, and that computer runs `client`, which has no key and trusts nothing that
//! it receives. `archive` is its directory, and `verification` finds and repairs damage there. With the cluster key, `selection` finds the
//! readable backups in it, and `rebuild` gives them to a restored master.

mod archive;
mod client;
mod directory;
mod manifest;
pub mod protocol;
mod rebuild;
mod salvage;
mod scrub;
mod selection;
mod server;
#[cfg(test)]
mod tests;
mod verification;

pub use self::archive::Archive;
pub use self::client::{Options, Pulled, pull};
pub use self::rebuild::{Copies, Rebuild};
pub use self::scrub::Extent;
pub use self::server::Server;
pub use self::verification::Verification;

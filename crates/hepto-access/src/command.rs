//! Remote commands: a master runs a listed subcommand of hepto-node, and streams its input and
//! output over an administrator's TLS connection.

mod client;
pub mod frame;
pub mod policy;
mod server;

pub use client::run;
pub use server::caller;
pub(crate) use server::serve;

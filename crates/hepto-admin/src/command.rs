//! Remote commands: a master runs a listed subcommand of hepto-node, and streams its input and
//! output over an administrator's TLS connection.

mod client;
pub mod frame;
pub mod policy;
mod server;

pub use client::run;
pub(crate) use server::serve;
pub use server::{caller, caller_has_terminal};

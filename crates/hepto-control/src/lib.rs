//! How a command finds a node on this machine and talks to it, and what all commands share.
//!
//! [`node_selection`] finds the node, whose [`state`] directories hold its lock and its records. A
//! [`Client`] then sends a [`Request`] over the control socket. Features define their requests in
//! their own crates, and `hepto-daemon` serves them. [`terminal`] prints and prompts.

mod client;
pub mod config_file;
mod lifecycle;
pub mod node_selection;
mod protocol;
pub mod state;
pub mod terminal;

pub use self::client::{Client, unexpected_response, unsupported_request};
pub use self::lifecycle::{LifecycleRequest, LifecycleResponse};
pub use self::protocol::{
    Rejection, Request, RequestError, SOCKET, ServiceMessage, decode_request, encode_response,
};

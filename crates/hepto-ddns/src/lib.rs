//! Keeps a DNS name pointing to a node's public addresses.
//!
//! [`Updater`] is a pure state machine that decides when to send an update and when to check the
//! record. [`Client`] sends an update, blocking. The caller supplies the addresses, the time, the
//! token and the DNS lookups. No error or `Debug` output of this crate contains the token, a
//! request URL or a response body.

mod address;
mod client;
mod failure;
mod node_name;
mod request;
mod response;
mod settings;
mod updater;
mod usage;

pub use address::{Families, Ipv4, Network, Record, Target, Update};
pub use client::{Client, REQUEST_TIMEOUT};
pub use failure::Failure;
pub use node_name::NodeName;
pub use response::Receipt;
pub use settings::{Provider, Settings, check_url, is_valid_name, is_valid_token};
pub use updater::{Action, State, Updater};
pub use usage::Usage;

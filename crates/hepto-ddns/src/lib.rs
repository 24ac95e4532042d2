//! Keeps a DNS name pointing to a node's public addresses.
//!
//! [`Updater`] is a pure state machine that decides when to send an update and when to check the
//! record. [`send_update`] sends one, blocking. The caller supplies the addresses, the time, the
//! token and the DNS lookups. No error or `Debug` output of this crate contains the token or a
//! request URL, and a response body appears only as a redacted excerpt.
//!
//! The drivers of a node's own name and of the ingress names share [`store`] and [`Tasks`].

mod address;
mod client;
mod cloudflare;
mod excerpt;
mod own_name;
mod provider;
mod redaction;
mod request;
mod response;
mod retry;
mod settings;
mod shared_rate_limit;
pub mod store;
mod tasks;
mod updater;

pub use address::{Families, Ipv4, Network, Record, Target, Update};
pub use client::{Client, lookup, send_update};
pub use own_name::OwnName;
pub use provider::Provider;
pub use response::Receipt;
pub use retry::{Failure, UnexpectedResponse, next_delay};
pub use settings::{Settings, check_url, is_valid_name, is_valid_token};
pub use shared_rate_limit::Usage;
pub use tasks::Tasks;
pub use updater::{Action, NEGATIVE_CACHE_TIME, State, Updater};

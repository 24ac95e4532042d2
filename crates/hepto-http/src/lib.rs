//! HTTP for hepto-node: the [`client`] configuration, the [`server`], and requests to a [`local`]
//! server. Only kube-rs and UPnP, which must tolerate routers' mistakes, have their own clients.

pub mod client;
pub mod host_name;
pub mod local;
mod resolver;
pub mod server;
mod trusted_roots;

pub use trusted_roots::{SYSTEM_CA_BUNDLES, trusted_roots};

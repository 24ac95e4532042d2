//! Changes the masters of a running cluster.
//!
//! A command checks its [`plan`], sends the cluster key to the nodes whose owners have consented, and
//! signs a new list. Every node verifies that against its `history`, stores it, relays it and reloads.
//! `hepto_config::master_state` applies it to the config, and k3s's lifecycle joins or leaves etcd.

pub mod cli;
mod commands;
pub mod history;
mod local;
pub mod plan;
mod requests;
mod service;

pub use self::service::MasterRoles;

//! Changes the masters of a running cluster.
//!
//! A command checks its [`plan`], sends the cluster key to the nodes whose owners have consented, and
//! signs a new list. Every node verifies that against its `history`, stores it, relays it and reloads.
//! `hepto_config::master_state` applies it to the config, and k3s's lifecycle joins etcd. From a
//! [`survey`] of the nodes, [`reconcile`] then makes etcd's members equal to the list, and [`quorum`]
//! reports when too few of them run.

pub mod cli;
mod commands;
mod compat;
mod controller;
pub mod history;
mod local;
mod observation;
pub mod plan;
pub mod quorum;
pub mod reconcile;
mod requests;
mod service;
#[cfg(test)]
mod simulation;
pub mod survey;

pub use self::service::MasterRoles;

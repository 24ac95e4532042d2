//! Replication, switchover and failover of a hepto cluster's volumes.
//!
//! A volume's **primary** holds its live directory, and sends snapshots to up to two **backup
//! nodes** in other homes. The leading master's controller records that, with a rising **epoch**,
//! in one ConfigMap for each namespace, and sends each node its assignments. Commands add an
//! operation to the record, and the controller runs its steps.
//!
//! Start reading in `model/assignment.rs`, then in `core/`, which makes every decision without I/O.

pub mod admin;
pub mod browse;
mod client;
pub mod clock;
mod cloudnative_pg;
pub mod controller;
pub mod core;
mod directory_identity;
mod fence;
pub mod history;
mod images;
mod keys;
mod launcher;
mod leader;
pub mod model;
mod object;
mod object_rules;
pub mod objects;
mod printable;
pub mod pull;
pub mod rehearsal;
pub mod repository;
pub mod requests;
mod sandbox;
pub mod service;
#[cfg(test)]
mod sim;
pub mod status;
mod system;
mod worker;

pub use self::service::{Volumes, enforce_fences, inherit_volumes, state_directory};
pub use self::worker::worker_main;

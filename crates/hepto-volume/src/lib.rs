//! Replication, switchover and failover of a hepto cluster's volumes.
//!
//! A volume's **primary** holds its live directory, and sends snapshots to up to two **backup
//! nodes** in other homes. The leading master's controller records that, with a rising **epoch**,
//! in one ConfigMap for each namespace, and sends each node its assignments. Commands add an
//! operation to the record, and the controller runs its steps.
//!
//! Start reading in `model/assignment.rs`, then in `core/`, which makes every decision without I/O.

pub mod admin;
pub mod clock;
pub mod controller;
pub mod core;
mod guard;
pub mod history;
mod host;
mod identity;
mod keys;
pub mod message;
pub mod model;
mod process;
pub mod service;
#[cfg(test)]
mod sim;
pub mod status;
mod system;
pub mod wire;
mod worker;

pub use self::service::{Volumes, enforce_fences};
pub use self::worker::worker_main;

//! Replication, switchover and failover of a hepto cluster's volumes.
//!
//! A volume's **primary** holds its live directory, and sends snapshots to up to two **backup
//! nodes** in other homes. The leading master's controller records that, with a rising **epoch**,
//! in one ConfigMap for each namespace, and sends each node its assignments. Commands add an
//! operation to the record, and the controller runs its steps.
//!
//! This crate has what prevents two writers: the protocol's data, every decision, and the fences.
//! `hepto-volume-io` runs them in a node, and `hepto-volume-operations` in a command. Kubernetes objects,
//! images, rehearsals and pulled copies are in further `hepto-volume-*` crates above this one.
//!
//! Start reading in `model/assignment.rs`, then in `core/`, which makes every decision without I/O.

pub mod client;
pub mod clock;
pub mod cloudnative_pg;
pub mod command;
pub mod core;
pub mod directory_identity;
pub mod fence;
pub mod history;
pub mod import;
pub mod keys;
pub mod leader;
pub mod model;
pub mod object;
pub mod object_rules;
pub mod printable;
pub mod quantity;
pub mod repository;
pub mod requests;
pub mod sandbox;
#[cfg(test)]
mod sim;
pub mod status;
pub mod system;

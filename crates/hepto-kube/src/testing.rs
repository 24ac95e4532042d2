//! A mock API server, and nodes that run against it with simulated time.

#![allow(missing_docs, clippy::unwrap_used, reason = "only tests use it")]

pub mod fixture;
pub mod mock;
mod store;

//! `cluster upgrade`: upgrades k3s on one node at a time.
//!
//! The command checks its [`plan`] and stores a [`Rollout`], which is a pure state machine. The
//! leading master's [`controller`] runs it, and tells each node's [`follower`] which version to
//! install. Download, verification and the rollback of a k3s that does not start are `hepto-k3s`'s.

mod cluster;
pub mod controller;
pub mod follower;
mod health;
pub mod node;
pub mod plan;
mod rollout;
#[cfg(test)]
mod tests;

pub use cluster::Cluster;
pub use health::Health;
pub use hepto_k3s_settings::download_url::Version;
pub use rollout::{Phase, Rollout, Timers};

//! The decisions of the protocol. They do no I/O and read no clock, so the simulation runs them
//! unchanged.
//!
//! There are never two writers, unless a person forces it, because of these rules:
//!
//! - A node never accepts a lower [`crate::model::Version`], and stores one before it reports it.
//!   If its disk has failed, it counts as unreachable, and its report only confirms its own fence.
//! - A move switches only after the primary has reported that its directory is closed.
//! - An automatic failover needs a primary that has confirmed its lease. It revokes the epoch in the
//!   record and on every backup node, and then waits out the lease.
//! - The record may come from an old snapshot. So a controller reopens a volume, or lifts a fence,
//!   only after it has received reports from nodes that would know of a later switch.

pub(crate) mod allowed_nodes;
pub(crate) mod architecture;
pub mod backup_policy;
pub mod checks;
pub mod controller;
pub mod disk_failure;
pub mod evacuation;
pub(crate) mod exclusions;
mod followers;
pub mod generations;
pub mod images;
pub mod labels;
pub mod node;
pub mod objects;
pub mod peers;
pub mod placement;
pub mod readiness;
pub mod recovery;
pub mod replicas;
pub mod retention;
mod standby;
pub mod uncovered;
pub mod view;

//! The status of a whole cluster. This crate does no I/O and reads no clock.
//!
//! Each node sends its [`Summary`] to all members when it changes. A master's includes the
//! [`Inventory`]. Every node keeps the last ones in a [`Store`], so it can build a [`ClusterStatus`]
//! without a master and without Kubernetes.

mod cause;
mod crash_loop;
mod cron_job;
mod dns;
mod gitops;
mod grouping;
mod home_loss;
mod impact;
mod incidents;
mod inventory;
mod jobs;
mod names;
mod node;
mod object;
mod privileges;
mod scalable;
mod scan;
mod site_checks;
mod sites;
mod size;
mod status;
mod store;
mod summary;
mod suppressions;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod text;
mod workloads;

pub use grouping::{Cause, Failures, Group, group};
pub use impact::{ControlPlane, Impact};
pub use inventory::{Application, Inventory, Site, Volume};
pub use names::abbreviate;
pub use node::{Node, NodeState};
pub use scalable::ScalableKind;
pub use scan::{Scan, ScanState};
pub use site_checks::SiteChecks;
pub use site_checks::protocol::{
    CheckSites, SITE_REQUEST_TIMEOUT, SiteFailure, SiteRequest, SiteResult, SiteResults,
};
pub use status::{ClusterStatus, Home};
pub use store::{Exchange, Store, Summaries};
pub use summary::{APPLICATION_ROLES, Problem, Summary};
pub use text::MAX_ROWS;

fn join<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names
        .into_iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ")
}

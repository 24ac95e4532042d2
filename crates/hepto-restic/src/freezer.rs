//! Freezes, thaws or kills pods through their cgroups.
//!
//! Nothing here thaws by itself. A caller that may die while pods are frozen needs a watchdog.

mod cgroup;
mod mappings;
mod procfs;
#[cfg(test)]
mod tests;

pub use cgroup::{Cgroup, freeze_all, thaw_all};
pub use mappings::mapped_inodes;

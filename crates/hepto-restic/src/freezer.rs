//! Freezes, thaws or kills pods through their cgroups.
//!
//! Nothing here thaws by itself. A caller that may die while pods are frozen needs a watchdog.

mod cgroup;
mod mappings;
mod open_files;
mod procfs;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use cgroup::{Cgroup, freeze_all, thaw_all};
pub use mappings::mapped_inodes;
pub use open_files::{add_open_inodes, all_pids};

/// The longest time for which a capture keeps pods frozen.
pub const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of freezes that a capture tries before it copies the files live.
pub const FREEZE_ATTEMPTS: u32 = 3;

//! Backup, restore, switchover and failover of local-path volumes.

mod access;
mod application;
mod browse;
mod cluster_status;
mod concurrency;
mod disaster;
mod disks;
mod exclusions;
mod failover;
mod faults;
mod first_backup;
mod fixture;
mod import;
mod interruptions;
mod lifecycle;
mod objects;
mod one_freeze;
mod operations;
mod protection;
mod reconciler;
mod recreated;
mod remote;
mod restore;
mod retention;
mod risks;
mod scope;
mod selection;
mod sequences;
mod shared_namespace;
mod stand_in;
mod standby;
mod steps;
mod switchover;
mod takeover;
mod unchanged;
mod uncovered;
mod whole_node;

use std::time::Duration;

/// Timeout for a backup or an operation, including the controller's reaction to a change.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(240);
/// Timeout for a test of `make test-slow`.
const TEST_TIMEOUT: Duration = Duration::from_secs(1200);

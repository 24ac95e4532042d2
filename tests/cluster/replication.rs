//! Backups, switchover and failover of PostgreSQL and SQLite under writes, between three homes with
//! a round-trip time of 40 ms and an upload rate of 20 Mbit/s.
//!
//! For a quick trial, `HEPTO_DATABASE_MB` (200), `HEPTO_FILES` (20,000), `HEPTO_TOTAL_MB` (1,000, in
//! the switchover and failover) and `HEPTO_SNAPSHOTS` (100) reduce the sizes.

pub mod automatic;
mod database;
pub mod first_backup;
pub mod guide;
pub mod homes;
pub mod incidents;
pub mod interruptions;
pub mod many_files;
pub mod provisioner;
pub mod pull;
pub mod relocation;
mod shop;
pub mod snapshots;
pub mod standby;
pub mod two_disks;

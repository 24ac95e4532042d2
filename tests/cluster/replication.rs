//! Backups, switchover and failover of PostgreSQL and SQLite under writes, between three homes with
//! a round-trip time of 40 ms and an upload rate of 20 Mbit/s.
//!
//! For a quick trial, reduce the sizes with `HEPTO_PARAMS`.

pub mod automatic;
mod database;
pub mod first_backup;
pub mod full_claim;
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

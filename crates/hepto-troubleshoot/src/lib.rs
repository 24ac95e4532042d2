//! The commands that investigate a node: `diagnose`, whose `report` has its secrets removed,
//! `logs`, `ping`, and `mtu`, which runs a [`path_mtu`] survey.

pub mod cli;
pub mod path_mtu;
mod report;

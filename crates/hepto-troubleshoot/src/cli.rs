//! The arguments and the output of the commands.

pub mod diagnose;
pub mod logs;
pub mod mtu;
pub mod ping;

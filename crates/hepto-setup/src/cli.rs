//! The commands that set a node up, change its config or remove it. `new_node` has the steps that
//! `create`, `join` and `takeover` share.

pub mod adopt;
pub mod create;
pub mod join;
pub mod move_storage;
mod new_node;
pub mod opt_in;
pub mod preflight;
pub mod restore;
mod storage_steps;
pub mod takeover;
pub mod trust;
pub mod uninstall;
pub mod wait;

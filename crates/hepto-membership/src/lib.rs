//! Who belongs to the cluster, as the operator decides it: the commands that sign statements, and
//! the [`join_token`] of an invitation. `hepto-mesh` defines the statements and enforces them.

pub mod cli;
pub mod join_token;
pub mod operator;
pub mod replaced_key_check;
pub mod requests;

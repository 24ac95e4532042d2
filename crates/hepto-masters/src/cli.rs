//! The subcommands of `hepto-node master` that change who the masters are.

pub mod accept;
pub mod handover;
pub mod recover;
pub mod roles;
pub mod session;

pub use self::session::ChangeOptions;

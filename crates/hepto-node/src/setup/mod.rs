//! Setting up a new node on this machine, for `create`, `join` and `takeover`.
//!
//! `plan` combines the owner's `options` with what is detected on the machine (`uplink`,
//! `free_address`, `local_nodes`), and `fallback` revises it when preflight shows that it does not
//! work. `dialog` shows the plan, `draft` renders it as a config, `edit` carries changes into an
//! existing config, and `files` writes config and keys. `progress` lets a later run continue.

pub mod cluster_networks;
mod dialog;
mod draft;
mod edit;
mod fallback;
mod files;
mod free_address;
mod local_nodes;
mod options;
mod plan;
mod progress;
mod uplink;

pub use dialog::{BACKUP_QUESTION, INGRESS_QUESTION, Reply, UPGRADES_QUESTION, prompt, summary};
pub use draft::Draft;
pub use edit::{apply_changes, fill_in};
pub use fallback::Fallbacks;
pub use files::Files;
pub use local_nodes::LocalNodes;
pub use options::{Address, Options, parse_backup_space};
pub use plan::Plan;
pub use progress::{Progress, Redeemed, TakeoverProgress};
pub use uplink::{Machine, Uplink};

//! Sets a node up on this machine, for `create`, `join` and `takeover`, after the checks of
//! [`preflight`]. `uninstall` removes it. Start reading at `cli/new_node.rs`.
//!
//! `plan` combines the owner's `options` with what is detected on the machine (`uplink`,
//! `free_address`, `local_nodes`), and `fallback` revises it when preflight shows that it does not
//! work. `proposal` adds backup space and snapshots.
//! `dialog` shows the plan, `draft` renders it as a config, `edit` carries changes into an
//! existing config, and `files` writes config and keys. `earlier_runs` lets a later run continue.

mod background;
pub mod cli;
mod cluster_networks;
mod dialog;
mod draft;
mod earlier_runs;
mod edit;
mod fallback;
mod files;
mod free_address;
mod local_nodes;
mod options;
mod plan;
pub mod preflight;
mod proposal;
pub mod start_errors;
mod systemd;
mod takeover;
pub mod uninstall;
mod uplink;

use dialog::{INGRESS_QUESTION, Reply, UPGRADES_QUESTION, prompt, summary};
use draft::Draft;
use earlier_runs::{Progress, Redeemed, TakeoverProgress};
use edit::{apply_changes, fill_in};
use fallback::Fallbacks;
use files::Files;
use local_nodes::LocalNodes;
use options::{Address, Options, parse_backup_space};
use plan::Plan;
use uplink::{Machine, Uplink};

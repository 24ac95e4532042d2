//! `<config>.setup`: what earlier runs of `create`, `join` or `takeover` did.
//!
//! It lets a later run distinguish the owner's edits from setup's own values. If it is missing or
//! unreadable, the whole config counts as the owner's.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::options::Options;

const HEADER: &str =
    "# Lets `hepto-node create`, `join` or `takeover` continue. The node does not read it.\n";

/// The invitation that gave this machine its keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Redeemed {
    /// The token's ID. `None` if the keys predate this file.
    pub token: Option<String>,
    /// `node.storage` at that time, which holds the identity that the cluster accepted.
    pub storage: PathBuf,
}

/// What a later run of `takeover` needs to finish.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TakeoverProgress {
    /// The Unix time of the restored snapshot.
    pub snapshot_time: Timestamp,
    /// The lost master's settings that were not taken over.
    pub dropped_settings: Vec<String>,
    /// With `--new-keys`: the fingerprint of the master's identity.
    pub new_identity: Option<String>,
    /// The config of the node beside the master.
    pub local_node: Option<PathBuf>,
    /// The settings that have yet to change in the local agent's config.
    pub agent_changes: Table,
}

/// The contents of the file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The command-line options of the last run.
    pub options: Options,
    /// The shared settings that the last run took from its options or its token.
    pub settings: Table,
    /// The uplink keys of `[network]`, if setup detected them.
    pub detected_uplink: Option<Table>,
    /// `cluster.anchors`, if setup detected them.
    pub detected_anchors: Option<Vec<String>>,
    pub redeemed: Option<Redeemed>,
    /// Present if `takeover` set the node up.
    pub takeover: Option<TakeoverProgress>,
}

impl Progress {
    pub fn path(config: &Path) -> PathBuf {
        config.with_added_extension("setup")
    }

    pub fn read(config: &Path) -> Option<Progress> {
        toml::from_str(&fs::read_to_string(Progress::path(config)).ok()?).ok()
    }

    /// The file's text. `None` if a path is not UTF-8, which a config cannot hold either.
    pub fn text(&self) -> Option<String> {
        Some(HEADER.to_owned() + &toml::to_string(self).ok()?)
    }
}

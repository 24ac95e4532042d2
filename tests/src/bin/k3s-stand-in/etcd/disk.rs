//! The file that stores a member's state.

use std::path::{Path, PathBuf};

use anyhow::Context;

use super::State;
use crate::pki;

/// Reads the state from disk.
pub fn read(data: &Path) -> anyhow::Result<Option<State>> {
    match std::fs::read_to_string(path(data)) {
        Ok(text) => Ok(Some(serde_json::from_str(&text).context("etcd's data")?)),
        Err(_) => Ok(None),
    }
}

/// Writes the state atomically: the supervisor and the tests read it concurrently.
pub fn write(data: &Path, state: &State) -> anyhow::Result<()> {
    let member = data.join("server/db/etcd/member");
    if !member.join("wal").exists() {
        hepto_tests::write_etcd_member(&member);
    }
    pki::write(&path(data), &serde_json::to_string(state)?)
}

/// k3s considers etcd initialized when this file's directory exists.
fn path(data: &Path) -> PathBuf {
    data.join("server/db/etcd/member/wal/stand-in.json")
}

//! The file that stores a member's state.

use std::path::{Path, PathBuf};

use anyhow::Context;
use hepto_tests::{BoltValue, write_bolt_database};

use super::{Member, State};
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
    let members = state.member_list();
    if read(data).ok().flatten().map(|old| old.member_list()) != Some(members.clone()) {
        write_members(&member.join("snap/db"), &members)?;
    }
    pki::write(&path(data), &serde_json::to_string(state)?)
}

/// Stores the members as etcd does, for a supervisor whose k3s is not running.
fn write_members(database: &Path, members: &[Member]) -> anyhow::Result<()> {
    let entries = members.iter().map(|member| {
        let mut json = member.to_json();
        json["id"] = member.id().into();
        (
            member.node.as_str(),
            BoltValue::Bytes(json.to_string().into()),
        )
    });
    let temporary = database.with_extension("new");
    write_bolt_database(
        &temporary,
        &[("members", BoltValue::Bucket(entries.collect()))],
    );
    Ok(std::fs::rename(temporary, database)?)
}

/// k3s considers etcd initialized when this file's directory exists.
fn path(data: &Path) -> PathBuf {
    data.join("server/db/etcd/member/wal/stand-in.json")
}

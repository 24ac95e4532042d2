//! The labels of requested backups. Only masters set them.
//!
//! Each is an empty file `SNAPSHOT.OPERATION.NAME`, since older releases would drop a new field of the catalog.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::disk;
use super::error::{Result, StoreError};
use super::layout::Layout;
use crate::id::Id;

const DIRECTORY: &str = "labels";

/// Marks a snapshot that a person has requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// Equal for all snapshots of one request, on all nodes.
    pub operation: u64,
    /// A named snapshot does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl Label {
    /// Returns whether a backup may have this name. No name can be the start of a snapshot's ID.
    pub fn is_valid_name(name: &str) -> bool {
        let is_alphanumeric = |character: char| matches!(character, 'a'..='z' | '0'..='9');
        let is_allowed = |character: char| is_alphanumeric(character) || "-._".contains(character);
        name.len() <= 63
            && name.starts_with(is_alphanumeric)
            && name.ends_with(is_alphanumeric)
            && name.chars().all(is_allowed)
            && !name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

fn path(layout: &Layout, snapshot: &Id, label: &Label) -> PathBuf {
    let mut file = format!("{}.{:016x}", snapshot.to_hex().as_str(), label.operation);
    if let Some(name) = &label.name {
        file = format!("{file}.{name}");
    }
    layout.path(DIRECTORY).join(file)
}

fn parse(path: &Path) -> Option<(Id, Label)> {
    let mut parts = path.file_name()?.to_str()?.splitn(3, '.');
    let snapshot = parts.next()?.parse().ok()?;
    let operation = u64::from_str_radix(parts.next()?, 16).ok()?;
    let name = parts.next().map(str::to_owned);
    Some((snapshot, Label { operation, name }))
}

pub(super) fn load(layout: &Layout) -> Result<HashMap<Id, Label>> {
    let paths = disk::list(&layout.path(DIRECTORY))?;
    Ok(paths.iter().filter_map(|path| parse(path)).collect())
}

/// A snapshot keeps its first label.
pub(super) fn add(layout: &Layout, snapshot: &Id, label: &Label) -> Result<()> {
    if !label.name.as_deref().is_none_or(Label::is_valid_name) {
        return Err(StoreError::InvalidSnapshot(
            "its name is invalid".to_owned(),
        ));
    }
    let _state = layout.lock_state()?;
    if !load(layout)?.contains_key(snapshot) {
        disk::create_subdirectory(&layout.path(DIRECTORY))?;
        disk::create(&path(layout, snapshot, label))?;
    }
    disk::sync_directory(&layout.path(DIRECTORY))
}

pub(super) fn remove_if(layout: &Layout, condition: impl Fn(&Id, &Label) -> bool) -> Result<()> {
    for (snapshot, label) in load(layout)? {
        if condition(&snapshot, &label) {
            disk::remove(&path(layout, &snapshot, &label))?;
        }
    }
    Ok(())
}

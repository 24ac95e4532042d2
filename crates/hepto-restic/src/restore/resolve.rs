//! Finds a path in a snapshot, or the one that was probably meant.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use super::error::{RestoreError, Result};
use crate::cipher::Cipher;
use crate::error::Error;
use crate::format::{MAX_TREE_DEPTH, Node, Reader, find_node, read_snapshot};
use crate::id::Id;
use crate::repository::SNAPSHOT_ROOT;
use crate::storage::Storage;

const MAX_SUGGESTIONS: usize = 5;
/// The most components of a mount path that a suggestion leaves out.
const MAX_MOUNT_DEPTH: usize = 12;

/// Opens a snapshot, and returns the nodes from the volume's root down to `path`.
pub(super) fn open<'a>(
    storage: &'a dyn Storage,
    cipher: &'a Cipher,
    snapshot: Id,
    path: &Path,
) -> Result<(Reader<'a>, Vec<Node>)> {
    let root_tree = read_snapshot(storage, cipher, &snapshot).map_err(|error| match error {
        Error::Storage { source, .. } if source.kind() == ErrorKind::NotFound => {
            RestoreError::UnknownSnapshot(snapshot)
        }
        error => error.into(),
    })?;
    let mut reader = Reader::new(storage, cipher)?;
    let chain = resolve(&mut reader, root_tree, path)?;
    Ok((reader, chain))
}

fn resolve(reader: &mut Reader<'_>, root_tree: Id, path: &Path) -> Result<Vec<Node>> {
    let volume = find_node(&reader.tree(&root_tree)?, SNAPSHOT_ROOT.as_ref())
        .filter(|node| node.subtree().is_some())
        .cloned()
        .ok_or_else(|| Error::Damaged(format!("the snapshot has no directory /{SNAPSHOT_ROOT}")))?;
    let names: Vec<&OsStr> = path
        .components()
        .filter(|component| !matches!(component, Component::RootDir | Component::CurDir))
        .map(Component::as_os_str)
        .collect();
    let chain = descend(reader, &volume, &names)?;
    if chain.len() > names.len() {
        return Ok(chain);
    }
    Err(RestoreError::UnknownPath {
        path: path.to_owned(),
        suggestions: suggest(reader, &chain, &names)?,
    })
}

/// Returns `start`, and the nodes below it as far as `names` exist.
fn descend(reader: &mut Reader<'_>, start: &Node, names: &[&OsStr]) -> Result<Vec<Node>> {
    let mut chain = vec![start.clone()];
    for name in names.iter().take(MAX_TREE_DEPTH) {
        let Some(tree) = chain.last().and_then(Node::subtree) else {
            break;
        };
        match find_node(&reader.tree(&tree)?, name) {
            Some(node) => chain.push(node.clone()),
            None => break,
        }
    }
    Ok(chain)
}

/// `chain` is the part of `names` that exists.
fn suggest(reader: &mut Reader<'_>, chain: &[Node], names: &[&OsStr]) -> Result<Vec<PathBuf>> {
    let found = chain.len() - 1;
    let parent: PathBuf = names[..found].iter().collect();
    let Some(tree) = chain[found].subtree() else {
        return Ok(vec![parent]);
    };
    let siblings = reader.tree(&tree)?;
    // A path as a container or the host sees it starts with the volume's mount path.
    for rest in (1..names.len())
        .take(MAX_MOUNT_DEPTH)
        .map(|start| &names[start..])
    {
        if descend(reader, &chain[0], rest)?.len() > rest.len() {
            return Ok(vec![rest.iter().collect()]);
        }
    }
    let known: Vec<&str> = siblings
        .iter()
        .filter_map(|node| node.name.to_str())
        .collect();
    let nearest = hepto_base::nearest(&names[found].to_string_lossy(), &known);
    if let Some(node) = nearest.and_then(|name| find_node(&siblings, name.as_ref())) {
        let below = descend(reader, node, &names[found + 1..])?;
        return Ok(vec![
            below
                .iter()
                .fold(parent, |path, node| path.join(&node.name)),
        ]);
    }
    let first = siblings.iter().take(MAX_SUGGESTIONS);
    Ok(first.map(|node| parent.join(&node.name)).collect())
}

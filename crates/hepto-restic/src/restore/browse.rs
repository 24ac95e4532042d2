//! Reads a snapshot without restoring it.

use std::collections::HashMap;
use std::io::Write;
use std::ops::ControlFlow;
use std::path::Path;

use super::archive::Archive;
use super::content::{RestoreProgress, RestoreReport};
use super::error::{RestoreError, Result, needed_by};
use super::{measure, resolve};
use crate::cipher::Cipher;
use crate::error::Error;
use crate::format::{MAX_TREE_DEPTH, Node, Reader};
use crate::id::Id;
use crate::password::Password;
use crate::repository::unlock;
use crate::storage::Storage;

type Visitor<'a> = dyn FnMut(&mut Reader<'_>, &Path, &Node) -> Result<ControlFlow<()>> + 'a;

/// A file or a directory in a snapshot.
#[derive(Clone, Copy)]
pub struct SnapshotPath<'a> {
    /// The repository. Several threads read from it at once.
    pub storage: &'a dyn Storage,
    /// The repository's password.
    pub password: &'a Password,
    /// The snapshot.
    pub snapshot: Id,
    /// Relative to the volume's root, and empty for the root itself.
    pub path: &'a Path,
}

impl SnapshotPath<'_> {
    /// Visits a directory's entries in the order of their names, or a file itself. Reads no file's data.
    pub fn list(
        &self,
        is_recursive: bool,
        visit: &mut dyn FnMut(&Path, &Node) -> ControlFlow<()>,
    ) -> Result<(), RestoreError> {
        let cipher = Cipher::new(&unlock(self.storage, self.password)?);
        let (mut reader, chain) = resolve::open(self.storage, &cipher, self.snapshot, self.path)?;
        let node = &chain[chain.len() - 1];
        if node.subtree().is_none() {
            let _ = visit(self.path, node);
            return Ok(());
        }
        walk(
            &mut reader,
            self.path,
            node,
            is_recursive,
            &mut |_, path, node| Ok(visit(path, node)),
        )
        .map(drop)
    }

    /// Writes a tar archive of verified data. A failed write is an [`Error::Io`]. After any other
    /// error, the output is empty or ends inside a member, so that tar fails too.
    pub fn export(
        &self,
        output: &mut dyn Write,
        progress: &mut dyn FnMut(RestoreProgress),
    ) -> Result<RestoreReport, RestoreError> {
        let cipher = Cipher::new(&unlock(self.storage, self.password)?);
        let (mut reader, chain) = resolve::open(self.storage, &cipher, self.snapshot, self.path)?;
        let node = &chain[chain.len() - 1];
        let (_, total) = measure(&mut reader, node, self.path, &mut HashMap::new(), 0)?;
        let mut progress = |done| progress(RestoreProgress { done, total });
        let mut archive = Archive::new(output, &mut progress);
        // tar would apply the root's mode, usually 0777, to the directory in which it runs.
        if chain.len() > 1 {
            archive.append(&mut reader, self.path, node)?;
        }
        let _ = walk(
            &mut reader,
            self.path,
            node,
            true,
            &mut |reader, path, node| {
                archive
                    .append(reader, path, node)
                    .map(ControlFlow::Continue)
            },
        )?;
        archive.finish(&reader)
    }
}

/// Visits what is below `node`, each directory before its entries.
fn walk(
    reader: &mut Reader<'_>,
    path: &Path,
    node: &Node,
    is_recursive: bool,
    visit: &mut Visitor<'_>,
) -> Result<ControlFlow<()>> {
    let Some(tree) = node.subtree() else {
        return Ok(ControlFlow::Continue(()));
    };
    if path.iter().count() > MAX_TREE_DEPTH {
        return Err(Error::TooDeep(path.to_owned()).into());
    }
    for child in reader.tree(&tree).map_err(needed_by(path))? {
        let path = path.join(&child.name);
        if visit(reader, &path, &child)?.is_break()
            || (is_recursive && walk(reader, &path, &child, true, visit)?.is_break())
        {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

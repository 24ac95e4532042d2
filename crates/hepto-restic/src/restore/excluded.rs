//! Finds the excluded entries of a target, which a restore in place leaves alone.

use std::os::fd::AsFd;
use std::path::Path;

use super::RestoreRequest;
use super::entry::{Entry, file_type};
use super::error::Result;
use crate::cipher::Cipher;
use crate::exclusions::{Exclusions, is_cache_tag};
use crate::format::{MAX_TREE_DEPTH, Node, read_exclusions};

#[derive(Default)]
pub(super) struct Excluded<'a> {
    rules: Exclusions,
    root: Option<&'a Path>,
    /// The snapshot may have only the tag of a cache, without its contents.
    snapshot_omits_caches: bool,
}

impl<'a> Excluded<'a> {
    /// The safety backup lacks what the request excludes, and this snapshot what it has excluded.
    pub(super) fn new(request: &RestoreRequest<'a>, cipher: &Cipher) -> Result<Self> {
        let Some(current) = request.exclusions else {
            return Ok(Self::default());
        };
        let mut rules = current.clone();
        let former = read_exclusions(request.storage, cipher, &request.snapshot)?;
        rules.patterns.extend(former.patterns);
        Ok(Self {
            rules,
            root: Some(request.target),
            snapshot_omits_caches: former.excludes_caches,
        })
    }

    /// Returns whether a pattern or its tag excludes an existing entry.
    pub(super) fn matches(&self, entry: Entry<'_>) -> bool {
        let path = self
            .root
            .and_then(|root| entry.path.strip_prefix(root).ok());
        path.is_some_and(|path| self.rules.matches(path)) || is_cache(&self.rules, entry)
    }

    /// Returns whether the snapshot has left out the contents of the directory with these children.
    pub(super) fn is_omitted_cache(&self, path: &Path, children: &[Node]) -> bool {
        self.snapshot_omits_caches
            && self.root != Some(path)
            && matches!(children, [only] if is_cache_tag(&only.name))
    }

    /// Returns whether restoring the entry could turn its directory into a cache. A retry or a
    /// rollback would then skip that directory.
    pub(super) fn would_exclude_parent(&self, entry: Entry<'_>) -> bool {
        self.rules.excludes_caches && is_cache_tag(entry.name) && entry.path.parent() != self.root
    }

    /// Returns whether the entry is a directory with an excluded entry somewhere below it.
    pub(super) fn has_descendant(&self, entry: Entry<'_>, depth: usize) -> Result<bool> {
        if self.rules.is_empty() || depth >= MAX_TREE_DEPTH {
            return Ok(false);
        }
        match entry.stat()? {
            Some(stat) if file_type(&stat).is_dir() && !entry.is_mount_point(&stat)? => {}
            _ => return Ok(false),
        }
        entry.any_child(&mut |child| {
            Ok(self.matches(child) || self.has_descendant(child, depth + 1)?)
        })
    }
}

/// Returns whether the entry is a directory that its tag excludes.
pub(super) fn is_cache(rules: &Exclusions, entry: Entry<'_>) -> bool {
    rules.excludes_caches
        && entry
            .open_directory()
            .is_ok_and(|directory| rules.is_cache(directory.as_fd()))
}

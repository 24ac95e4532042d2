//! Finds the excluded entries of a target, which a restore in place leaves alone.

use std::os::fd::AsFd;
use std::path::Path;

use super::RestoreRequest;
use super::entry::{Entry, file_type, names};
use super::error::Result;
use crate::cipher::Cipher;
use crate::exclusions::Exclusions;
use crate::format::{MAX_TREE_DEPTH, read_patterns};

#[derive(Default)]
pub(super) struct Excluded<'a> {
    rules: Exclusions,
    root: Option<&'a Path>,
}

impl<'a> Excluded<'a> {
    /// No backup has what the request excludes, and this snapshot lacks what it has excluded.
    pub(super) fn new(request: &RestoreRequest<'a>, cipher: &Cipher) -> Result<Self> {
        let Some(current) = request.exclusions else {
            return Ok(Self::default());
        };
        let mut rules = current.clone();
        let former = read_patterns(request.storage, cipher, &request.snapshot)?;
        rules.patterns.extend(former);
        Ok(Self {
            rules,
            root: Some(request.target),
        })
    }

    /// Returns whether an existing entry is excluded for either reason.
    pub(super) fn matches(&self, entry: Entry<'_>) -> bool {
        self.matches_pattern(entry) || self.is_cache(entry)
    }

    pub(super) fn matches_pattern(&self, entry: Entry<'_>) -> bool {
        let path = self
            .root
            .and_then(|root| entry.path.strip_prefix(root).ok());
        path.is_some_and(|path| self.rules.matches(path))
    }

    pub(super) fn is_cache(&self, entry: Entry<'_>) -> bool {
        let directory = self.rules.excludes_caches.then(|| entry.open_directory());
        matches!(directory, Some(Ok(directory)) if self.rules.is_cache(directory.as_fd()))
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
        let directory = entry.open_directory()?;
        for name in names(directory.as_fd(), entry.path)? {
            let name = &name?;
            let child = Entry {
                directory: directory.as_fd(),
                name,
                path: &entry.path.join(name),
            };
            if self.matches(child) || self.has_descendant(child, depth + 1)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

//! What the plan says about a source.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::format::{Node, NodeKind};

use crate::error::printable;

/// A directory's listing cannot hold the chunks of a much larger file.
const MAX_FILE_BYTES: u64 = 2 << 40;
/// Keeps the recursion within the stack of any thread.
const MAX_DEPTH: usize = 256;
const MAX_NAME_BYTES: usize = 255;
const MAX_EXAMPLES: usize = 6;

/// The totals of a source.
#[derive(Debug, Default)]
pub struct Summary {
    /// The entries other than directories.
    pub files: u64,
    /// Their size without holes.
    pub bytes: u64,
    /// The devices and sockets, which are not imported.
    pub skipped: u64,
    /// The first few names at the top level.
    pub top_level: BTreeSet<String>,
    /// The first few owners, as `UID:GID`.
    pub owners: BTreeSet<String>,
    pub(crate) hasher: DefaultHasher,
}

impl Summary {
    /// Changes with the source and with the options.
    pub fn fingerprint(&self) -> u64 {
        self.hasher.finish()
    }

    /// Counts an entry, and checks its limits. `path` is relative to the source.
    pub(crate) fn add(&mut self, path: &Path, node: &Node, bytes: u64) -> Result<(), Diagnostic> {
        if node.size > MAX_FILE_BYTES
            || path.iter().count() > MAX_DEPTH
            || path.iter().any(|name| name.len() > MAX_NAME_BYTES)
        {
            return Err(diagnostic!(E_IMPORT_SOURCE::limit, path = printable(path)));
        }
        match node.kind {
            NodeKind::Other => {
                self.skipped += 1;
                return Ok(());
            }
            NodeKind::Directory(_) => {}
            _ => self.files += 1,
        }
        self.bytes = self.bytes.saturating_add(bytes);
        if self.top_level.len() < MAX_EXAMPLES {
            let first = path.iter().next().map(Path::new);
            self.top_level.extend(first.map(printable));
        }
        if self.owners.len() < MAX_EXAMPLES {
            self.owners.insert(format!("{}:{}", node.uid, node.gid));
        }
        Ok(())
    }
}

/// Changes whenever a file does.
pub fn version(metadata: &Metadata) -> [i64; 4] {
    [
        metadata.size().cast_signed(),
        metadata.mtime(),
        metadata.ctime(),
        metadata.ctime_nsec(),
    ]
}

//! Reads the source of `volume import`, a directory or a tar archive, into a snapshot.
//!
//! Nothing is extracted here. The claim's node restores the snapshot like a backup, which confines
//! it to the claim. A source is read twice: once for the plan, and once for the upload.

mod archive;
mod decompress;
mod directory;
mod error;
mod summary;
mod tar;
#[cfg(test)]
mod tests;
mod upload;

use std::fs;
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{Id, Password, SnapshotBuilder, Storage};

use self::error::{engine_error, printable, unreadable};
pub use self::summary::Summary;
pub use self::upload::Owner;
use self::upload::Upload;

/// A source that has passed its checks.
pub struct Source {
    /// What it contains.
    pub summary: Summary,
    path: PathBuf,
    /// `None` for a directory.
    layout: Option<archive::Layout>,
    /// The directory of the claim that gets the source's top level.
    pub prefix: PathBuf,
    owner: Option<Owner>,
}

impl Source {
    /// Lists and checks the files that are meant for `destination`, a path in the claim.
    pub fn scan(
        path: &Path,
        destination: &Path,
        owner: Option<Owner>,
    ) -> Result<Source, Diagnostic> {
        let is_special = |metadata: fs::Metadata| !metadata.is_dir() && !metadata.is_file();
        if path == Path::new("-") || fs::metadata(path).is_ok_and(is_special) {
            return Err(diagnostic!(E_IMPORT_SOURCE::pipe));
        }
        let path = fs::canonicalize(path).map_err(unreadable(path))?;
        let mut summary = Summary::default();
        (&path, destination, owner).hash(&mut summary.hasher);
        let mut prefix = destination.to_owned();
        let layout = if path.is_dir() {
            directory::scan(&path, Path::new(""), &mut summary)?;
            None
        } else {
            let layout = archive::scan(&path, &mut summary)?;
            // As `volume export --path` writes it.
            if layout.common_ancestor.starts_with(destination) {
                prefix.clear();
            }
            Some(layout)
        };
        if summary.top_level.is_empty() {
            return Err(diagnostic!(E_IMPORT_SOURCE::empty, path = printable(&path)));
        }
        Ok(Source {
            summary,
            path,
            layout,
            prefix,
            owner,
        })
    }

    /// Uploads what the repository lacks, and returns the snapshot. `advance` gets each number of
    /// bytes that was read. A [`Diagnostic`] inside an error of `storage` is returned as it is.
    pub fn upload(
        &self,
        storage: Arc<dyn Storage>,
        password: Password,
        advance: &mut dyn FnMut(u64),
    ) -> Result<Id, Diagnostic> {
        let cache = tempfile::tempdir();
        let cache = cache.map_err(|error| diagnostic!(E_IMPORT_SOURCE::temporary, error))?;
        let builder = SnapshotBuilder::open(storage, password, cache.path());
        let mut upload = Upload {
            builder: builder.map_err(engine_error)?,
            owner: self.owner,
            advance,
        };
        let root = match &self.layout {
            Some(layout) => archive::upload(&self.path, layout, &mut upload)?,
            None => directory::upload(&self.path, &mut upload)?,
        };
        upload.finish(root, &self.prefix)
    }
}

//! `k3s.binary`: a binary supplied by the host's owner. It is copied into the store before it is
//! started, so that the running file is the one that was hashed, even if the owner or a package
//! manager replaces the original.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Text, text};

use super::store::{self, Locked};
use super::{
    AcquireRequest, Acquired, Cancel, Digest, Error, PROGRAM, Stage, Store, binary, from_store,
};

/// Stores the current content of `path`. If the store has an identical file, nothing is written.
///
/// # Errors
/// Fails if the file is not a valid binary, changes during the copy, or on a disk error.
pub(super) fn program(
    request: &AcquireRequest,
    path: &Path,
    cancel: &Cancel,
    report: &dyn Fn(Stage),
) -> Result<Acquired, Error> {
    let local = LocalBinary::open(path)?;
    let acquired = |(path, digest)| Acquired {
        path,
        digest,
        name: request.source.to_string(),
        images: None,
    };
    let lookup = |store: &Store| {
        let Some(digest) = store.find(&local.file) else {
            return Ok(None);
        };
        let found = store.verified(&digest, PROGRAM)?;
        Ok(found.map(|path| acquired((path, digest))))
    };
    let fetch = |locked: &Locked| {
        report(Stage::Storing);
        local.copy(locked, cancel).map(acquired)
    };
    from_store(request, cancel, report, lookup, fetch)
}

/// The file is opened only once. A replacement by rename is picked up at the next reload.
struct LocalBinary<'a> {
    path: &'a Path,
    file: File,
    /// Detects writes during the copy.
    fingerprint: (u64, i64, i64),
}

impl LocalBinary<'_> {
    fn open(path: &Path) -> Result<LocalBinary<'_>, Error> {
        binary::check(path)?;
        let opened = File::open(path).and_then(|file| Ok((fingerprint(&file)?, file)));
        let (fingerprint, file) =
            opened.map_err(|error| Error::binary(path, Text::verbatim(error)))?;
        Ok(LocalBinary {
            path,
            file,
            fingerprint,
        })
    }

    /// Copies the file into the store. The returned digest is that of the copy.
    fn copy(&self, locked: &Locked, cancel: &Cancel) -> Result<(PathBuf, Digest), Error> {
        // The content's digest is unknown until it is copied, so use the digest of the path.
        let digest = Digest::of(self.path.as_os_str().as_bytes());
        let partial = locked.partial(&digest.expect("memory can be read"))?;
        store::copy(&self.file, &partial, cancel)?;
        if fingerprint(&self.file).ok() != Some(self.fingerprint) {
            let _ = fs::remove_file(&partial);
            return Err(Error::binary(self.path, text!(k3s_binary_modified)));
        }
        let digest = File::open(&partial).and_then(Digest::of);
        let digest = digest.map_err(|error| Error::disk("read", &partial, error))?;
        // An existing file with this digest must be corrupt, or it would have matched. Log that.
        locked.store().verified(&digest, PROGRAM)?;
        Ok((locked.commit(&partial, &digest, PROGRAM)?, digest))
    }
}

/// Returns the length and mtime. Replacing the path by rename changes neither.
fn fingerprint(file: &File) -> io::Result<(u64, i64, i64)> {
    let found = file.metadata()?;
    Ok((found.len(), found.mtime(), found.mtime_nsec()))
}

//! `k3s.binary`: a program of the owner's. It is copied into the store before it may be started, so that what runs is the
//! file whose digest was read, whatever he or a package puts in its place meanwhile.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::store::{self, Locked};
use super::{Acquired, Cancel, Digest, Error, Order, PROGRAM, Stage, Store, binary, from_store};

/// The program as it is now. Where the store has it already, the two are compared, and nothing is written.
///
/// # Errors
/// When it cannot be a k3s, changes meanwhile, or the disk refuses.
pub(super) fn program(
    order: &Order,
    path: &Path,
    cancel: &Cancel,
    tell: &dyn Fn(Stage),
) -> Result<Acquired, Error> {
    let own = LocalBinary::open(path)?;
    let acquired = |(path, digest)| Acquired {
        path,
        digest,
        name: order.source.to_string(),
        images: None,
    };
    let whole = |store: &Store| {
        let Some(digest) = store.find(&own.file) else {
            return Ok(None);
        };
        let found = store.verified(&digest, PROGRAM)?;
        Ok(found.map(|path| acquired((path, digest))))
    };
    let bring = |locked: &Locked| {
        tell(Stage::Storing);
        own.copy(locked, cancel).map(acquired)
    };
    from_store(order, cancel, tell, whole, bring)
}

/// Opened once: one that takes its place by a rename is the next reload's business.
struct LocalBinary<'a> {
    path: &'a Path,
    file: File,
    /// By which a change is noticed.
    state: (u64, i64, i64),
}

impl LocalBinary<'_> {
    fn open(path: &Path) -> Result<LocalBinary<'_>, Error> {
        binary::check(path)?;
        let opened = File::open(path).and_then(|file| Ok((state(&file)?, file)));
        let (state, file) = opened.map_err(|error| refused(path, error.to_string()))?;
        Ok(LocalBinary { path, file, state })
    }

    /// Copies it into the store; the digest is that of the copy.
    fn copy(&self, locked: &Locked, cancel: &Cancel) -> Result<(PathBuf, Digest), Error> {
        // What its own digest is shows when it is copied: until then it lies below its path's.
        let digest = Digest::of(self.path.as_os_str().as_bytes());
        let partial = locked.partial(&digest.expect("memory can be read"))?;
        store::copy(&self.file, &partial, cancel)?;
        if state(&self.file).ok() != Some(self.state) {
            let _ = fs::remove_file(&partial);
            let why = "it was written to while it was copied";
            return Err(refused(self.path, why.into()));
        }
        let digest = File::open(&partial).and_then(Digest::of);
        let digest = digest.map_err(|error| Error::disk("read", &partial, error))?;
        // One that lies there would have been found, if it were not damaged: this says so.
        locked.store().verified(&digest, PROGRAM)?;
        Ok((locked.place(&partial, &digest, PROGRAM)?, digest))
    }
}

fn refused(path: &Path, why: String) -> Error {
    Error::Binary {
        path: path.to_owned(),
        why,
    }
}

/// Length and time of the last write; a rename over it changes neither.
fn state(file: &File) -> io::Result<(u64, i64, i64)> {
    let found = file.metadata()?;
    Ok((found.len(), found.mtime(), found.mtime_nsec()))
}

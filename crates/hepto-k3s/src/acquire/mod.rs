//! Turns the configured [`Source`] into a verified k3s binary.
//!
//! This module never starts or stops a process. It returns a file in the [`Store`] whose digest it
//! has just verified, whatever the source. An incomplete file never has a path from which it could
//! be started. Start reading at [`acquire`], which blocks. [`Acquisition`] runs it in the
//! background and retries until it succeeds.
//!
//! For callers that start, upgrade and roll back k3s:
//!
//! - Call [`Acquisition::start`], then [`Acquisition::changed`] and [`Acquisition::status`] for the
//!   binary or the last failure.
//! - [`History`] records the binaries that the node last acquired, started and was ready with. They
//!   stay in the store.
//! - [`Store::dir`] is visible inside the node, so a binary that is acquired later can be started
//!   in the existing sandbox.

mod acquisition;
pub mod binary;
mod cancel;
mod embedded;
mod error;
mod history;
mod http_download;
mod https_client;
mod images;
mod install;
mod local_binary;
mod lock_file;
mod store;
mod timeouts;

use std::fs;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
pub use hepto_k3s_settings::digest::Digest;
use hepto_k3s_settings::download_url::{self, Release, Version};
pub use hepto_k3s_settings::source::{Archive, EMBEDDED, Embedded, Source};

pub use self::acquisition::{Acquisition, Failure};
pub use self::cancel::Cancel;
pub use self::error::Error;
#[cfg(test)]
pub(crate) use self::history::version;
pub use self::history::{BinaryInfo, History};
pub use self::http_download::Progress;
use self::install::Fetch;
use self::store::Locked;
pub use self::store::Store;
pub use self::timeouts::{Timeouts, retry_delay};

/// File name of the binary in the store.
pub const PROGRAM: &str = "k3s";

/// Parameters of an acquisition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireRequest {
    /// Origin of the binary.
    pub source: Source,
    /// `node.storage`. Its nodes share one store.
    pub storage: PathBuf,
    /// The node directory, which holds its [`History`].
    pub node_directory: PathBuf,
    /// Images to import before pods start.
    pub images: Option<Archive>,
    /// Time limits for downloads.
    pub timeouts: Timeouts,
}

/// A verified k3s binary that may be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquired {
    /// Path in the store.
    pub path: PathBuf,
    /// SHA-256 digest of the file.
    pub digest: Digest,
    /// Display name: a version or a path.
    pub name: String,
    /// The archive to import before pods start, if one was requested.
    pub images: Option<Images>,
}

/// An archive of container images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Images {
    /// Host path of the archive.
    pub path: PathBuf,
    /// SHA-256 digest of the file.
    pub digest: Digest,
}

/// The current step of an acquisition.
#[derive(Debug, Clone, Default, PartialEq, Eq, derive_more::Display)]
pub enum Stage {
    /// Verifying stored files.
    #[default]
    #[display("verifying the existing files")]
    Verifying,
    /// Waiting for the store lock, which another node of this storage holds.
    #[display("waiting for another node that shares this storage to fetch it")]
    Waiting,
    /// Unpacking or copying a local binary.
    #[display("writing it to node.storage")]
    Storing,
    /// Contacting the mirror and requesting the release's checksums.
    #[display("requesting the release's checksums")]
    Requesting,
    /// Downloading a file.
    #[display("downloading {_0}")]
    Downloading(Progress),
    /// Waiting to retry after a failure.
    #[display("pausing")]
    Backoff,
}

/// Acquires the requested k3s and records it in the node's history. Blocks; a stored binary takes
/// as long as reading 70 MB.
///
/// # Errors
/// Fails if the binary cannot be obtained or verified. No incomplete executable is left behind.
pub fn acquire(
    request: &AcquireRequest,
    cancel: &Cancel,
    report: &dyn Fn(Stage),
) -> Result<Acquired, Error> {
    report(Stage::Verifying);
    let mut acquired = match &request.source {
        Source::Binary(path) => local_binary::program(request, path, cancel, report)?,
        Source::Embedded(embedded) => acquire_embedded(request, embedded, cancel, report)?,
        Source::Release(release) => Fetch::new(request, release, cancel, report)?.release()?,
    };
    if let Some(Archive::File(path)) = &request.images {
        acquired.images = Some(images::local(path)?);
    }
    images::install(&request.node_directory, acquired.images.as_ref(), cancel)?;
    record_acquired(request, &acquired)?;
    Ok(acquired)
}

fn record_acquired(request: &AcquireRequest, acquired: &Acquired) -> Result<(), Error> {
    History::update(&request.node_directory, |history| {
        history.acquired = Some(acquired.into());
    })
}

/// Acquires the embedded k3s.
fn acquire_embedded(
    request: &AcquireRequest,
    embedded: &Embedded,
    cancel: &Cancel,
    report: &dyn Fn(Stage),
) -> Result<Acquired, Error> {
    let digest: Digest = embedded.sha256.parse().expect("the build wrote a digest");
    let acquired = |path| Acquired {
        path,
        digest,
        name: request.source.to_string(),
        images: None,
    };
    let lookup = |store: &Store| Ok(store.verified(&digest, PROGRAM)?.map(acquired));
    let fetch = |locked: &Locked| {
        report(Stage::Storing);
        let partial = locked.partial(&digest)?;
        let unpacked = embedded::unpack(embedded, &partial, cancel);
        // Do not leave the disk full.
        unpacked.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        let from = request.source.to_string();
        Ok(acquired(locked.put(&partial, &digest, PROGRAM, &from)?))
    };
    from_store(request, cancel, report, lookup, fetch)
}

/// Returns the binary that `lookup` finds in the store, or else the one that `fetch` adds.
fn from_store(
    request: &AcquireRequest,
    cancel: &Cancel,
    report: &dyn Fn(Stage),
    lookup: impl Fn(&Store) -> Result<Option<Acquired>, Error>,
    fetch: impl FnOnce(&Locked) -> Result<Acquired, Error>,
) -> Result<Acquired, Error> {
    let store = Store::of(&request.storage);
    // A stored binary needs no network, and need not wait for the download of another version.
    if let Some(acquired) = lookup(&store)?
        && record_if_present(request, &acquired)?
    {
        return Ok(acquired);
    }
    let locked = store.lock(cancel, || report(Stage::Waiting))?;
    // Another node may have fetched it in the meantime.
    let acquired = match lookup(&store)? {
        Some(acquired) => acquired,
        None => fetch(&locked)?,
    };
    record_acquired(request, &acquired)?;
    let images = acquired.images.as_ref().map(|images| images.digest);
    let wanted = [&[acquired.digest][..], images.as_slice()].concat();
    locked.prune(&wanted, cancel)?;
    Ok(acquired)
}

/// Records a stored binary in the history, without waiting for a running download. Returns whether
/// its files still exist; if so, they are now safe from pruning.
fn record_if_present(request: &AcquireRequest, acquired: &Acquired) -> Result<bool, Error> {
    let _prune_lock = Store::of(&request.storage).lock_pruning(&Cancel::default())?;
    let files = [
        Some(&acquired.path),
        acquired.images.as_ref().map(|images| &images.path),
    ];
    let is_present = files.into_iter().flatten().all(|path| path.exists());
    if is_present {
        record_acquired(request, acquired)?;
    }
    Ok(is_present)
}

/// Writes a file atomically and durably, with mode 0644.
fn write_atomic(path: &Path, text: &str) -> Result<(), Error> {
    atomic_file::write(path, 0o644, text.as_bytes())
        .map_err(|source| Error::disk("write", path, source))
}

#[cfg(test)]
mod tests;

//! Lets the workers of several repositories share one capture, and thus one freeze.
//!
//! The first worker that has opened its repositories is the **leader**. It captures into a local spool, and publishes a manifest and its file
//! caches. Then each worker uploads the spool at its own pace. The leader never uses the network while the others wait for its lock.
//!
//! Sharing is an optimization. If the leader fails, the spool is full, or a repository is far behind, a worker captures for itself.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde::{Deserialize, Serialize};

use super::entry::BlobId;
use super::file_cache::has_all_blobs;
use super::leader::Leader;
use super::manifest::{Manifest, Part};
use super::progress::Progress;
use super::request::{Capture, CaptureProgress, CaptureRequest, Freeze};
use super::spool::{Records, Spool};
use super::writer::Writer;
use super::{open_writers, read_volumes, staging};
use crate::error::{Error, Result};
use crate::format::BlobKind;
use crate::store::TRIGGERED_SUFFIX;

/// About what 20 Mbit/s carries in 15 minutes.
const MAX_SPOOL_BYTES: u64 = 2 << 30;
/// In the round's directory: the manifest, and for volume number N the spool `N.blobs` and the file cache `N/`.
const SHARED_DIR: &str = "shared";
const MANIFEST_FILE: &str = "manifest";

/// The workers that capture the same volumes, in the same order, for different repositories.
#[derive(Serialize, Deserialize)]
pub struct Round {
    /// A new path on the caches' file system, the same for all workers. The caller deletes it after the last one.
    pub directory: PathBuf,
    /// For each volume, the other workers' [`Source::cache`].
    pub peers: Vec<Vec<PathBuf>>,
}

/// Like [`capture`](super::capture), but the snapshots may be from any instant since the first call of the round.
pub fn capture_shared(
    request: &CaptureRequest,
    round: &Round,
    freeze: &mut dyn Freeze,
    report: &mut dyn FnMut(CaptureProgress),
) -> Result<Capture> {
    let mut writers = open_writers(request)?;
    let leader = elect(request, round, &mut writers).unwrap_or_else(|error| {
        tracing::info!(%error, "cannot share the capture");
        None
    });
    let shared = round.directory.join(SHARED_DIR);
    if let Some(manifest) = follow(request, &shared, &mut writers, report)? {
        return manifest.upload(request, writers);
    }
    // Filling the spool takes little time compared with uploading it.
    let report_uploads = &mut |progress| {
        if !leader.as_deref().is_some_and(Leader::is_leading) {
            report(progress);
        }
    };
    let (manifest, mut writers) = read_volumes(request, writers, freeze, report_uploads)?;
    if let Some(Err(error)) = leader.map(|leader| publish(&leader, request, &manifest)) {
        tracing::info!(%error, "cannot share the capture");
    }
    let mut progress = upload_progress(&manifest, report);
    for writer in &mut writers {
        writer.drain_spool(&mut |bytes| progress.advance(bytes))?;
    }
    progress.set_remaining(0);
    manifest.upload(request, writers)
}

fn publish(leader: &Leader, request: &CaptureRequest, manifest: &Manifest) -> io::Result<()> {
    if !leader.is_leading() {
        return Ok(());
    }
    for (number, source) in request.volumes.iter().enumerate() {
        link_files(&source.cache, &leader.shared.join(number.to_string()))?;
    }
    fs::write(
        leader.shared.join(MANIFEST_FILE),
        serde_json::to_vec(manifest)?,
    )?;
    leader.release()
}

/// Makes this worker the leader and gives its writers spools, or else waits for the leader.
fn elect(
    request: &CaptureRequest,
    round: &Round,
    writers: &mut [Writer],
) -> io::Result<Option<Rc<Leader>>> {
    let shared = round.directory.join(SHARED_DIR);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&shared)?;
    let lock = File::options()
        .create(true)
        .append(true)
        .open(round.directory.join("lock"))?;
    lock.lock()?;
    // The length records that the round has had a leader.
    if lock.metadata()?.len() > 0 {
        return Ok(None);
    }
    lock.set_len(1)?;
    let (total, free) = staging::space(&lock)?;
    let budget = staging::budget(total, free).min(request.limits.max_staging_bytes);
    let leader = Rc::new(Leader::new(lock, shared, MAX_SPOOL_BYTES.min(budget / 2)));
    let mut spools = Vec::new();
    for (number, peers) in round.peers.iter().enumerate() {
        let path = spool_path(&leader.shared, number);
        spools.push(Spool::create(leader.clone(), path, peers)?);
    }
    for (writer, spool) in writers.iter_mut().zip(spools) {
        writer.spool = Some(spool);
    }
    Ok(Some(leader))
}

/// Uploads the leader's spools, if there are any. Returns the manifest if the repositories then have all its blobs.
fn follow(
    request: &CaptureRequest,
    shared: &Path,
    writers: &mut [Writer],
    report: &mut dyn FnMut(CaptureProgress),
) -> Result<Option<Manifest>> {
    let Some(mut manifest) = read_manifest(request, shared) else {
        return Ok(None);
    };
    let mut progress = upload_progress(&manifest, report);
    for (number, (part, writer)) in manifest.parts.iter().zip(writers).enumerate() {
        let cache = &request.volumes[number].cache;
        let path = spool_path(shared, number);
        // Any worker may be the next leader. An older cache only makes it read more.
        if let Err(error) = link_files(&shared.join(number.to_string()), cache) {
            tracing::info!(%error, "cannot take over the file cache");
        }
        let mut records =
            Records::open(path.clone(), part.spool_bytes).map_err(Error::io("open", &path))?;
        writer.add_records(&mut records, &mut |bytes| progress.advance(bytes))?;
        if !is_complete(part, cache, writer) {
            return Ok(None);
        }
    }
    progress.set_remaining(0);
    // Whether a backup is triggered depends on each node's schedule.
    let id = manifest.capture.id.trim_end_matches(TRIGGERED_SUFFIX);
    let own = request.capture_id.trim_end_matches(TRIGGERED_SUFFIX);
    manifest.capture.id = [id, &request.capture_id[own.len()..]].concat();
    manifest.capture.frozen_for = Default::default();
    Ok(Some(manifest))
}

fn read_manifest(request: &CaptureRequest, shared: &Path) -> Option<Manifest> {
    let json = fs::read(shared.join(MANIFEST_FILE)).ok()?;
    let manifest: Manifest = serde_json::from_slice(&json).ok()?;
    let mut parts = manifest.parts.iter().zip(&request.volumes);
    let is_follower = parts
        .all(|(part, source)| (part.followers.iter()).any(|(cache, _)| *cache == source.cache));
    if !is_follower {
        tracing::info!("a backup node gets its own capture, because it is far behind");
    }
    (is_follower && manifest.parts.len() == request.volumes.len()).then_some(manifest)
}

/// The leader assumed that the repository has lost nothing since its last capture. A prune or damage makes a full check necessary.
fn is_complete(part: &Part, cache: &Path, writer: &Writer) -> bool {
    let is_as_assumed = (part.followers).contains(&(cache.to_owned(), writer.index.version));
    let contains = |kind, id: &BlobId| writer.contains(kind, id);
    contains(BlobKind::Tree, part.tree.as_bytes())
        && (is_as_assumed || has_all_blobs(cache, part.version, &contains))
}

fn upload_progress<'a>(
    manifest: &Manifest,
    report: &'a mut dyn FnMut(CaptureProgress),
) -> Progress<'a> {
    let mut progress = Progress::new(report);
    progress.set_remaining(manifest.parts.iter().map(|part| part.spool_bytes).sum());
    progress
}

fn spool_path(shared: &Path, number: usize) -> PathBuf {
    shared.join(format!("{number}.blobs"))
}

/// Starts an empty cache from another repository's. Large files then get the same chunk size in both, which sharing requires.
pub fn inherit_cache(cache: &Path, other: &Path) {
    if fs::read_dir(cache).is_ok_and(|mut entries| entries.next().is_none()) {
        let _ = link_files(other, cache);
    }
}

/// Replaces the files of `target` with hard links to those of `source`.
fn link_files(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let temporary = target.join("link.tmp");
            let renamed = fs::hard_link(entry.path(), &temporary)
                .and_then(|()| fs::rename(&temporary, target.join(entry.file_name())));
            // rename(2) keeps both names if they are links to one file.
            let _ = fs::remove_file(&temporary);
            renamed?;
        }
    }
    Ok(())
}

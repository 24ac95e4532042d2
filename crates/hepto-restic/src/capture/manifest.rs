//! Describes a capture whose files have been read, and turns it into snapshots.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::entry::Time;
use super::failed_copy::FailedCopy;
use super::request::{Capture, CaptureRequest, Consistency, Snapshot};
use super::writer::Writer;
use crate::error::Result;
use crate::id::Id;
use crate::repository::SNAPSHOT_ROOT;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    /// It has no snapshots yet.
    pub capture: Capture,
    pub parts: Vec<Part>,
}

/// One volume of a [`Manifest`].
#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    pub tree: Id,
    /// Of the file cache.
    pub version: Id,
    pub files: u64,
    pub bytes: u64,
    pub data_bytes: u64,
    pub touched_bytes: u64,
    pub excluded: Vec<String>,
    pub spool_bytes: u64,
    /// The caches of the other repositories for which the spool is complete, each with the version that it was assumed to have.
    pub followers: Vec<(PathBuf, Option<Id>)>,
}

impl Manifest {
    /// Uploads the snapshot files. The writers must have received every blob.
    pub fn upload(mut self, request: &CaptureRequest, mut writers: Vec<Writer>) -> Result<Capture> {
        if self.capture.consistency == Consistency::Crash {
            FailedCopy::clear(&request.volumes);
        }
        let tag = match self.capture.consistency {
            Consistency::Crash => "crash-consistent",
            Consistency::Live => "live",
        };
        let mut tags = vec![format!("capture={}", self.capture.id), tag.to_owned()];
        tags.extend_from_slice(&request.tags);
        // The snapshot files come last, so that a failure rarely leaves only some of them.
        writers.iter_mut().try_for_each(Writer::flush)?;
        let parts = self.parts.into_iter().zip(&request.volumes);
        for ((part, source), mut writer) in parts.zip(writers) {
            writer.index.save_version(part.version);
            let mut file = serde_json::json!({
                "time": Time::from(self.capture.time),
                "tree": part.tree,
                "paths": [format!("/{SNAPSHOT_ROOT}")],
                "hostname": request.hostname,
                "tags": tags,
                "program_version": concat!("hepto-node ", env!("CARGO_PKG_VERSION")),
            });
            if !source.exclusions.patterns.is_empty() {
                file["excludes"] = source.exclusions.patterns.clone().into();
            }
            if !source.exclusions.excludes_caches {
                file["includes_caches"] = true.into();
            }
            let id = writer.upload_snapshot(&file)?;
            self.capture.snapshots.push(Snapshot {
                id,
                files: part.files,
                bytes: part.bytes,
                data_bytes: part.data_bytes,
                uploaded_bytes: writer.uploaded_bytes,
                touched_bytes: part.touched_bytes,
                excluded: part.excluded,
            });
        }
        Ok(self.capture)
    }
}

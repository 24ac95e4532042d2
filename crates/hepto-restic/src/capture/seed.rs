//! Uploads a volume's data ahead of its next capture, without a freeze and without a snapshot.

use std::cell::Cell;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::chunker::SliceEnd;
use super::request::{CaptureProgress, CaptureRequest, Freeze, Source};
use super::{Group, open_writers};
use crate::error::{Error, Result};
use crate::id::FileType;

/// One call of [`seed`]. It ends at the first file after both limits are reached.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Slice {
    /// The time since the volume was listed.
    pub time: Duration,
    /// The bytes that were read. If the file cache cannot be saved, only uploads count, so that every call advances.
    pub bytes: u64,
}

impl Slice {
    /// What is read again after a crash.
    pub const DEFAULT: Self = Self {
        time: Duration::from_secs(600),
        bytes: 1 << 30,
    };
    /// Only reports the progress.
    pub const MEASURE: Self = Self {
        time: Duration::ZERO,
        bytes: 0,
    };
}

/// Uploads the next slice of the request's volume with this index, and returns whether it was the last.
///
/// The progress is that of the whole volume, including earlier calls.
pub fn seed(
    request: &CaptureRequest,
    index: usize,
    slice: Slice,
    freeze: &mut dyn Freeze,
    report: &mut dyn FnMut(CaptureProgress),
) -> Result<bool> {
    let mut outcome = store_slice(request, index, slice, slice.bytes, freeze, report)?;
    if !outcome.is_last && !outcome.has_advanced {
        outcome = store_slice(request, index, slice, u64::MAX, freeze, report)?;
    }
    Ok(outcome.is_last)
}

struct Outcome {
    is_last: bool,
    /// Whether the next slice will end at a later file.
    has_advanced: bool,
}

fn store_slice(
    request: &CaptureRequest,
    index: usize,
    slice: Slice,
    read_bytes: u64,
    freeze: &mut dyn Freeze,
    report: &mut dyn FnMut(CaptureProgress),
) -> Result<Outcome> {
    let source = Source {
        max_data_bytes: None,
        ..request.volumes[index].clone()
    };
    let snapshots = source.storage.list(FileType::Snapshot);
    let is_first = snapshots
        .map_err(Error::storage("list", FileType::Snapshot))?
        .is_empty();
    let request = &CaptureRequest {
        volumes: vec![source],
        ..request.clone()
    };
    let writers = open_writers(request)?;
    // This includes what the file cache does not know of, such as a part of a large file.
    // With snapshots, it would include their history too.
    let stored = if is_first {
        writers[0].index.data_bytes
    } else {
        0
    };
    let size: Cell<Option<u64>> = Cell::new(None);
    let report_whole = &mut |progress: CaptureProgress| {
        if let Some(size) = size.get() {
            let total_bytes = size.max(progress.total_bytes);
            let cached = total_bytes - progress.total_bytes;
            let read_bytes = stored.clamp(cached + progress.read_bytes, total_bytes);
            report(CaptureProgress {
                read_bytes,
                total_bytes,
            });
        }
    };
    let mut group = Group::open(request, writers, freeze, report_whole)?;
    let backlog = group.measure()?;
    size.set(Some(group.volumes[0].data_bytes()));
    group.progress.set_remaining(backlog.allocated_bytes);
    group.volumes[0].chunker.slice_end = Some(SliceEnd {
        time: Instant::now() + slice.time,
        uploaded_bytes: slice.bytes,
        read_bytes,
    });
    let result = match slice.bytes {
        0 => Err(Error::SliceEnded),
        _ => group.store_files(false),
    };
    let is_saved = group.volumes[0].save_cache();
    let is_last = match result {
        Err(Error::SliceEnded) => false,
        result => result.map(|()| true)?,
    };
    let writer = &mut group.volumes[0].chunker.writer;
    writer.flush()?;
    writer.index.save_version(writer.version());
    let has_advanced = is_saved || writer.uploaded_bytes >= slice.bytes;
    group.progress.report();
    Ok(Outcome {
        is_last,
        has_advanced,
    })
}

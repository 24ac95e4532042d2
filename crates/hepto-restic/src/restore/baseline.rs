//! Remembers what a finished restore wrote, so that the next one need not read the files to know their content.
//!
//! Size and modification time are not enough for that: two snapshots can differ in content alone.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use hepto_base::atomic_file;
use rustix::fs::Stat;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::attributes::mtime;
use super::error::{Result, failed};
use crate::format::{Node, NodeKind};
use crate::id::Id;
use crate::repository::to_json;

/// How long to wait for a tick of the coarse clock, in case the clock is set back meanwhile.
const MAX_TICK_MILLISECONDS: u32 = 1000;

/// The state of a target at the end of a restore.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Baseline {
    /// The tree of the volume's root.
    pub tree: Id,
    /// The target directory's device and inode numbers.
    target: (u64, u64),
    /// A file with a later ctime has been changed since.
    finished: (i64, u32),
}

fn identity(target: &Stat) -> (u64, u64) {
    (target.st_dev as _, target.st_ino as _)
}

impl Baseline {
    /// Reads and durably deletes the file, so that it cannot vouch for the work of an interrupted restore.
    pub(super) fn take(path: &Path, target: &Stat) -> Result<Option<Self>> {
        let json = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            json => json.map_err(failed("read", path))?,
        };
        fs::remove_file(path)
            .and_then(|()| File::open(atomic_file::folder(path))?.sync_all())
            .map_err(failed("delete", path))?;
        Ok(serde_json::from_slice::<Self>(&json)
            .ok()
            .filter(|baseline| baseline.target == identity(target)))
    }

    /// Call it after the target is synced. If the file is lost or torn, the next restore is only slower.
    pub(super) fn save(path: &Path, tree: Id, target: &Stat) -> Result<()> {
        let now = clock_gettime(ClockId::Realtime);
        // File times come from the coarse clock. Once that has passed `now`, every change gets a later ctime.
        for _ in 0..MAX_TICK_MILLISECONDS {
            if clock_gettime(ClockId::RealtimeCoarse) > now {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let baseline = Self {
            tree,
            target: identity(target),
            finished: (now.tv_sec, now.tv_nsec as u32),
        };
        fs::write(path, to_json(&baseline)).map_err(failed("write", path))
    }

    /// Returns the content of a file that was restored from `node` and has not changed since.
    pub(super) fn content<'a>(&self, node: &'a Node, stat: &Stat) -> Option<&'a [Id]> {
        let ctime: (i64, u32) = (stat.st_ctime as _, stat.st_ctime_nsec as _);
        let is_unchanged = matches!(node.kind, NodeKind::File(_))
            && node.mtime == Some(mtime(stat))
            && ctime <= self.finished;
        is_unchanged.then(|| node.content())
    }
}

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
use crate::store::BOOT_ID;

/// A baseline of another version is ignored, which only makes one restore slower.
const VERSION: u32 = 2;
/// How long to wait for a tick of the coarse clock, in case the clock is set back meanwhile.
const MAX_TICK_MILLISECONDS: u32 = 1000;
/// One of this many updates inspects the whole target: once a day at the default interval.
pub(super) const INSPECTION_INTERVAL: usize = 96;

/// Seconds since the Unix epoch, and nanoseconds.
type Time = (i64, u32);

/// The state of a target at the end of a restore.
#[derive(Serialize, Deserialize)]
pub(super) struct Baseline {
    version: u32,
    /// The tree of the volume's root.
    pub tree: Id,
    /// The target's inode number. Its device number may change with a reboot.
    inode: u64,
    /// An entry whose ctime is in none of these has been changed by something else. The first period ends with the last
    /// restore that inspected every entry, and each later update adds its own.
    periods: Vec<(Time, Time)>,
    /// The boot ID, if a later restore has started but not finished.
    interrupted: Option<String>,
}

/// Returns a time that separates the ctimes of earlier changes from those of later ones.
pub(super) fn tick() -> Time {
    let now = clock_gettime(ClockId::Realtime);
    // File times come from the coarse clock.
    for _ in 0..MAX_TICK_MILLISECONDS {
        if clock_gettime(ClockId::RealtimeCoarse) > now {
            break;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    (now.tv_sec, now.tv_nsec as u32)
}

impl Baseline {
    /// Reads the file, and marks it as interrupted until [`Self::save`] replaces it.
    pub(super) fn begin(path: &Path, target: Option<&Stat>, now: Time) -> Result<Option<Self>> {
        let json = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            json => json.map_err(failed("read", path))?,
        };
        // Unlike writing, deleting works on a full disk.
        fs::remove_file(path)
            .and_then(|()| File::open(atomic_file::folder(path))?.sync_all())
            .map_err(failed("delete", path))?;
        let mut baseline = serde_json::from_slice::<Self>(&json)
            .ok()
            .filter(|baseline| target.is_some_and(|target| baseline.is_valid(target, now)));
        if let Some(baseline) = &mut baseline {
            let earlier = baseline.interrupted.replace(BOOT_ID.clone());
            let _ = fs::write(path, to_json(&*baseline));
            baseline.interrupted = earlier;
        }
        Ok(baseline)
    }

    /// The ctimes reveal the work of an interrupted restore, unless a power failure lost them or the clock was set back.
    fn is_valid(&self, target: &Stat, now: Time) -> bool {
        (self.version, self.inode) == (VERSION, target.st_ino)
            && self.periods.iter().all(|(_, end)| *end <= now)
            && (self.interrupted.as_ref()).is_none_or(|boot| !boot.is_empty() && *boot == *BOOT_ID)
    }

    /// Whether an update must not assume that the target still equals this baseline.
    pub(super) fn needs_inspection(&self, target: &Stat) -> bool {
        self.interrupted.is_some()
            || self.periods.len() >= INSPECTION_INTERVAL
            || !self.covers(target)
    }

    /// Call it after the target is synced. If the file is lost or torn, the next restore is only slower.
    ///
    /// `update` is the previous baseline and the start of the restore, if that did not inspect every entry.
    pub(super) fn save(
        path: &Path,
        tree: Id,
        target: &Stat,
        update: Option<(&Self, Time)>,
    ) -> Result<()> {
        let periods = match update {
            Some((previous, start)) => [&previous.periods[..], &[(start, tick())]].concat(),
            None => vec![((i64::MIN, 0), tick())],
        };
        let baseline = Self {
            version: VERSION,
            tree,
            inode: target.st_ino,
            periods,
            interrupted: None,
        };
        fs::write(path, to_json(&baseline)).map_err(failed("write", path))
    }

    fn covers(&self, stat: &Stat) -> bool {
        let ctime: Time = (stat.st_ctime as _, stat.st_ctime_nsec as _);
        (self.periods.iter()).any(|(start, end)| *start < ctime && ctime <= *end)
    }

    /// Whether an entry was restored from `node` and has not changed since.
    pub(super) fn is_intact(&self, node: &Node, stat: &Stat) -> bool {
        node.mtime == Some(mtime(stat)) && self.covers(stat)
    }

    /// Returns the content of an intact file.
    pub(super) fn content<'a>(&self, node: &'a Node, stat: &Stat) -> Option<&'a [Id]> {
        (matches!(node.kind, NodeKind::File(_)) && self.is_intact(node, stat))
            .then(|| node.content())
    }
}

//! What maintenance has found, and what it must do next.

use std::time::Duration;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::disk;
use super::error::Result;
use super::layout::Layout;
use crate::id::Id;
use crate::repository::to_json;

const FILE: &str = "health.json";
const MAINTENANCE_INTERVAL: Duration = Duration::from_hours(24);
/// How many maintenances a snapshot outlasts after a restore has used it. Counting them needs no clock.
const PINNED_MAINTENANCES: u8 = 3;
const MAX_PINNED: usize = 8;
/// After this many maintenances that have left unused data, the next one removes all of it.
pub(super) const MAX_PARTIAL_PRUNES: u8 = 6;

/// The state of a repository's maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// When maintenance last finished. The first commit counts too, since it verifies everything.
    pub maintained: Option<Timestamp>,
    /// When verification last found damaged or missing files.
    pub damage_found: Option<Timestamp>,
    /// Maintenance should not wait for its interval.
    pub requested: bool,
    /// There are signs of damage, so the next maintenance reads all data.
    pub suspect: bool,
    /// The last pack that the rotating verification has read.
    pub cursor: Id,
    /// When an unfinished backup last added data.
    pub checkpointed: Option<Timestamp>,
    /// When a scrub, which needs no password, last finished.
    pub scrubbed: Option<Timestamp>,
    /// The damaged or missing files that it found. Maintenance resets this, and marks the damaged snapshots instead.
    pub damaged_files: u64,
    /// The repository has at least this many packs and index files, unless some are lost.
    pub expected_files: u64,
    /// The snapshots that restores have used, oldest use first, each with the number of maintenances that still keep it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<(Id, u8)>,
    /// How many maintenances in a row have left unused data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial_prunes: Option<u8>,
}

impl Health {
    /// Whether maintenance should run now. A clock that jumped backwards does not postpone it.
    pub fn maintenance_due(&self, now: Timestamp) -> bool {
        self.requested
            || self.suspect
            || self
                .maintained
                .is_none_or(|time| time.abs_diff(now) >= MAINTENANCE_INTERVAL)
    }

    /// Whether a scrub should run now, because no backup has supplied the password for maintenance.
    pub fn scrub_due(&self, now: Timestamp) -> bool {
        let is_older = |time: Option<Timestamp>, intervals: u32| {
            time.is_none_or(|time| time.abs_diff(now) >= intervals * MAINTENANCE_INTERVAL)
        };
        is_older(self.maintained, 2) && is_older(self.scrubbed, 1)
    }

    pub(super) fn is_full_prune_due(&self) -> bool {
        self.partial_prunes >= Some(MAX_PARTIAL_PRUNES)
    }

    pub(super) fn pin(&mut self, snapshot: Id) {
        self.pinned.retain(|(id, _)| *id != snapshot);
        self.pinned.push((snapshot, PINNED_MAINTENANCES));
        self.pinned
            .drain(..self.pinned.len().saturating_sub(MAX_PINNED));
    }

    /// Counts a maintenance against each pin.
    pub(super) fn age_pins(&mut self) {
        self.pinned.retain_mut(|(_, remaining)| {
            *remaining = remaining.saturating_sub(1);
            *remaining > 0
        });
    }

    /// A missing or invalid file only causes an early maintenance.
    pub(super) fn load(layout: &Layout) -> Result<Self> {
        Ok(disk::read(&layout.path(FILE))?
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default())
    }

    pub(super) fn update(layout: &Layout, change: impl FnOnce(&mut Self)) -> Result<()> {
        let _state = layout.lock_state()?;
        let old = Self::load(layout)?;
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            Ok(())
        } else {
            disk::write(&layout.path(FILE), &to_json(&new))
        }
    }
}

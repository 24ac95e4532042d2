//! How long a repository keeps its backups. Only masters set that.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::disk;
use super::error::Result;
use super::layout::Layout;
use crate::repository::to_json;

const FILE: &str = "retention.json";

/// The retention of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The first backup of each of this many days is kept.
    pub days: u16,
    /// The first backup of the current calendar month and of this many earlier ones is kept.
    pub months: u16,
    /// Only a higher one replaces it. Zero unless an administrator has set it.
    pub revision: u64,
    /// Lets a master adopt it from a backup node. The store does not check it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub signature: String,
}

impl Default for Retention {
    fn default() -> Self {
        Self::new(30, 0)
    }
}

impl Retention {
    /// The limit on `days`.
    pub const MAX_DAYS: u16 = 366;
    /// The limit on `months`.
    pub const MAX_MONTHS: u16 = 120;

    /// Returns one without a revision or a signature.
    pub fn new(days: u16, months: u16) -> Self {
        Self {
            days,
            months,
            revision: 0,
            signature: String::new(),
        }
    }

    /// Returns whether no administrator has set it.
    pub fn is_unset(&self) -> bool {
        self.revision == 0
    }

    /// Returns whether it keeps every backup that `other` does.
    pub fn covers(&self, other: &Self) -> bool {
        self.days >= other.days && self.months >= other.months
    }

    /// Returns how long the repository of a deleted claim or a former backup node is kept.
    pub fn period(&self) -> Duration {
        let days = u64::from(self.days).max(31 * u64::from(self.months));
        Duration::from_hours(24 * days)
    }

    /// Returns how many more daily and monthly backups it keeps than the default.
    pub(super) fn additional_backups(&self) -> usize {
        usize::from(self.days.saturating_sub(Self::default().days)) + usize::from(self.months)
    }

    /// Returns what stands in for a retention that is unknown.
    pub fn longest() -> Self {
        Self::new(Self::MAX_DAYS, Self::MAX_MONTHS)
    }

    /// A damaged or unreadable file stands for the longest retention, until a master replaces it.
    pub(super) fn load(layout: &Layout) -> Self {
        let stored = match disk::read(&layout.path(FILE)) {
            Ok(None) => return Self::default(),
            Ok(Some(json)) => serde_json::from_slice::<Self>(&json).ok(),
            Err(_) => None,
        };
        stored
            .filter(|stored| stored.days > 0)
            .unwrap_or_else(Self::longest)
    }

    pub(super) fn save_if_newer(&self, layout: &Layout) -> Result<()> {
        let _state = layout.lock_state()?;
        if self.revision > Self::load(layout).revision {
            disk::write(&layout.path(FILE), &to_json(self))?;
        }
        Ok(())
    }
}

//! Which files a pull reads again. The position is stored, so any schedule of pulls reads them all.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_restic::Id;
use serde::{Deserialize, Serialize};

use crate::archive::DAY;

/// One share is due for each day since the last verification.
const SHARES: u64 = 31;

/// Which files to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Every file.
    All,
    /// Of the files that a digest names, only this many shares, and those known to be damaged.
    Shares(u64),
}

/// What earlier verifications have read and found.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Scrub {
    /// The next share to read.
    cursor: u64,
    verified_at: Option<Timestamp>,
    /// The names of the files that were damaged then.
    damaged: BTreeSet<String>,
    /// A partial verification has found new damage, so the disk may have more.
    needs_full_read: bool,
}

impl Scrub {
    pub(super) fn due(&self, now: Timestamp) -> Extent {
        match self
            .verified_at
            .map(|time| (now.duration_since(time) + DAY / 2).as_secs() / DAY.as_secs())
        {
            Some(days) if days < SHARES && !self.needs_full_read => Extent::Shares(days.max(1)),
            _ => Extent::All,
        }
    }

    pub(super) fn includes(&self, extent: Extent, id: Id) -> bool {
        let Extent::Shares(count) = extent else {
            return true;
        };
        let distance = (u64::from(id.as_bytes()[0]) + SHARES - self.cursor % SHARES) % SHARES;
        distance < count || (!self.damaged.is_empty() && self.damaged.contains(&id.to_hex()))
    }

    /// Records a finished verification.
    pub(super) fn advance(&mut self, extent: Extent, damaged: BTreeSet<String>, now: Timestamp) {
        self.needs_full_read = false;
        if let Extent::Shares(count) = extent {
            self.cursor = (self.cursor % SHARES + count) % SHARES;
            self.needs_full_read = !damaged.is_subset(&self.damaged);
        }
        self.damaged = damaged;
        self.verified_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use hepto_restic::content_id;

    use super::*;

    #[test]
    fn any_schedule_reads_every_file() {
        // The last two have a clock that stands still, and one that runs backwards.
        for (days, pulls) in [(1, 31), (7, 5), (30, 2), (31, 1), (0, 31), (-1, 31)] {
            let mut unread: Vec<Id> = (0..=255u8).map(|byte| content_id(&[byte])).collect();
            let mut now = Timestamp(100 * DAY.as_secs());
            let mut scrub = Scrub::default();
            scrub.advance(Extent::All, BTreeSet::new(), now);
            for _ in 0..pulls {
                now.0 = now.0.saturating_add_signed(days * DAY.as_secs() as i64);
                let extent = scrub.due(now);
                assert_eq!(extent == Extent::All, days == 31);
                unread.retain(|id| !scrub.includes(extent, *id));
                scrub.advance(extent, BTreeSet::new(), now);
            }
            assert!(unread.is_empty(), "every {days} days");
        }
    }

    #[test]
    fn lasting_damage_causes_one_full_read() {
        let now = Timestamp(0);
        let mut scrub = Scrub::default();
        let mut extent = Extent::Shares(1);
        for expected in [Extent::All, Extent::Shares(1), Extent::Shares(1)] {
            scrub.advance(extent, ["pack".to_owned()].into(), now);
            extent = scrub.due(now);
            assert_eq!(extent, expected);
        }
    }
}

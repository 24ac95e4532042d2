//! Limits the traffic for objects that a program rewrites all the time, such as a lock.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_volume::object::Object;

use crate::export::Export;
use crate::hash::hash;

/// An object is volatile after this many changes, until it stays unchanged for [`QUIET_TIME`].
const MAX_CHANGES: u32 = 10;
const QUIET_TIME: Duration = Duration::from_secs(2 * 3600);
/// What volatile objects may cause, before compression: 31 MB a month for each backup node.
const BYTES_PER_SECOND: usize = 12;
/// The requests around one export.
const OVERHEAD_BYTES: usize = 16 << 10;

struct Seen {
    hash: u64,
    changes: u32,
    changed_at: Duration,
}

#[derive(Default)]
pub struct Churn {
    /// By the hash of the object's key.
    objects: BTreeMap<u64, Seen>,
    sent_at: Duration,
    /// Between two exports for changes of volatile objects.
    interval: Duration,
    has_unsent_change: bool,
}

impl Churn {
    /// Records the current objects, and returns whether to send them now.
    pub fn is_due(&mut self, export: &Export, now: Duration) -> bool {
        let mut previous = std::mem::take(&mut self.objects);
        let mut is_urgent = false;
        let mut size = OVERHEAD_BYTES;
        let rest = serde_json::json!([export.omitted, export.cluster_ips, export.volumes]);
        for object in export.objects.iter().chain([&export.namespace, &rest]) {
            let key = hash(&object.key());
            let json = object.to_string();
            let hash = hash(&json);
            size += json.len();
            let seen = match previous.remove(&key) {
                Some(old) if old.hash == hash => old,
                old => {
                    let recent = old.filter(|old| now < old.changed_at + QUIET_TIME);
                    let changes = recent.map_or(0, |old| old.changes.saturating_add(1));
                    is_urgent |= changes <= MAX_CHANGES || object.is_workload();
                    self.has_unsent_change = true;
                    Seen {
                        hash,
                        changes,
                        changed_at: now,
                    }
                }
            };
            self.objects.insert(key, seen);
        }
        self.interval = Duration::from_secs((size / BYTES_PER_SECOND) as u64);
        is_urgent || !previous.is_empty() || self.has_overdue_change(now)
    }

    /// Returns whether a change that was held back must be sent now.
    pub fn has_overdue_change(&self, now: Duration) -> bool {
        self.has_unsent_change && now >= self.sent_at + self.interval
    }

    pub fn sent(&mut self, now: Duration) {
        self.sent_at = now;
        self.has_unsent_change = false;
    }
}

//! Notices changes of the backup disk and its repositories between backups. It has its own thread,
//! because a failing disk can block for minutes.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::repositories;
use super::shared::Shared;

/// Apart from a retry, a check reads only what the kernel has cached.
const INTERVAL: Duration = Duration::from_secs(3);
/// One check in this many includes the directories of the packs, and retries failed updates.
const FULL_CHECK_PERIOD: usize = 10;
/// The checks in between take turns among the repositories if there are more than this.
const MAX_QUICK_CHECKS: usize = 8;

/// Runs until the sender of `stop` is dropped.
pub fn run(shared: &Shared, stop: &Receiver<()>) {
    let store = shared.settings.store.open();
    let mut known = BTreeMap::new();
    let mut cursor = 0;
    for round in (0..FULL_CHECK_PERIOD).cycle() {
        if stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        if repositories::require_readable(shared).is_err() {
            continue;
        }
        if shared.state().is_scan_due {
            repositories::scan(shared);
        }
        let mut volumes = repositories::known_volumes(shared);
        let is_full_check = round == 0;
        if is_full_check {
            known.retain(|(volume, _), _| volumes.contains(volume));
        } else if volumes.len() > MAX_QUICK_CHECKS {
            cursor = (cursor + MAX_QUICK_CHECKS) % volumes.len();
            volumes.rotate_left(cursor);
            volumes.truncate(MAX_QUICK_CHECKS);
        }
        let mut changed = Vec::new();
        for volume in volumes {
            if is_full_check {
                repositories::retry_failed_update(shared, volume);
            }
            let times = store.modification_times(&volume.to_string(), is_full_check);
            if known.get(&(volume, is_full_check)) != Some(&times) {
                known.insert((volume, is_full_check), times);
                changed.push(volume);
            }
        }
        repositories::inspect(shared, &changed);
    }
}

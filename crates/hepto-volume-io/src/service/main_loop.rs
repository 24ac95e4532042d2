//! The service's main thread: waits for changes and deadlines.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use hepto_diagnostic::{diagnostic, log};
use hepto_volume::clock::boot_time;
use hepto_volume::fence::pods;
use hepto_volume::model::Assignment;
use hepto_volume::requests::{Lease, RenewRequest};
use hepto_volume::system::now;

use super::job_queue::JobQueue;
use super::shared::Shared;
use super::state::State;
use super::{handlers, images, repositories, store_monitor};
use crate::launcher;

/// The interval while something is retried, or the guard is supervised.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the node has volumes but no sandbox.
const SANDBOX_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The interval at which the disks and directories are checked when nothing else happens.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A pass visits every volume, so a burst of changes shares one.
const DEBOUNCE_PER_VOLUME: Duration = Duration::from_millis(4);
const MIN_DEBOUNCE: Duration = Duration::from_millis(50);
const MAX_DEBOUNCE: Duration = Duration::from_millis(400);

/// Runs until the node stops.
pub fn run(shared: &Arc<Shared>) {
    let mut inherited = launcher::inherited_workers();
    repositories::scan(shared);
    shared.publish_report(&shared.state());
    // Dropping the sender stops the monitor.
    let (_monitor, stop) = mpsc::channel();
    let store = &shared.settings.store;
    if (store.offered > 0 || store.directory.exists())
        && let Err(error) = shared.spawn(move |shared| store_monitor::run(shared, &stop))
    {
        return log!(ERROR, diagnostic!(E_BACKUP_THREAD, error));
    }
    if let Err(error) = images::start(shared) {
        return log!(ERROR, diagnostic!(E_BACKUP_THREAD, error));
    }
    // Only after the scan, because an earlier report would lack the repositories.
    handlers::register(shared);
    let mut queue = JobQueue::new(shared);
    while !shared.is_stopping() {
        launcher::reap(&mut inherited);
        let next = reconcile(shared, &mut queue);
        let volumes = shared.state().node.assignments().count() as u32;
        std::thread::sleep((DEBOUNCE_PER_VOLUME * volumes).clamp(MIN_DEBOUNCE, MAX_DEBOUNCE));
        let retry = (!inherited.is_empty()).then(|| boot_time() + POLL_INTERVAL);
        let deadline = next.into_iter().chain(retry).min();
        let timeout = deadline.map(|deadline| deadline.saturating_sub(boot_time()));
        shared.wakeup.wait(&[], timeout);
    }
    for running in &shared.state().running {
        running.cancel.cancel();
    }
}

/// Starts whatever is due, and returns the boot time of the next deadline.
fn reconcile(shared: &Arc<Shared>, queue: &mut JobQueue) -> Option<Duration> {
    let settings = &shared.settings;
    let mut state = shared.state();
    let is_own = |volume: &Assignment| volume.primary == *settings.name;
    let is_primary = state.node.assignments().any(is_own);
    state.observe(settings, &[]);
    // A former primary still backs up its diverged copy.
    let may_back_up = is_primary || !state.running.is_empty();
    shared.changes.watcher.stop_unused(may_back_up);
    finish_evictions(&mut state);
    shared.apply(&mut state);
    shared.publish_report(&state);
    let now = now();
    for (node, leases) in state.node.renewal_requests(now) {
        // Without a thread, the next round tries again.
        let _ = shared.spawn(move |shared| renew(shared, &node, leases));
    }
    let next_job = queue.start_jobs(shared, &mut state, now);
    let interval = if state.needs_guard || state.is_unsaved || !state.evicting.is_empty() {
        POLL_INTERVAL
    } else if is_primary && state.sandbox.is_none() {
        SANDBOX_POLL_INTERVAL
    } else {
        CHECK_INTERVAL
    };
    let next_poll = Some(now.boot + interval);
    let deadlines = [next_job, next_poll, state.node.next_wakeup(now)];
    deadlines.into_iter().flatten().min()
}

/// Stops killing the pods of a copy once nothing has it mounted, so that a person can inspect it.
fn finish_evictions(state: &mut State) {
    let is_setting_aside = state.running.iter().any(|job| job.work.is_set_aside());
    if is_setting_aside {
        return;
    }
    let Some(sandbox) = state.sandbox.as_ref() else {
        return;
    };
    let count = state.evicting.len();
    let is_unused =
        |copies: &[PathBuf]| pods::users(sandbox, copies).is_ok_and(|users| users.is_empty());
    // Each check reads the mounts of all pods.
    let copies: Vec<_> = state.evicting.iter().cloned().collect();
    if is_unused(&copies) {
        state.evicting.clear();
    } else if count > 1 {
        state
            .evicting
            .retain(|copy| !is_unused(std::slice::from_ref(copy)));
    }
    state.is_unsaved |= state.evicting.len() != count;
}

/// Requests leases from a backup node.
fn renew(shared: &Shared, node: &str, leases: Vec<Lease>) {
    let route = shared.requests.members().route(node);
    match route.and_then(|route| route.call_blocking(&RenewRequest(leases))) {
        Ok(grants) => shared.update(|state| state.node.renewed(node, grants, now())),
        Err(error) => tracing::debug!(node, %error, "no lease was granted"),
    }
}

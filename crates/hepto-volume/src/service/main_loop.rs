//! The service's main thread: waits for connections, changes and deadlines.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use hepto_diagnostic::{diagnostic, log};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::dispatch::Dispatcher;
use super::listener::Listener;
use super::shared::Shared;
use super::state::State;
use super::{control, repositories, store_monitor};
use crate::guard::pods;
use crate::host::boot_time;
use crate::model::Assignment;
use crate::process;
use crate::system::now;

/// The interval while something is retried, or the guard is supervised.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the node has volumes but no sandbox.
const SANDBOX_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The interval at which the directories are checked when nothing else happens.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node stops.
pub fn run(shared: &Arc<Shared>) {
    let mut inherited = process::inherited_workers();
    repositories::scan(shared);
    // Dropping the sender stops the monitor.
    let (_monitor, stop) = mpsc::channel();
    let store = &shared.settings.store;
    if (store.offered > 0 || store.directory.exists())
        && let Err(error) = shared.spawn(move |shared| store_monitor::run(shared, &stop))
    {
        return log!(ERROR, diagnostic!(E_BACKUP_THREAD, error));
    }
    let (mut listener, mut dispatcher) = (Listener::default(), Dispatcher::new(shared));
    while !shared.is_stopping() {
        process::reap(&mut inherited);
        let is_bound = listener.bind(shared);
        if !listener.accept(shared) {
            // The listener stays readable.
            std::thread::sleep(POLL_INTERVAL / 10);
        }
        let next = reconcile(shared, &mut dispatcher);
        let retry = (!is_bound || !inherited.is_empty()).then(|| boot_time() + POLL_INTERVAL);
        wait(shared, &listener, next.into_iter().chain(retry).min());
    }
    for running in &shared.state().running {
        running.cancel.cancel();
    }
}

/// Starts whatever is due, and returns the boot time of the next deadline.
fn reconcile(shared: &Arc<Shared>, dispatcher: &mut Dispatcher) -> Option<Duration> {
    let settings = &shared.settings;
    let mut state = shared.state();
    let is_own = |it: &Assignment| it.primary == settings.name;
    let is_primary = state.node.assignments().any(is_own);
    let has_volumes = state.node.assignments().next().is_some();
    if has_volumes || state.needs_guard {
        state.observe(settings);
    }
    finish_evictions(&mut state);
    shared.apply(&mut state);
    let now = now();
    for (node, leases) in state.node.renewal_requests(now) {
        // Without a thread, the next round tries again.
        let _ = shared.spawn(move |shared| control::renew(shared, &node, leases));
    }
    let next_job = dispatcher.start_jobs(shared, &mut state, now);
    let interval = if state.needs_guard || state.is_unsaved || !state.evicting.is_empty() {
        Some(POLL_INTERVAL)
    } else if is_primary && state.sandbox.is_none() {
        Some(SANDBOX_POLL_INTERVAL)
    } else {
        has_volumes.then_some(CHECK_INTERVAL)
    };
    let next_poll = interval.map(|interval| now.boot + interval);
    let deadlines = [next_job, next_poll, state.node.next_wakeup(now)];
    deadlines.into_iter().flatten().min()
}

/// Stops killing the pods of a copy once nothing has it mounted, so that a person can inspect it.
fn finish_evictions(state: &mut State) {
    let is_setting_aside = state.running.iter().any(|it| it.work.is_set_aside());
    let Some(sandbox) = state.sandbox.as_ref().filter(|_| !is_setting_aside) else {
        return;
    };
    let count = state.evicting.len();
    state.evicting.retain(|copy| {
        !pods::users(sandbox, std::slice::from_ref(copy)).is_ok_and(|users| users.is_empty())
    });
    state.is_unsaved |= state.evicting.len() != count;
}

fn wait(shared: &Shared, listener: &Listener, deadline: Option<Duration>) {
    let mut descriptors = vec![PollFd::new(&shared.wakeup, PollFlags::IN)];
    descriptors.extend(listener.socket().map(|it| PollFd::new(it, PollFlags::IN)));
    let timeout = deadline.map(|deadline| deadline.saturating_sub(boot_time()));
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    // After an error, the loop only runs once more than it had to.
    let _ = poll(&mut descriptors, timeout.as_ref());
    let _ = rustix::io::read(&shared.wakeup, &mut [0; 8]);
}

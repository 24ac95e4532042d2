//! Runs the passes of a copy, and prints their progress.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use hepto_config::paths::RunDirectory;
use hepto_k3s::State;
use hepto_sandbox::disk::{Mirror, Progress};
use hepto_status::format::bytes;

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A node that cannot start k3s may need the new disk to do so.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The states of a starting node that has not mounted its images yet.
const STATES_BEFORE_MOUNT: [State; 3] = [State::Acquiring, State::Waiting, State::Prepare];
/// After a pass that read less than this, another would not shorten the stop.
const SMALL_PASS_BYTES: u64 = 64 << 20;

/// Copies a running node until a pass no longer halves what is left.
pub fn converge(mirror: &mut Mirror, node: &RunDirectory) -> io::Result<()> {
    wait_for_mounts(node);
    let mut previous = u64::MAX;
    loop {
        let read = run(mirror, true)?;
        if read < SMALL_PASS_BYTES || read > previous / 2 {
            return Ok(());
        }
        previous = read;
    }
}

/// Lets a starting node mount its images. If a pass mounted them first, the node's applications
/// would stay down until that pass ends.
fn wait_for_mounts(node: &RunDirectory) {
    if !is_before_mount(node) {
        return;
    }
    eprintln!("Waiting for {} to finish starting.", node.node);
    let start = Instant::now();
    while start.elapsed() < MOUNT_TIMEOUT && is_before_mount(node) {
        thread::sleep(POLL_INTERVAL);
    }
}

fn is_before_mount(node: &RunDirectory) -> bool {
    let status = hepto_status::query_status(node).ok();
    let Some(k3s) = status.and_then(|status| status.k3s) else {
        return false;
    };
    STATES_BEFORE_MOUNT
        .iter()
        .any(|state| state.to_string() == k3s.state)
}

/// Runs one pass, and returns the size of the files that it read.
pub fn run(mirror: &mut Mirror, is_running: bool) -> io::Result<u64> {
    let state = if is_running { "runs" } else { "is stopped" };
    eprintln!("Copying while the node {state}.");
    let progress = &Progress::default();
    let read = thread::scope(|scope| {
        // Dropping the sender stops the thread.
        let (_sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            while receiver.recv_timeout(REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Some((done, total)) = progress.bytes() {
                    eprintln!("  {} of about {}", bytes(done), bytes(total));
                }
            }
        });
        mirror.update(is_running, progress)
    })?;
    eprintln!("  Verified {} of new and changed files.", bytes(read));
    Ok(read)
}

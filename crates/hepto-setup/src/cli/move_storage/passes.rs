//! Runs the passes of a copy, and prints their progress.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use hepto_sandbox::disk::{Mirror, Progress};
use hepto_status::format::bytes;

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// After a pass that read less than this, another would not shorten the stop.
const SMALL_PASS_BYTES: u64 = 64 << 20;

/// Copies a running node until a pass no longer halves what is left.
pub fn converge(mirror: &mut Mirror) -> io::Result<()> {
    let mut previous = u64::MAX;
    loop {
        let read = run(mirror, true)?;
        if read < SMALL_PASS_BYTES || read > previous / 2 {
            return Ok(());
        }
        previous = read;
    }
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

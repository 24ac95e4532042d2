//! The lock and the spool budget of the worker that captures for a round.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

/// The right to capture for the round.
pub(super) struct Leader {
    lock: File,
    pub shared: PathBuf,
    /// The room in the spools. `None` once the lock is released.
    free_bytes: Cell<Option<u64>>,
}

impl Leader {
    pub fn new(lock: File, shared: PathBuf, free_bytes: u64) -> Self {
        Self {
            lock,
            shared,
            free_bytes: Cell::new(Some(free_bytes)),
        }
    }

    pub fn is_leading(&self) -> bool {
        self.free_bytes.get().is_some()
    }

    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.get().unwrap_or(0)
    }

    /// Returns false if the spools have no room.
    pub fn reserve(&self, bytes: u64) -> bool {
        let left = self.free_bytes().checked_sub(bytes);
        self.free_bytes.update(|free| left.or(free));
        left.is_some()
    }

    /// Lets the other workers continue without a manifest. Open spools stay readable.
    pub fn resign(&self) {
        if self.free_bytes.take().is_some() {
            tracing::info!("each backup node gets its own capture, because the spool is full");
            let _ = fs::remove_dir_all(&self.shared);
            let _ = self.lock.unlock();
        }
    }

    /// Lets the other workers continue with what is in the shared directory.
    pub fn release(&self) -> io::Result<()> {
        self.free_bytes.set(None);
        self.lock.unlock()
    }
}

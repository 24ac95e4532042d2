//! Locks and wakeups for threads without an async runtime.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

/// Locks a mutex even if it is poisoned. The owner of the thread that panicked reports that.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes a thread that waits for sockets or a timeout.
#[derive(Debug)]
pub struct Wakeup(OwnedFd);

impl Wakeup {
    /// Creates one that is not pending.
    pub fn new() -> io::Result<Wakeup> {
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        Ok(Wakeup(eventfd(0, flags)?))
    }

    /// Ends the current wait, or else the next one.
    pub fn wake(&self) {
        // This fails only if the counter is full, and then the descriptor is readable.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    /// Blocks until a wakeup, a signal, the timeout, or until one of `sockets` is readable.
    pub fn wait(&self, sockets: &[BorrowedFd<'_>], timeout: Option<Duration>) {
        let descriptors = sockets.iter().copied().chain([self.0.as_fd()]);
        let mut watched: Vec<_> = descriptors
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .collect();
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        // After an error, the caller only checks its state once more than it had to.
        let _ = poll(&mut watched, timeout.as_ref());
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

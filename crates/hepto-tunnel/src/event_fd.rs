//! Notifications through an eventfd: shutdown, and session changes.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

/// Maximum time that an idle thread blocks.
const MAX_WAIT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// An eventfd. Once set, it stays readable until it is read.
pub(crate) struct EventFd {
    fd: OwnedFd,
    signaled: AtomicBool,
}

impl EventFd {
    pub(crate) fn new() -> io::Result<EventFd> {
        Ok(EventFd {
            fd: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            signaled: AtomicBool::new(false),
        })
    }

    /// Makes the descriptor readable. Idempotent.
    pub(crate) fn set(&self) {
        self.signaled.store(true, Ordering::Relaxed);
        // A non-blocking eventfd write only fails on a full counter, which is already readable.
        let _ = rustix::io::write(&self.fd, &1u64.to_ne_bytes());
    }

    /// Returns true if it was ever set, even if it has been read since. Makes no system call.
    pub(crate) fn is_set(&self) -> bool {
        self.signaled.load(Ordering::Relaxed)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Waits until it is set or `timeout` has elapsed. Returns true if it is set.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let mut fds = [PollFd::new(&self.fd, PollFlags::IN)];
        let timeout = Timespec {
            tv_sec: timeout.as_secs().cast_signed(),
            tv_nsec: timeout.subsec_nanos().into(),
        };
        // Treat EINTR as a timeout: every caller loops.
        poll(&mut fds, Some(&timeout)).is_ok_and(|ready| ready > 0)
    }

    /// Waits until `other` is readable or this is set. Returns after [`MAX_WAIT`] at the latest, so
    /// that an idle thread still updates its heartbeat.
    pub(crate) fn wait_readable(&self, other: BorrowedFd<'_>) {
        let mut fds = [
            PollFd::from_borrowed_fd(other, PollFlags::IN),
            PollFd::new(&self.fd, PollFlags::IN),
        ];
        // Treat EINTR as a spurious wakeup: the caller reads nothing and waits again.
        let _ = poll(&mut fds, Some(&MAX_WAIT));
    }
}

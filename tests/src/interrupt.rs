//! Catches Ctrl-C and the test runner's SIGTERM, so that a test can remove its cgroups and files.
#![allow(unsafe_code)] // sigaction(2) has no safe wrapper.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

static PENDING: AtomicBool = AtomicBool::new(false);

extern "C" fn set_pending(_signal: libc::c_int) {
    PENDING.store(true, Ordering::Relaxed);
}

/// Makes the next SIGINT or SIGTERM set [`is_pending`]. A second one terminates the process.
pub(crate) fn catch() {
    let flags = SaFlags::SA_RESTART | SaFlags::SA_RESETHAND;
    let action = SigAction::new(SigHandler::Handler(set_pending), flags, SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { sigaction(signal, &action) }.expect("both signals can be caught");
    }
}

/// Whether one of the signals has arrived.
pub(crate) fn is_pending() -> bool {
    PENDING.load(Ordering::Relaxed)
}

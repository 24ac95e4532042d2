//! Disks that take their time to sync, as memory cards do.
//!
//! Not every kernel has a delaying block device, so this process holds each `fsync` and `fdatasync` up (seccomp_unotify(2)).
#![allow(unsafe_code)] // The kernel's questions have no safe wrapper.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use libc::{c_int, seccomp_notif, seccomp_notif_resp};
use nix::errno::Errno;

use crate::seccomp::{self, ANSWER, IS, LOAD, NUMBER, instruction};

nix::ioctl_readwrite!(receive, b'!', 0, seccomp_notif);
nix::ioctl_readwrite!(send, b'!', 1, seccomp_notif_resp);

/// The disks of all that the calling thread starts from now on, for as long as the test runs.
#[derive(Debug)]
pub struct SlowDisks(Arc<OnceLock<Duration>>);

impl SlowDisks {
    /// They are as fast as ever yet.
    ///
    /// # Panics
    /// On a kernel before 5.5.
    #[must_use]
    pub fn prepare() -> SlowDisks {
        let mut filter = vec![instruction(LOAD, NUMBER, 0)];
        for call in [libc::SYS_fsync, libc::SYS_fdatasync] {
            filter.push(instruction(IS, call as u32, 1));
            filter.push(instruction(ANSWER, libc::SECCOMP_RET_USER_NOTIF, 0));
        }
        filter.push(instruction(ANSWER, libc::SECCOMP_RET_ALLOW, 0));
        let listener = seccomp::install(&mut filter, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER)
            .expect("a filter with a listener");
        let disks = SlowDisks(Arc::default());
        let delay = Arc::clone(&disks.0);
        thread::spawn(move || {
            loop {
                let call = next_call(listener);
                let delay = delay.get().copied().unwrap_or_default();
                thread::spawn(move || {
                    thread::sleep(delay);
                    let_through(listener, call);
                });
            }
        });
        disks
    }

    /// From now on each sync takes so much longer.
    pub fn slow_down(self, by: Duration) {
        self.0.get_or_init(|| by);
    }
}

fn next_call(listener: c_int) -> u64 {
    loop {
        // SAFETY: it is plain numbers, and the kernel wants them to be zero.
        let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the kernel fills what it is pointed to, which is of the request's type.
        match unsafe { receive(listener, &raw mut call) } {
            Ok(_) => return call.id,
            // A signal came, for this thread or the caller.
            Err(Errno::EINTR | Errno::ENOENT) => {}
            Err(error) => panic!("no sync is heard of any more: {error}"),
        }
    }
}

fn let_through(listener: c_int, id: u64) {
    let mut answer = seccomp_notif_resp {
        id,
        val: 0,
        error: 0,
        flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
    };
    // SAFETY: the kernel reads what it is pointed to, which is of the request's type. It fails where the caller has ended.
    let _ = unsafe { send(listener, &raw mut answer) };
}

//! The node notifies the systemd watchdog only while all of its threads make progress.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use hepto_tests::{Node, TIMEOUT, isolated_for, minutes, until};
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::new_lab;
use crate::notify_socket::notify_socket;

/// The watchdog timeout (`WATCHDOG_USEC`).
const PERIOD: Duration = Duration::from_secs(4);

#[test]
fn hung_thread_stops_watchdog_notifications() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let mut node = lab.nodes(&["mars"]).remove(0);
        let manager = notify_socket(&mut node);
        node.set_env("WATCHDOG_USEC", PERIOD.as_micros());
        node.start();
        for thread in [
            "hepto-node",
            "hepto-mesh",
            "hepto-tx",
            "hepto-rx",
            "hepto-timer",
        ] {
            assert!(
                is_notified(&manager, TIMEOUT),
                "{thread}: the watchdog is notified"
            );
            let stopped = StoppedThread::new(&node, thread);
            // The main thread reports the others.
            if thread != "hepto-node" {
                let is_report = |line: &str| line.contains("E-RUN-HUNG") && line.contains(thread);
                until(TIMEOUT, thread, || node.log().lines().any(is_report));
            }
            // Drain notifications in flight, until none arrives for most of a period.
            let start = Instant::now();
            while is_notified(&manager, PERIOD * 3 / 4) {
                assert!(
                    start.elapsed() < TIMEOUT,
                    "{thread} hangs, but notifications continue"
                );
            }
            stopped.resume();
        }
        assert!(is_notified(&manager, TIMEOUT), "notifications resume");
        node.shut_down();
    });
}

/// Whether a watchdog notification arrives within `timeout`.
fn is_notified(manager: &UnixDatagram, timeout: Duration) -> bool {
    let start = Instant::now();
    let mut buffer = [0; 4096];
    loop {
        let remaining = timeout.saturating_sub(start.elapsed());
        if remaining.is_zero() {
            return false;
        }
        manager
            .set_read_timeout(Some(remaining))
            .expect("a timeout");
        if let Ok(length) = manager.recv(&mut buffer)
            && buffer[..length].starts_with(b"WATCHDOG=1")
        {
            return true;
        }
    }
}

/// A thread stopped with ptrace to simulate a hang.
struct StoppedThread(Pid);

impl StoppedThread {
    fn new(node: &Node, name: &str) -> StoppedThread {
        let threads =
            fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node is running");
        let named = |entry: &fs::DirEntry| {
            fs::read_to_string(entry.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
        };
        let found = threads.flatten().find(named).expect("the thread exists");
        let id = found.file_name().into_string().expect("a number");
        let thread = Pid::from_raw(id.parse().expect("a number"));
        ptrace::seize(thread, ptrace::Options::empty()).expect("attach to the thread");
        ptrace::interrupt(thread).expect("the thread is traced");
        waitpid(thread, Some(WaitPidFlag::__WALL)).expect("the thread stops");
        StoppedThread(thread)
    }

    fn resume(self) {
        ptrace::detach(self.0, None).expect("the thread is traced");
    }
}

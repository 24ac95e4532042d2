//! Runs a program as on Linux 4.18: `linux-4-18 PROGRAM ARGUMENT…`. System calls and options that came later answer to it, and to
//! all that it starts, as they did there: they are unknown (seccomp(2)).
#![allow(unsafe_code)] // The call that shows it has no safe wrapper.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use hepto_tests::seccomp::{self, ANSWER, FROM, HAS, IS, LOAD, NUMBER, argument, instruction};
use libc::{c_int, c_long, sock_filter};

/// The first system call that came later. Its number counts on in the order of their coming, on each architecture.
const LATER: u32 = if cfg!(target_arch = "aarch64") {
    libc::SYS_rseq as u32 + 1
} else {
    335 // After rseq on x86-64.
};

fn refuse(error: c_int) -> sock_filter {
    instruction(ANSWER, libc::SECCOMP_RET_ERRNO | error as u32, 0)
}

/// Refuses a call by its second and third argument.
fn unless(call: c_long, second: u32, (test, third): (u32, u32), error: c_int) -> [sock_filter; 7] {
    [
        instruction(LOAD, NUMBER, 0),
        instruction(IS, call as u32, 5),
        instruction(LOAD, argument(1), 0),
        instruction(IS, second, 3),
        instruction(LOAD, argument(2), 0),
        instruction(test, third, 1),
        refuse(error),
    ]
}

fn filter() -> Vec<sock_filter> {
    let mut filter = vec![
        instruction(LOAD, NUMBER, 0),
        instruction(FROM, LATER, 1),
        refuse(libc::ENOSYS),
    ];
    for call in [libc::SYS_setsockopt, libc::SYS_getsockopt] {
        let options = [
            (libc::SOL_SOCKET, libc::SO_ZEROCOPY + 1),
            (libc::SOL_UDP, libc::UDP_SEGMENT + 1),
            (libc::SOL_NETLINK, libc::NETLINK_EXT_ACK + 1),
        ];
        for (level, later) in options {
            let later = (FROM, later as u32);
            filter.extend(unless(call, level as u32, later, libc::ENOPROTOOPT));
        }
    }
    // Bursts of UDP on a TUN, Linux 6.2.
    let bursts = (HAS, libc::TUN_F_USO4 | libc::TUN_F_USO6);
    let offload = libc::TUNSETOFFLOAD as u32;
    filter.extend(unless(libc::SYS_ioctl, offload, bursts, libc::EINVAL));
    filter.push(instruction(ANSWER, libc::SECCOMP_RET_ALLOW, 0));
    filter
}

fn be_old() -> io::Result<()> {
    seccomp::install(&mut filter(), 0)?;
    // SAFETY: it makes a descriptor at most.
    let answer = unsafe { libc::syscall(libc::SYS_pidfd_open, std::process::id(), 0) };
    match io::Error::last_os_error() {
        error if answer == -1 && error.raw_os_error() == Some(libc::ENOSYS) => Ok(()),
        _ => Err(io::Error::other("pidfd_open is still there")),
    }
}

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let Some(program) = words.next() else {
        eprintln!("linux-4-18 PROGRAM ARGUMENT...");
        return ExitCode::from(2);
    };
    let error = match be_old() {
        Ok(()) => Command::new(&program).args(words).exec(),
        Err(error) => error,
    };
    eprintln!("{}: {error}", program.display());
    ExitCode::FAILURE
}

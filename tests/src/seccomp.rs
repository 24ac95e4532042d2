//! Filters of system calls (seccomp(2)).
#![allow(unsafe_code)] // They have no safe wrapper.

use std::io;

use libc::{c_int, c_ulong, sock_filter, sock_fprog};
use nix::errno::Errno;

/// Where a filter finds a call's number (`struct seccomp_data`).
pub const NUMBER: u32 = 0;

/// Where it finds the lower half of an argument.
#[must_use]
pub const fn argument(index: u32) -> u32 {
    16 + 8 * index
}

/// Takes what stands at a place.
pub const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
/// Tests whether that is a value.
pub const IS: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
/// Tests whether it is at least that.
pub const FROM: u32 = libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K;
/// Tests whether it has any of these bits.
pub const HAS: u32 = libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K;
/// Says what becomes of the call.
pub const ANSWER: u32 = libc::BPF_RET | libc::BPF_K;

/// An instruction; a test that fails passes over `skip` of those that follow.
#[must_use]
pub fn instruction(code: u32, k: u32, skip: u8) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip,
        k,
    }
}

/// Holds the calling thread to a filter, and all that it starts. Gives a descriptor where `flags` ask for one.
///
/// # Errors
/// When the kernel refuses.
pub fn install(filter: &mut [sock_filter], flags: c_ulong) -> io::Result<c_int> {
    let program = sock_fprog {
        len: filter.len().try_into().map_err(io::Error::other)?,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: the program and its instructions live until the call returns; the kernel copies them.
    let answer = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        )
    };
    Ok(Errno::result(answer)? as c_int)
}

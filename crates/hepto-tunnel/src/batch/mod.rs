//! Many datagrams a system call: `sendmmsg` and `recvmmsg` behind safe types whose buffers are made once.
#![allow(unsafe_code)] // The kernel takes arrays of headers that point into one another.

mod inbox;
mod outbox;

use std::ptr;

use crate::control_message::{Control, empty_header};
use crate::socket_address::Name;

pub(crate) use inbox::{Inbox, SLOTS, Slice};
pub(crate) use outbox::{Flushed, Outbox, Refusal};

/// Messages a send. More saves no measurable time and costs latency.
pub(crate) const MESSAGES: usize = 64;

/// Largest UDP datagram, and the room for each that arrives.
pub(crate) const DATAGRAM: usize = 65_536;

/// The arrays that one call takes.
struct Frames {
    headers: Vec<libc::mmsghdr>,
    iovecs: Vec<libc::iovec>,
    names: Vec<Name>,
    controls: Vec<Control>,
}

impl Frames {
    fn new() -> Frames {
        let header = libc::mmsghdr {
            msg_hdr: empty_header(),
            msg_len: 0,
        };
        let iovec = libc::iovec {
            iov_base: ptr::null_mut(),
            iov_len: 0,
        };
        Frames {
            headers: vec![header; MESSAGES],
            iovecs: vec![iovec; MESSAGES],
            names: vec![Name::EMPTY; MESSAGES],
            controls: vec![Control::EMPTY; MESSAGES],
        }
    }

    /// Says how long the name and the control messages of `slot` are.
    fn size(&mut self, slot: usize, name: libc::socklen_t, control: usize) {
        let header = &mut self.headers[slot].msg_hdr;
        header.msg_namelen = name;
        header.msg_controllen = control as _;
        header.msg_iovlen = 1;
    }

    /// Points the first `count` headers at their parts, after the parts were written: what touches them later, before
    /// the call, would invalidate the pointers.
    fn link(&mut self, count: usize) -> *mut libc::mmsghdr {
        let names = self.names.as_mut_ptr();
        let iovecs = self.iovecs.as_mut_ptr();
        let controls = self.controls.as_mut_ptr();
        for (slot, header) in self.headers[..count].iter_mut().enumerate() {
            let header = &mut header.msg_hdr;
            // SAFETY: all four arrays have the same length, so `slot` is inside each.
            unsafe {
                header.msg_name = names.add(slot).cast();
                header.msg_iov = iovecs.add(slot);
                header.msg_control = controls.add(slot).cast();
            }
        }
        self.headers.as_mut_ptr()
    }
}

#[cfg(test)]
mod tests;

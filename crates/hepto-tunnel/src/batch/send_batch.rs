//! Batched send with `sendmmsg` and UDP GSO.
#![allow(unsafe_code)] // The system calls take arrays of headers with raw pointers.

use std::io;
use std::os::fd::AsRawFd;

use super::{MAX_MESSAGES, MessageArrays};
use crate::ecn;
use crate::pages::release_memory;
use crate::priority::SendPolicy;
use crate::socket::Socket;
use crate::socket_address::{Endpoint, SockAddr};

/// Maximum datagrams per GSO send. Kernels before 6.9 reject more.
const MAX_SEGMENTS: usize = 64;

/// Maximum size of a GSO send: it must be a valid datagram in both address families.
const MAX_BURST_BYTES: usize = 65_487;

/// Largest UDP payload that fits every IPv6 link: the minimum MTU of 1280, minus the headers.
const MIN_IPV6_PAYLOAD_BYTES: usize = 1280 - 48;

/// Maximum bursts per batch. A full batch must be flushed before more is added.
const MAX_BURSTS: usize = 4 * MAX_MESSAGES;

/// Outgoing datagrams, contiguous in one buffer so that those of equal size can share a GSO send.
pub(crate) struct SendBatch {
    bytes: Box<[u8]>,
    used: usize,
    bursts: Vec<Burst>,
    arrays: MessageArrays,
    policy: SendPolicy,
}

/// One `sendmmsg` message: `count` datagrams of `segment` bytes. The last may be shorter.
#[derive(Clone, Copy)]
struct Burst {
    start: usize,
    length: usize,
    segment: usize,
    count: usize,
    endpoint: Endpoint,
    /// ECN codepoint of all datagrams.
    mark: u8,
    policy: SendPolicy,
    /// False for a datagram that must be sent alone: one that is too long for GSO must not start a
    /// burst either.
    allow_gso: bool,
}

impl Burst {
    /// Returns false if the burst is full or ends with a shorter datagram.
    fn can_grow(&self) -> bool {
        self.allow_gso && self.count < MAX_SEGMENTS && self.length == self.count * self.segment
    }

    /// Returns true if this burst holds the overflow of `full`.
    fn continues(&self, full: &Burst) -> bool {
        full.allow_gso
            && full.length == full.count * full.segment
            && self.segment == full.segment
            && self.mark == full.mark
            && self.policy == full.policy
            && self.endpoint == full.endpoint
    }

    /// Returns true if a datagram of `length` bytes can be appended.
    fn accepts(&self, length: usize, endpoint: &Endpoint, mark: u8, policy: SendPolicy) -> bool {
        self.can_grow()
            && length <= self.segment
            && self.length + length <= MAX_BURST_BYTES.min(policy.max_burst_bytes)
            && self.policy == policy
            && self.endpoint == *endpoint
            && self.mark == mark
    }
}

/// Errors that occurred during a flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushResult {
    /// Number of datagrams that the kernel rejected.
    pub(crate) lost: u64,
    /// An endpoint whose local address no longer exists.
    pub(crate) unbound: Option<Endpoint>,
    /// Set if the kernel rejected a GSO send but accepted its datagrams individually.
    pub(crate) gso_error: Option<GsoError>,
}

/// The reason for a rejected GSO send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GsoError {
    /// The kernel or the egress interface does not support UDP GSO.
    Unsupported,
    /// Datagrams of this length exceed the egress MTU. The kernel fragments them when sent
    /// individually, but rejects them in a GSO send.
    TooLong(usize),
}

impl GsoError {
    /// EMSGSIZE always means too long. So does EINVAL until Linux 6.18, unless the datagrams fit
    /// every IPv6 link.
    fn from_error(error: &io::Error, segment: usize) -> Option<GsoError> {
        match error.raw_os_error() {
            Some(libc::EMSGSIZE) => Some(GsoError::TooLong(segment)),
            Some(libc::EINVAL) if segment > MIN_IPV6_PAYLOAD_BYTES => {
                Some(GsoError::TooLong(segment))
            }
            Some(libc::EINVAL | libc::EIO | libc::EOPNOTSUPP) => Some(GsoError::Unsupported),
            _ => None,
        }
    }
}

impl SendBatch {
    /// Creates a batch with a buffer of `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> SendBatch {
        SendBatch {
            bytes: vec![0; capacity].into_boxed_slice(),
            used: 0,
            bursts: Vec::with_capacity(MAX_BURSTS),
            arrays: MessageArrays::new(),
            policy: SendPolicy::UNSHAPED,
        }
    }

    /// Sets the policy for the datagrams that are added from now on.
    pub(crate) fn set_policy(&mut self, policy: SendPolicy) {
        self.policy = policy;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bursts.is_empty()
    }

    /// Releases the buffer's memory if the batch is empty.
    pub(crate) fn release_memory(&mut self) {
        if self.is_empty() {
            release_memory(&mut self.bytes);
        }
    }

    /// Returns true if a datagram of `length` bytes still fits.
    pub(crate) fn has_capacity(&self, length: usize) -> bool {
        self.used + length <= self.bytes.len() && self.bursts.len() < MAX_BURSTS
    }

    /// Returns the buffer into which to write the next datagram.
    pub(crate) fn spare_capacity(&mut self) -> &mut [u8] {
        &mut self.bytes[self.used..]
    }

    /// Commits the first `length` bytes of [`spare_capacity`](SendBatch::spare_capacity) as a
    /// datagram to `endpoint` with the ECN codepoint `mark`. With `allow_gso`, it may share a send
    /// with adjacent datagrams.
    pub(crate) fn push(&mut self, length: usize, endpoint: Endpoint, mark: u8, allow_gso: bool) {
        assert!(self.has_capacity(length), "the caller checked the capacity");
        match self.bursts.last_mut() {
            Some(last) if allow_gso && last.accepts(length, &endpoint, mark, self.policy) => {
                last.length += length;
                last.count += 1;
            }
            _ => self.bursts.push(Burst {
                start: self.used,
                length,
                segment: length,
                count: 1,
                endpoint,
                mark,
                policy: self.policy,
                allow_gso,
            }),
        }
        self.used += length;
    }

    /// Appends a copy of `message`, or drops it if the batch is full.
    pub(crate) fn write(&mut self, message: &[u8], endpoint: Endpoint) {
        if self.has_capacity(message.len()) {
            self.spare_capacity()[..message.len()].copy_from_slice(message);
            self.push(message.len(), endpoint, ecn::NOT_ECT, false);
        }
    }

    /// Like [`flush`](SendBatch::flush), but keeps the overflow of a full burst if it can still
    /// grow. The kernel's TSO packets are slightly larger than one GSO send, and the next one,
    /// which is usually queued already, continues this one.
    pub(crate) fn flush_full_bursts(&mut self, socket: &Socket) -> FlushResult {
        let rest = match &self.bursts[..] {
            [.., full, rest] if rest.can_grow() && rest.continues(full) => *rest,
            _ => return self.flush(socket),
        };
        self.bursts.pop();
        let outcome = self.flush(socket);
        let end = rest.start + rest.length;
        self.bytes.copy_within(rest.start..end, 0);
        self.used = rest.length;
        self.bursts.push(Burst { start: 0, ..rest });
        outcome
    }

    /// Sends everything and empties the batch. A datagram that the kernel rejects is dropped, as on
    /// any network; the rest are still sent.
    pub(crate) fn flush(&mut self, socket: &Socket) -> FlushResult {
        let mut outcome = FlushResult::default();
        let mut next = 0;
        while next < self.bursts.len() {
            match self.send_from(next, socket) {
                Ok(sent) => next += sent,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The link is stalled. Do not wait out the send timeout for each remaining burst.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    outcome.lost += self.bursts[next..]
                        .iter()
                        .map(|burst| burst.count as u64)
                        .sum::<u64>();
                    break;
                }
                Err(error) => {
                    self.retry(&self.bursts[next], &error, socket, &mut outcome);
                    next += 1;
                }
            }
        }
        self.bursts.clear();
        self.used = 0;
        outcome
    }

    /// Calls `sendmmsg` once, starting at burst `first`. Returns the number of bursts sent. An
    /// error refers to the first one.
    fn send_from(&mut self, first: usize, socket: &Socket) -> io::Result<usize> {
        let family = socket.family();
        let mut count = 0;
        for burst in self.bursts[first..].iter().take(MAX_MESSAGES) {
            let Some((name, length)) = SockAddr::encode(burst.endpoint.remote, family) else {
                if count == 0 {
                    return Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT));
                }
                break;
            };
            let arrays = &mut self.arrays;
            arrays.names[count] = name;
            arrays.iovecs[count] = libc::iovec {
                iov_base: self.bytes[burst.start..].as_ptr().cast_mut().cast(),
                iov_len: burst.length,
            };
            let segment = if burst.count > 1 {
                burst.segment as u16
            } else {
                0
            };
            let used = arrays.controls[count].fill(
                family,
                &burst.endpoint,
                burst.mark,
                segment,
                burst.policy.packet_mark,
            );
            arrays.set_lengths(count, length, used);
            count += 1;
        }
        let fd = socket.as_fd().as_raw_fd();
        let headers = self.arrays.link(count);
        // Use the raw system call: musl's wrapper calls `sendmsg` per message, because the headers'
        // padding might not be zero. `empty_header` zeroes it.
        // SAFETY: the first `count` headers point into `arrays` and `bytes`, which do not move
        // during the call.
        let sent =
            unsafe { libc::syscall(libc::SYS_sendmmsg, fd, headers, count as libc::c_uint, 0) };
        if sent < 0 {
            Err(io::Error::last_os_error())
        } else {
            Ok(sent as usize)
        }
    }

    /// Resends the datagrams of a rejected burst individually, if `error` suggests that this helps.
    fn retry(&self, burst: &Burst, error: &io::Error, socket: &Socket, outcome: &mut FlushResult) {
        let gso_error = if burst.count > 1 {
            GsoError::from_error(error, burst.segment)
        } else {
            None
        };
        if gso_error.is_none() && (burst.endpoint.local.is_none() || !is_local_address_error(error))
        {
            outcome.lost += burst.count as u64;
            return;
        }
        let bytes = &self.bytes[burst.start..burst.start + burst.length];
        let mut endpoint = burst.endpoint;
        let mut any_sent = false;
        for datagram in bytes.chunks(burst.segment) {
            let mut result = socket.send(datagram, &endpoint, burst.mark);
            if let Err(error) = &result
                && endpoint.local.is_some()
                && is_local_address_error(error)
            {
                outcome.unbound = Some(endpoint);
                endpoint.local = None;
                result = socket.send(datagram, &endpoint, burst.mark);
            }
            match result {
                Ok(()) => any_sent = true,
                Err(_) => outcome.lost += 1,
            }
        }
        if any_sent && endpoint == burst.endpoint {
            outcome.gso_error = gso_error.or(outcome.gso_error);
        }
    }

    #[cfg(test)]
    pub(super) fn bursts(&self) -> usize {
        self.bursts.len()
    }

    /// Simulates a kernel error on the first send.
    #[cfg(test)]
    pub(super) fn fail_first_send(&self, errno: i32, socket: &Socket, outcome: &mut FlushResult) {
        self.retry(
            &self.bursts[0],
            &io::Error::from_raw_os_error(errno),
            socket,
            outcome,
        );
    }
}

/// Returns true if our source address, or the route to the peer, may have been removed since the
/// peer last sent to it.
fn is_local_address_error(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::EADDRNOTAVAIL | libc::ENETUNREACH)
    )
}

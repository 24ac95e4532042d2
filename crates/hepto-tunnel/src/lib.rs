//! Userspace WireGuard: boringtun implements the protocol, this crate implements the I/O.
//!
//! Three OS threads share one peer table: `hepto-tx` moves packets from the TUN device to the
//! network, `hepto-rx` does the reverse, and `hepto-timer` ticks four times per second. Each runs
//! to completion, with no channels, no async runtime and no per-packet allocation. Non-WireGuard
//! datagrams on the UDP socket go to a sink that the caller provides.
//!
//! The crate never selects peers, starts a first handshake, resolves host names, or configures
//! addresses or routes. The caller requests these ([`Tunnel::set_peer`], [`Tunnel::handshake`]) or
//! they happen elsewhere. The only link it touches is its own TUN device, which it creates and
//! whose queue length it sets.
//!
//! Start reading at [`tunnel`], then `tx` and `rx`, then [`offload`], which is what makes it fast.
//! Only `protocol` and its submodules depend on boringtun.
//!
//! Terms: a *packet* is an inner IP packet, and a *datagram* is an outer UDP datagram. A *burst* is
//! several of either that cross the kernel boundary as one buffer (GSO). A *run* is a sequence of
//! consecutive packets of one peer within a batch. *Seal* and *open* are AEAD encryption and
//! decryption.

pub mod counter;
pub mod error;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
pub mod offload;
pub mod socket;
pub mod tun;
pub mod tunnel;

mod batch;
mod burst_probe;
mod control_message;
mod delay_probe;
mod echo;
mod ecn;
mod event_fd;
mod fragment;
mod heartbeat;
mod icmp;
mod idle;
mod liveness;
#[cfg(all(target_arch = "x86_64", any(target_env = "musl", test)))]
mod memcpy;
mod observer;
mod options;
mod packet;
mod packet_too_big;
mod padding;
mod pages;
mod path_mtu;
mod peer;
mod priority;
mod protocol;
mod queue;
mod relay;
mod rtt;
mod rx;
mod scheduling;
mod shared;
mod sink;
mod socket_address;
mod table;
mod timer;
mod traffic;
mod tun_writer;
mod tx;
mod unreachable;

pub use counter::Counters;
pub use delay_probe::DelaySample;
pub use error::Error;
pub use observer::{Observer, View};
pub use offload::capability::Offload;
pub use options::Options;
pub use peer::{PeerConfig, PeerReport};
pub use priority::{ClassBytes, ClassRule, Priorities};
pub use relay::{RelayReport, RelayRoute};
pub use sink::{Datagram, Sink};
pub use socket::{DatagramSender, Socket};
pub use tun::Tun;
pub use tunnel::Tunnel;

/// False if built with `without-crypto`, the benchmark's upper bound. hepto-node asserts that it is
/// true.
pub const ENCRYPTS: bool = cfg!(not(feature = "without-crypto"));

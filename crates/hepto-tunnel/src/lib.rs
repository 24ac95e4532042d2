//! Userspace WireGuard: boringtun does the protocol, this crate does the I/O.
//!
//! Three plain threads share one table of peers: `hepto-tx` carries packets from the TUN to the network, `hepto-rx`
//! carries them back, `hepto-timer` ticks four times a second. Each runs to completion: no channel, no async runtime,
//! and no allocation for a packet. What is not WireGuard on the UDP socket goes to a sink that the caller provides.
//!
//! What it never does: choose peers, start a first handshake by itself, name hosts, touch addresses or routes. All of
//! that is told to it ([`Tunnel::set_peer`], [`Tunnel::handshake`]) or done elsewhere. Of links it touches its own TUN
//! device alone: it makes it and sets its queue's length.
//!
//! Start reading at [`tunnel`], then `tx` and `rx`, then [`offload`], which is why it is fast. `protocol` and its parts
//! alone know boringtun.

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
mod burst_trial;
mod control_message;
mod delivery;
mod echo;
mod ecn;
mod event_fd;
mod fragment;
mod heartbeat;
mod icmp;
mod idle;
#[cfg(all(target_arch = "x86_64", any(target_env = "musl", test)))]
mod memcpy;
mod observer;
mod packet;
mod padding;
mod pages;
mod path_mtu;
mod peer;
mod protocol;
mod queue;
mod relay;
mod round_trip;
mod rx;
mod scheduling;
mod shared;
mod silence;
mod sink;
mod socket_address;
mod table;
mod timer;
mod too_big;
mod traffic;
mod tx;

pub use counter::Counters;
pub use error::Error;
pub use observer::{Observer, View};
pub use offload::capability::Offload;
pub use peer::{PeerConfig, PeerReport};
pub use relay::{RelayReport, RelayRoute};
pub use sink::{Datagram, Sink};
pub use socket::{Messenger, Socket};
pub use tun::Tun;
pub use tunnel::{Options, Tunnel};

/// False in a build of the benchmark's ceiling, which leaves the cipher out. hepto-node asserts that it is true.
pub const ENCRYPTS: bool = cfg!(not(feature = "without-crypto"));

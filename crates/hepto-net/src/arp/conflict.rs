//! Detects another machine that takes an IPv4 address of a running node, for example through a DHCP
//! lease (RFC 5227, 2.4).
//!
//! Every ARP request is broadcast and contains its sender's address, so detection is passive. After
//! a conflict the address is probed to find out when it is free again. The node keeps the address
//! throughout.
//!
//! This runs on the host's interface: the reply to a probe has no target IP address, so it would
//! not reach an ipvlan.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, bind, recvfrom};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, eth, send, socket_with};

use super::frame::{self, Mac};
use crate::settings::Uplink;
use crate::state::Link;

/// Interval between probes of an address in conflict.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A conflict expires after this long without a frame from the other machine. A sleeping phone
/// misses some probes.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(60);
/// Roughly the capacity of the socket's receive buffer.
const MAX_FRAMES_PER_POLL: usize = 256;

/// A node address that another machine also uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict {
    /// The node's address.
    pub address: Ipv4Addr,
    /// The other machine's MAC address.
    pub other_mac: Mac,
}

#[derive(Debug)]
struct Claimant {
    mac: Mac,
    last_seen: Instant,
    last_probe: Instant,
}

/// Monitors ARP traffic for conflicts, in the host's namespace.
#[derive(Debug)]
pub struct Conflicts {
    own: Vec<Ipv4Addr>,
    /// The MAC address of a macvlan; an ipvlan shares its parent's.
    own_mac: Option<Mac>,
    /// The interface index and its socket, which is `None` if it could not be opened.
    socket: Option<(u32, Option<OwnedFd>)>,
    claimants: BTreeMap<Ipv4Addr, Claimant>,
}

impl Conflicts {
    /// Monitors the static IPv4 addresses of `uplink`.
    pub fn new(uplink: &Uplink) -> Self {
        let own = uplink.addresses.iter().filter_map(|net| match net.addr() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        Conflicts {
            own: own.collect(),
            own_mac: uplink.mac.map(Mac),
            socket: None,
            claimants: BTreeMap::new(),
        }
    }

    /// Reads the frames received since the last call and returns the new conflicts. Does not block;
    /// call it about once per second.
    pub fn poll(&mut self, parent: Option<&Link>, now: Instant) -> Vec<Conflict> {
        let parent = if self.own.is_empty() { None } else { parent };
        let Some((index, mac)) = parent.and_then(|link| Some((link.index, Mac(link.mac?)))) else {
            self.socket = None;
            self.claimants.clear();
            return Vec::new();
        };
        self.socket.take_if(|(bound, _)| *bound != index);
        let (_, Some(socket)) = self.socket.get_or_insert_with(|| {
            let opened = open(index).inspect_err(
                |error| tracing::debug!(%error, "cannot monitor for IPv4 address conflicts"),
            );
            (index, opened.ok())
        }) else {
            return Vec::new();
        };
        let mut new = Vec::new();
        for (address, other_mac) in senders(socket, index) {
            if !self.own.contains(&address) || other_mac == mac || Some(other_mac) == self.own_mac {
                continue;
            }
            let known = self.claimants.entry(address).or_insert_with(|| {
                new.push(Conflict { address, other_mac });
                Claimant {
                    mac: other_mac,
                    last_seen: now,
                    last_probe: now,
                }
            });
            known.mac = other_mac;
            known.last_seen = now;
        }
        self.claimants
            .retain(|_, other_mac| now < other_mac.last_seen + CONFLICT_TIMEOUT);
        for (address, other_mac) in &mut self.claimants {
            if now >= other_mac.last_probe + PROBE_INTERVAL {
                other_mac.last_probe = now;
                // A failed send is treated like an unanswered probe.
                let _ = send(&*socket, &frame::probe(mac, *address), SendFlags::empty());
            }
        }
        new
    }

    /// Returns the conflicts that have not expired.
    pub fn active(&self) -> impl Iterator<Item = Conflict> {
        self.claimants.iter().map(|(address, other_mac)| Conflict {
            address: *address,
            other_mac: other_mac.mac,
        })
    }
}

/// Opens a socket for the ARP frames of one interface (packet(7)).
fn open(index: u32) -> io::Result<OwnedFd> {
    let interface = getifaddrs()?
        .filter_map(|entry| entry.address?.as_link_addr().copied())
        .find(|link| link.ifindex() == index as usize)
        .ok_or(io::ErrorKind::NotFound)?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        flags,
        Some(eth::ARP),
    )?;
    bind(socket.as_raw_fd(), &interface)?;
    Ok(socket)
}

/// Returns the senders of the queued frames. After the interface goes down, the socket returns one
/// error, and receives again once it is up.
fn senders(socket: &OwnedFd, index: u32) -> impl Iterator<Item = (Ipv4Addr, Mac)> {
    let next = move || {
        let mut bytes = [0; frame::LENGTH];
        let (length, from) = recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut bytes).ok()?;
        // The socket also receives the interface's VLANs, which may use the same addresses.
        let is_other_network = from.is_some_and(|from| {
            from.ifindex() != index as usize || from.pkttype() == libc::PACKET_OTHERHOST
        });
        let sender = if is_other_network {
            None
        } else {
            frame::sender(&bytes[..length])
        };
        Some(sender)
    };
    std::iter::from_fn(next).take(MAX_FRAMES_PER_POLL).flatten()
}

//! Another machine that takes an IPv4 address of a running node, as when the router hands it out (RFC 5227, 2.4).
//!
//! Whoever uses an address names it in each ARP request, and those go to all. So nothing is sent until one is heard. From then on the
//! address is probed, to learn when it is free again. The node keeps it all the while.
//!
//! All of it happens on the host's interface: the answer to a probe names no address, and so would find no ipvlan.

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

/// Between two probes of an address that another machine has.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Without a word of that machine, after which the address counts as free. A telephone that sleeps misses some probes.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Frames that one look reads at most: about as many as a socket holds.
const FRAMES: usize = 256;

/// An address of the node's, and another machine that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict {
    /// The address.
    pub address: Ipv4Addr,
    /// The other machine's hardware address.
    pub rival: Mac,
}

#[derive(Debug)]
struct Rival {
    mac: Mac,
    heard: Instant,
    probed: Instant,
}

/// Listens for conflicts, in the host's namespace.
#[derive(Debug)]
pub struct Conflicts {
    own: Vec<Ipv4Addr>,
    /// A macvlan's hardware address; an ipvlan has its parent's.
    own_mac: Option<Mac>,
    /// The index of the interface, and its socket unless the kernel refused one.
    socket: Option<(u32, Option<OwnedFd>)>,
    rivals: BTreeMap<Ipv4Addr, Rival>,
}

impl Conflicts {
    /// None is known yet.
    pub fn new(uplink: &Uplink) -> Self {
        let own = uplink.addresses.iter().filter_map(|net| match net.addr() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        Conflicts {
            own: own.collect(),
            own_mac: uplink.mac.map(Mac),
            socket: None,
            rivals: BTreeMap::new(),
        }
    }

    /// Reads what was heard on the host's interface since the last look; gives the conflicts that are new. Never waits: to be called
    /// about once a second.
    pub fn look(&mut self, parent: Option<&Link>, now: Instant) -> Vec<Conflict> {
        let parent = parent.filter(|_| !self.own.is_empty());
        let Some((index, mac)) = parent.and_then(|link| Some((link.index, Mac(link.mac?)))) else {
            self.socket = None;
            self.rivals.clear();
            return Vec::new();
        };
        self.socket.take_if(|(bound, _)| *bound != index);
        let (_, Some(socket)) = self.socket.get_or_insert_with(|| {
            let opened = open(index).inspect_err(
                |error| tracing::debug!(%error, "conflicts of IPv4 addresses are not listened for"),
            );
            (index, opened.ok())
        }) else {
            return Vec::new();
        };
        let mut new = Vec::new();
        for (address, rival) in senders(socket, index) {
            if !self.own.contains(&address) || rival == mac || Some(rival) == self.own_mac {
                continue;
            }
            let known = self.rivals.entry(address).or_insert_with(|| {
                new.push(Conflict { address, rival });
                Rival {
                    mac: rival,
                    heard: now,
                    probed: now,
                }
            });
            (known.mac, known.heard) = (rival, now);
        }
        self.rivals
            .retain(|_, rival| now < rival.heard + FORGET_AFTER);
        for (address, rival) in &mut self.rivals {
            if now >= rival.probed + PROBE_INTERVAL {
                rival.probed = now;
                // What cannot be sent is not answered either.
                let _ = send(&*socket, &frame::probe(mac, *address), SendFlags::empty());
            }
        }
        new
    }

    /// Those that stand.
    pub fn standing(&self) -> impl Iterator<Item = Conflict> {
        self.rivals.iter().map(|(address, rival)| Conflict {
            address: *address,
            rival: rival.mac,
        })
    }
}

/// A socket for the ARP frames of one interface (packet(7)).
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

/// Who has spoken, by the frames that wait. An interface that went down gives one error, and frames again when it is up.
fn senders(socket: &OwnedFd, index: u32) -> impl Iterator<Item = (Ipv4Addr, Mac)> {
    let next = move || {
        let mut bytes = [0; frame::LENGTH];
        let (length, from) = recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut bytes).ok()?;
        // The VLANs of an interface are heard too: they are other networks, which may have the same addresses.
        let is_elsewhere = from.is_some_and(|from| {
            from.ifindex() != index as usize || from.pkttype() == libc::PACKET_OTHERHOST
        });
        Some(frame::sender(&bytes[..length]).filter(|_| !is_elsewhere))
    };
    std::iter::from_fn(next).take(FRAMES).flatten()
}

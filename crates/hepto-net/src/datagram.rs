//! Unfragmented UDP datagrams on a port that may already be bound, for probing the path MTU.
//!
//! A raw socket sends with its own UDP header and receives a copy of incoming packets that pass the
//! firewall. A running node's port can therefore be probed from the same network position: a
//! gateway cannot distinguish the probes from the node's own traffic.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};

use crate::echo::{checksum, set_socket_option};

const UDP_HEADER: usize = 8;
const UDP: u8 = 17;

/// A raw UDP socket on one local port, either connected to one address or receive-only.
#[derive(Debug)]
pub struct RawUdpSocket {
    socket: UdpSocket,
    /// Binds the port if it is free, so that the kernel sends no ICMP port unreachable. Never read.
    _reservation: Option<UdpSocket>,
    port: u16,
    local: IpAddr,
    remote: Option<SocketAddr>,
}

impl RawUdpSocket {
    /// Connects `port` (0: any free port) in the calling thread's namespace to `remote`. Only
    /// datagrams that start with `magic` are received, so other traffic on the port causes no
    /// wakeups.
    ///
    /// # Errors
    /// CAP_NET_RAW is missing, there is no route, or the kernel lacks the address family.
    pub fn open(port: u16, remote: SocketAddr, magic: [u8; 2]) -> io::Result<RawUdpSocket> {
        let mut raw = RawUdpSocket::listen(port, remote.is_ipv6(), magic)?;
        raw.socket.connect(SocketAddr::new(remote.ip(), 0))?;
        raw.local = raw.socket.local_addr()?.ip();
        raw.remote = Some(remote);
        Ok(raw)
    }

    /// Receives datagrams of one address family on `port`, from any source.
    ///
    /// # Errors
    /// As [`RawUdpSocket::open`].
    pub fn listen(port: u16, v6: bool, magic: [u8; 2]) -> io::Result<RawUdpSocket> {
        let any = any(v6);
        // If the port is in use, the running node has bound it.
        let reservation = match UdpSocket::bind((any, port)) {
            Ok(reservation) => Some(reservation),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
            Err(error) => return Err(error),
        };
        let port = match &reservation {
            Some(reservation) => reservation.local_addr()?.port(),
            None => port,
        };
        let family = if v6 {
            AddressFamily::INET6
        } else {
            AddressFamily::INET
        };
        let socket = socket_with(
            family,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(ipproto::UDP),
        )?;
        // Never fragment locally, and ignore the cached path MTU.
        if v6 {
            sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?
        } else {
            sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?
        }
        attach_filter(&socket, v6, port, magic)?;
        Ok(RawUdpSocket {
            // As in `echo`: a raw socket uses the same send and receive calls.
            socket: UdpSocket::from(socket),
            _reservation: reservation,
            port,
            local: any,
            remote: None,
        })
    }

    /// The local port, also if the kernel chose it.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends `payload` as one datagram.
    ///
    /// # Errors
    /// `EMSGSIZE` if it exceeds the link's MTU; `ConnectionRefused` if an earlier datagram hit a
    /// closed port.
    pub fn send(&self, payload: &[u8]) -> io::Result<()> {
        let remote = self.remote.ok_or(io::ErrorKind::NotConnected)?;
        let length = u16::try_from(UDP_HEADER + payload.len())
            .map_err(|_| io::Error::from_raw_os_error(libc::EMSGSIZE))?;
        let mut datagram = Vec::with_capacity(length.into());
        datagram.extend(self.port.to_be_bytes());
        datagram.extend(remote.port().to_be_bytes());
        datagram.extend(length.to_be_bytes());
        datagram.extend([0, 0]);
        datagram.extend(payload);
        let sum = match sum(self.local, remote.ip(), &datagram) {
            // Zero means "no checksum" (RFC 768).
            0 => u16::MAX,
            sum => sum,
        };
        datagram[6..8].copy_from_slice(&sum.to_be_bytes());
        self.socket.send(&datagram).map(drop)
    }

    /// Returns the next datagram and its source, or `None` after `timeout`.
    ///
    /// # Errors
    /// `ConnectionRefused` if the remote port is closed; `EMSGSIZE` if a router reported a packet
    /// as too big.
    pub fn receive(&self, timeout: Duration) -> io::Result<Option<(SocketAddr, Vec<u8>)>> {
        let deadline = Instant::now() + timeout;
        let mut packet = vec![0; 65_536];
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(None);
            }
            self.socket.set_read_timeout(Some(remaining))?;
            let (length, from) = match self.socket.recv_from(&mut packet) {
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let datagram = match from {
                // A raw IPv4 socket includes the IP header.
                SocketAddr::V4(_) => &packet[(usize::from(packet[0] & 15) * 4).min(length)..length],
                SocketAddr::V6(_) => &packet[..length],
            };
            let Some((header, payload)) = datagram.split_first_chunk::<UDP_HEADER>() else {
                continue;
            };
            let port = u16::from_be_bytes([header[0], header[1]]);
            let from = SocketAddr::new(from.ip(), port);
            if self.remote.is_none_or(|remote| remote == from) {
                return Ok(Some((from, payload.to_vec())));
            }
        }
    }
}

fn any(v6: bool) -> IpAddr {
    if v6 {
        std::net::Ipv6Addr::UNSPECIFIED.into()
    } else {
        std::net::Ipv4Addr::UNSPECIFIED.into()
    }
}

/// The checksum over the pseudo-header and the datagram (RFC 768, RFC 8200 §8.1).
fn sum(from: IpAddr, to: IpAddr, datagram: &[u8]) -> u16 {
    let octets = |address: IpAddr| match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    };
    let length = u32::try_from(datagram.len()).unwrap_or(u32::MAX);
    let mut bytes = [octets(from), octets(to)].concat();
    bytes.extend(length.to_be_bytes());
    bytes.extend([0, 0, 0, UDP]);
    bytes.extend(datagram);
    checksum(&bytes)
}

/// Accepts only datagrams to `port` that start with `magic` (socket(7), SO_ATTACH_FILTER).
fn attach_filter(socket: &OwnedFd, v6: bool, port: u16, magic: [u8; 2]) -> io::Result<()> {
    let instruction = |code: u32, k: u32| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    };
    // For IPv4 the filter also sees the IP header, whose first byte holds its length in words.
    let load = if v6 {
        libc::BPF_LD | libc::BPF_H | libc::BPF_ABS
    } else {
        libc::BPF_LD | libc::BPF_H | libc::BPF_IND
    };
    // If equal, skip the next instruction, which drops the packet.
    let equals = |k: u16| libc::sock_filter {
        jt: 1,
        ..instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, k.into())
    };
    let drop = instruction(libc::BPF_RET | libc::BPF_K, 0);
    let mut instructions = [
        instruction(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 0),
        instruction(load, 2),
        equals(port),
        drop,
        instruction(load, UDP_HEADER as u32),
        equals(u16::from_be_bytes(magic)),
        drop,
        instruction(libc::BPF_RET | libc::BPF_K, u32::MAX),
    ];
    let program = libc::sock_fprog {
        len: instructions.len() as u16,
        filter: instructions.as_mut_ptr(),
    };
    set_socket_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_verifies_to_zero() {
        let from = IpAddr::from([192, 0, 2, 1]);
        let to = IpAddr::from([192, 0, 2, 2]);
        let mut datagram = vec![0x10, 0, 0x20, 0, 0, 11, 0, 0, 1, 2, 3];
        let sum = sum(from, to, &datagram);
        datagram[6..8].copy_from_slice(&sum.to_be_bytes());
        assert_eq!(super::sum(from, to, &datagram), 0);
        assert_ne!(sum, 0);
    }
}

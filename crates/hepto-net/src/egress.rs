//! Checks whether a network allows outbound UDP, without needing a responsive peer. Like
//! traceroute, it sends datagrams and pings with increasing hop limits and compares the ICMP time
//! exceeded messages (RFC 792, RFC 4443).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt;

use crate::echo::{self, Echo};

/// The first hop is the home's router, and the next few are the ISP's.
const MAX_HOPS: u8 = 8;
/// Routers rate-limit ICMP errors, so unanswered probes are sent again.
const ROUNDS: usize = 2;
/// The time to wait for responses in each round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a UDP egress check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UdpEgress {
    /// Datagrams leave the home, so an unresponsive peer is not caused by this network.
    Open,
    /// Pings get further than datagrams.
    Blocked {
        /// The last router that datagrams reach.
        at: Option<IpAddr>,
    },
    /// Nothing beyond the home's router responds, to either UDP or pings.
    NoResponse,
    /// There are too few responses to decide.
    Unknown,
}

/// Probes the path from the calling thread's namespace to `to`. Blocks for a few seconds.
///
/// # Errors
/// CAP_NET_RAW is missing, there is no route, or the kernel lacks the address family.
pub fn probe_udp_egress(to: SocketAddr) -> io::Result<UdpEgress> {
    let mut probe = Probe::open(to)?;
    for _ in 0..ROUNDS {
        probe.send();
        probe.receive()?;
    }
    Ok(probe.responses.classify())
}

/// The responding routers, by hop limit.
#[derive(Debug, Default)]
struct Responses {
    datagrams: BTreeMap<u8, IpAddr>,
    pings: BTreeMap<u8, IpAddr>,
    /// A datagram reached the destination, which returned port unreachable.
    arrived: bool,
    /// The destination answered a ping.
    alive: bool,
}

impl Responses {
    fn classify(&self) -> UdpEgress {
        let last = |responses: &BTreeMap<u8, IpAddr>| {
            responses.last_key_value().map_or(0, |(hop, _)| *hop)
        };
        let datagrams = last(&self.datagrams);
        let pings = last(&self.pings);
        let at = self.datagrams.get(&datagrams).copied();
        // A difference of one hop may be a router that only answers pings.
        let is_behind = pings >= datagrams + 2;
        match at {
            _ if self.arrived => UdpEgress::Open,
            at if is_behind => UdpEgress::Blocked { at },
            Some(router) if datagrams > 1 && is_public(router) => UdpEgress::Open,
            _ if datagrams <= 1 && pings <= 1 && !self.alive => UdpEgress::NoResponse,
            _ => UdpEgress::Unknown,
        }
    }
}

/// Whether a router with this address is certainly outside the home or company network.
fn is_public(router: IpAddr) -> bool {
    match router {
        // Also excludes the CGNAT range (RFC 6598).
        IpAddr::V4(v4) => {
            !(v4.is_private() || v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64)
        }
        IpAddr::V6(v6) => !v6.is_unique_local() && !v6.is_unicast_link_local(),
    }
}

struct Probe {
    to: SocketAddr,
    /// Sends pings and receives all ICMP messages.
    icmp: UdpSocket,
    /// One socket per hop limit, identified by its port.
    udp: Vec<UdpSocket>,
    ports: Vec<u16>,
    responses: Responses,
}

impl Probe {
    fn open(to: SocketAddr) -> io::Result<Probe> {
        let any: IpAddr = match to {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let icmp = echo::raw(to.ip())?;
        let mut udp = Vec::new();
        let mut ports = Vec::new();
        for hop in 1..=MAX_HOPS {
            let socket = UdpSocket::bind((any, 0))?;
            set_hops(&socket, to.ip(), hop)?;
            ports.push(socket.local_addr()?.port());
            udp.push(socket);
        }
        Ok(Probe {
            to,
            icmp,
            udp,
            ports,
            responses: Responses::default(),
        })
    }

    /// Sends datagrams first, so that a router's rate limit drops the responses to pings instead.
    fn send(&mut self) {
        for (hop, socket) in (1..).zip(&self.udp) {
            if !self.responses.datagrams.contains_key(&hop) {
                // A failed send is treated like an unanswered probe.
                let _ = socket.send_to(b"hepto", self.to);
            }
        }
        for hop in 1..=MAX_HOPS {
            if !self.responses.pings.contains_key(&hop)
                && set_hops(&self.icmp, self.to.ip(), hop).is_ok()
            {
                let ping = echo::packet(Echo::new(self.to.ip()), self.label(hop));
                let _ = self.icmp.send_to(&ping, SocketAddr::new(self.to.ip(), 0));
            }
        }
    }

    /// The identifier and sequence number of a ping.
    fn label(&self, hop: u8) -> [u8; 4] {
        let [high, low] = self.ports[0].to_be_bytes();
        [high, low, 0, hop]
    }

    fn receive(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + ROUND_TIMEOUT;
        let mut packet = [0; 1500];
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            self.icmp.set_read_timeout(Some(remaining))?;
            match self.icmp.recv_from(&mut packet) {
                Ok((length, from)) => self.handle_icmp(&packet[..length], from.ip()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                // The socket is unconnected, so the only expected error is a signal.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn handle_icmp(&mut self, packet: &[u8], from: IpAddr) {
        let Some(message) = IcmpMessage::parse(packet, self.to.is_ipv6()) else {
            return;
        };
        let hop_of = |port: u16| {
            let at = self.ports.iter().position(|own| *own == port)?;
            u8::try_from(at + 1).ok()
        };
        match message {
            IcmpMessage::EchoReply(label) => self.responses.alive |= label == self.label(label[3]),
            IcmpMessage::TimeExceeded(QuotedProbe::Ping(label))
                if label == self.label(label[3]) =>
            {
                self.responses.pings.insert(label[3], from);
            }
            IcmpMessage::TimeExceeded(QuotedProbe::Datagram(port)) => {
                self.responses
                    .datagrams
                    .extend(hop_of(port).map(|hop| (hop, from)));
            }
            IcmpMessage::PortUnreachable(QuotedProbe::Datagram(port)) => {
                self.responses.arrived |= from == self.to.ip() && hop_of(port).is_some();
            }
            IcmpMessage::TimeExceeded(QuotedProbe::Ping(_))
            | IcmpMessage::PortUnreachable(QuotedProbe::Ping(_)) => {}
        }
    }
}

/// The ICMP messages that the probe evaluates.
#[derive(Debug, PartialEq, Eq)]
enum IcmpMessage {
    /// The echo reply with this label.
    EchoReply([u8; 4]),
    /// The hop limit ran out in transit.
    TimeExceeded(QuotedProbe),
    /// The destination port is closed.
    PortUnreachable(QuotedProbe),
}

/// The probe that an ICMP error quotes.
#[derive(Debug, PartialEq, Eq)]
enum QuotedProbe {
    /// A datagram from this port.
    Datagram(u16),
    /// A ping with this label.
    Ping([u8; 4]),
}

impl IcmpMessage {
    fn parse(packet: &[u8], v6: bool) -> Option<IcmpMessage> {
        // A raw IPv4 socket includes the IP header.
        let icmp = if v6 {
            packet
        } else {
            packet.get(header_length(packet)?..)?
        };
        let (head, quoted) = icmp.split_first_chunk::<8>()?;
        let label = [head[4], head[5], head[6], head[7]];
        match (v6, head[0], head[1]) {
            (false, 0, _) | (true, 129, _) => Some(IcmpMessage::EchoReply(label)),
            (false, 11, 0) | (true, 3, 0) => {
                QuotedProbe::parse(quoted, v6).map(IcmpMessage::TimeExceeded)
            }
            (false, 3, 3) | (true, 1, 4) => {
                QuotedProbe::parse(quoted, v6).map(IcmpMessage::PortUnreachable)
            }
            _ => None,
        }
    }
}

impl QuotedProbe {
    fn parse(quoted: &[u8], v6: bool) -> Option<QuotedProbe> {
        let (protocol, header_length) = if v6 {
            (*quoted.get(6)?, 40)
        } else {
            (*quoted.get(9)?, header_length(quoted)?)
        };
        let inner = quoted.get(header_length..)?.first_chunk::<8>()?;
        match (protocol, inner[0]) {
            (17, _) => Some(QuotedProbe::Datagram(u16::from_be_bytes([
                inner[0], inner[1],
            ]))),
            (1, 8) | (58, 128) => Some(QuotedProbe::Ping([inner[4], inner[5], inner[6], inner[7]])),
            _ => None,
        }
    }
}

/// The length of an IPv4 header, in bytes.
fn header_length(packet: &[u8]) -> Option<usize> {
    Some(usize::from(packet.first()? & 15) * 4)
}

fn set_hops(socket: impl AsFd, to: IpAddr, hops: u8) -> io::Result<()> {
    match to {
        IpAddr::V4(_) => sockopt::set_ip_ttl(socket, hops.into())?,
        IpAddr::V6(_) => sockopt::set_ipv6_unicast_hops(socket, Some(hops))?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Classifies a path by the last hops that responded to datagrams and to pings.
    fn classified(datagrams: u8, pings: u8) -> UdpEgress {
        let router = |hop: u8| match hop {
            1 => IpAddr::from([192, 168, 1, 1]),
            hop => IpAddr::from([203, 0, 113, hop]),
        };
        let until = |last: u8| (1..=last).map(|hop| (hop, router(hop))).collect();
        let responses = Responses {
            datagrams: until(datagrams),
            pings: until(pings),
            ..Responses::default()
        };
        responses.classify()
    }

    #[test]
    fn udp_is_blocked_where_pings_get_further() {
        let router = IpAddr::from([192, 168, 1, 1]);
        assert_eq!(classified(1, 6), UdpEgress::Blocked { at: Some(router) });
        assert_eq!(classified(0, 6), UdpEgress::Blocked { at: None });
        assert_eq!(classified(5, 6), UdpEgress::Open);
        assert_eq!(
            classified(6, 0),
            UdpEgress::Open,
            "pings alone may be dropped"
        );
        assert_eq!(classified(1, 2), UdpEgress::Unknown);
        assert_eq!(classified(1, 1), UdpEgress::NoResponse);
        assert_eq!(classified(0, 0), UdpEgress::NoResponse);
    }

    #[test]
    fn private_routers_do_not_prove_egress() {
        let routers = [[10, 0, 0, 1], [10, 9, 0, 1], [100, 64, 0, 1]].map(IpAddr::from);
        let mut responses = Responses {
            datagrams: (1..).zip(routers).collect(),
            pings: (1..).zip(routers).collect(),
            ..Responses::default()
        };
        assert_eq!(responses.classify(), UdpEgress::Unknown);
        responses.arrived = true;
        assert_eq!(responses.classify(), UdpEgress::Open);
    }

    #[test]
    fn time_exceeded_identifies_the_probe() {
        let mut v4 = vec![0x45; 20];
        v4.extend([11, 0, 0, 0, 0, 0, 0, 0]);
        let mut inner = vec![0x45; 20];
        inner[9] = 17;
        v4.extend(&inner);
        v4.extend([0x12, 0x34, 0xca, 0x6c, 0, 13, 0, 0]);
        assert_eq!(
            IcmpMessage::parse(&v4, false),
            Some(IcmpMessage::TimeExceeded(QuotedProbe::Datagram(0x1234)))
        );
        for length in 0..v4.len() {
            assert_eq!(
                IcmpMessage::parse(&v4[..length], false),
                None,
                "cut to {length}"
            );
        }
        let mut v6 = vec![3, 0, 0, 0, 0, 0, 0, 0];
        let mut inner = vec![0x60; 40];
        inner[6] = 58;
        v6.extend(&inner);
        v6.extend([128, 0, 0, 0, 1, 2, 0, 5]);
        assert_eq!(
            IcmpMessage::parse(&v6, true),
            Some(IcmpMessage::TimeExceeded(QuotedProbe::Ping([1, 2, 0, 5])))
        );
        for length in 0..v6.len() {
            assert_eq!(
                IcmpMessage::parse(&v6[..length], true),
                None,
                "cut to {length}"
            );
        }
    }
}

//! The sockets of a joining machine: one per member, connected, so that ICMP errors can be
//! attributed to an address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::wire::REQUEST_LENGTH;

/// The last thing that happened when one address was contacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContactOutcome {
    /// The request could not be sent: there is no route or no source address for it.
    NoRoute,
    /// Nothing came back.
    NoResponse,
    /// ICMP port unreachable: the host is up, and nothing listens on the port.
    PortClosed,
    /// Another ICMP error, such as "administratively prohibited".
    Rejected,
    /// A member that knows the invitation responded.
    Responded,
}

struct Contact {
    address: SocketAddr,
    /// `None` until there is a route to the address.
    socket: Option<UdpSocket>,
    outcome: ContactOutcome,
}

impl Contact {
    /// Connects, or reconnects if the kernel now picks another source address. A connected socket
    /// keeps its source, which is the wrong one while the uplink's IPv6 address is tentative.
    fn refresh_socket(&mut self) {
        let source = |socket: &UdpSocket| socket.local_addr().ok().map(|address| address.ip());
        if self.outcome != ContactOutcome::Responded
            && let Ok(socket) = connect(self.address)
            && self.socket.as_ref().map(source) != Some(source(&socket))
        {
            self.socket = Some(socket);
            self.outcome = ContactOutcome::NoResponse;
        }
    }

    fn send(&mut self, datagram: &[u8]) {
        if let Some(Err(error)) = self.socket.as_ref().map(|socket| socket.send(datagram)) {
            self.record_error(&error);
        }
    }

    fn receive(&mut self) -> Option<Vec<u8>> {
        let mut buffer = [0; REQUEST_LENGTH];
        match self.socket.as_ref()?.recv(&mut buffer) {
            Ok(length) => return Some(buffer[..length].to_vec()),
            Err(error) => self.record_error(&error),
        }
        None
    }

    fn record_error(&mut self, error: &io::Error) {
        self.outcome = match error.kind() {
            _ if self.outcome == ContactOutcome::Responded => return,
            ErrorKind::WouldBlock | ErrorKind::Interrupted => return,
            ErrorKind::ConnectionRefused => ContactOutcome::PortClosed,
            _ => ContactOutcome::Rejected,
        };
    }
}

fn connect(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(address)?;
    Ok(socket)
}

/// All addresses that a joining machine tries.
pub(super) struct Contacts(Vec<Contact>);

impl Contacts {
    pub fn new(addresses: &[SocketAddr]) -> Self {
        let contact = |address: &SocketAddr| Contact {
            address: *address,
            socket: None,
            outcome: ContactOutcome::NoRoute,
        };
        Self(addresses.iter().map(contact).collect())
    }

    pub fn send_to_all(&mut self, datagram: &[u8]) {
        for contact in &mut self.0 {
            contact.refresh_socket();
            contact.send(datagram);
        }
    }

    /// Sends to the contact whose index [`Contacts::receive`] returned.
    pub fn send(&mut self, datagram: &[u8], index: usize) {
        self.0[index].send(datagram);
    }

    /// Records that a datagram from this contact was authentic.
    pub fn mark_responded(&mut self, index: usize) {
        self.0[index].outcome = ContactOutcome::Responded;
    }

    /// Waits for the next datagram until `deadline`, and returns it with its contact's index.
    pub fn receive(&mut self, deadline: Instant) -> Option<(Vec<u8>, usize)> {
        loop {
            let remaining = deadline.checked_duration_since(Instant::now())?;
            for (index, contact) in self.0.iter_mut().enumerate() {
                if let Some(datagram) = contact.receive() {
                    return Some((datagram, index));
                }
            }
            let sockets = self.0.iter().filter_map(|contact| contact.socket.as_ref());
            let mut watched: Vec<PollFd<'_>> = sockets
                .map(|socket| PollFd::new(socket, PollFlags::IN))
                .collect();
            // After an interruption the loop simply checks all sockets again.
            let _ = poll(&mut watched, Some(&Timespec::try_from(remaining).ok()?));
        }
    }

    pub fn responders(&self) -> Vec<SocketAddr> {
        let responded = |contact: &&Contact| contact.outcome == ContactOutcome::Responded;
        let responders = self.0.iter().filter(responded);
        responders.map(|contact| contact.address).collect()
    }

    pub fn into_outcomes(self) -> Vec<(SocketAddr, ContactOutcome)> {
        let contacts = self.0.into_iter();
        contacts
            .map(|contact| (contact.address, contact.outcome))
            .collect()
    }
}

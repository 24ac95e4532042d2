//! Reserves each forwarded port on the host by binding it.
//!
//! DNAT silently takes the traffic of any program that listens on the same port. With a bound
//! socket, whichever of the two starts second gets "address already in use".

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use crate::error::Error;
use crate::settings::{OpenPort, Proto};

/// A port on one of the host's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Forward {
    pub port: OpenPort,
    pub address: IpAddr,
}

#[derive(Debug, Default)]
pub(super) struct Reservations(BTreeMap<Forward, OwnedFd>);

impl Reservations {
    /// Reserves each port on all addresses or, with an error, on none. Releases the rest.
    pub fn update(&mut self, ports: &[OpenPort], addresses: &[IpAddr]) -> Vec<Error> {
        self.0.retain(|forward, _| {
            ports.contains(&forward.port) && addresses.contains(&forward.address)
        });
        let mut errors = Vec::new();
        for &port in ports {
            let mut forwards = addresses.iter().map(|&address| Forward { port, address });
            if let Err(error) = forwards.try_for_each(|forward| self.reserve(forward)) {
                self.0.retain(|forward, _| forward.port != port);
                errors.push(error);
            }
        }
        errors
    }

    fn reserve(&mut self, forward: Forward) -> Result<(), Error> {
        if self.0.contains_key(&forward) {
            return Ok(());
        }
        let Forward { port, address } = forward;
        match bind(forward) {
            Ok(socket) => _ = self.0.insert(forward, socket),
            // The address was just removed; its notification triggers another update.
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                return Err(Error::PortInUse { port, address });
            }
            Err(error) => return Err(Error::nat(format!("reserving {port} on {address}"), error)),
        }
        Ok(())
    }

    /// The reserved ports, sorted.
    pub fn forwards(&self) -> Vec<Forward> {
        self.0.keys().copied().collect()
    }
}

fn bind(Forward { port, address }: Forward) -> io::Result<OwnedFd> {
    match port.proto {
        // Only a listening socket excludes others that use SO_REUSEADDR.
        Proto::Tcp => TcpListener::bind((address, port.port)).map(OwnedFd::from),
        Proto::Udp => UdpSocket::bind((address, port.port)).map(OwnedFd::from),
    }
}

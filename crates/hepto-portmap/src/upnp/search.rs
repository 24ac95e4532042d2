//! SSDP: where the router describes itself (UPnP Device Architecture 1.1 §1.3).

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::description::resolve;
use crate::announcement::MAX_BATCH;
use crate::core::Way;
use crate::udp::{Ending, left};

const PORT: u16 = 1900;
const GROUP: Ipv4Addr = Ipv4Addr::new(239, 255, 255, 250);
/// Answers come within the second that a question names as `MX`, and a little later.
const PATIENCE: Duration = Duration::from_millis(1500);
/// Once there was an answer, the others are not far.
const MORE: Duration = Duration::from_millis(200);
/// Descriptions of one router that are looked at.
const LOCATIONS: usize = 8;
/// The devices and services that may open a port. Some routers respond only to their own version, or only as a root device.
const TARGETS: [&str; 5] = [
    "urn:schemas-upnp-org:device:InternetGatewayDevice:1",
    "urn:schemas-upnp-org:service:WANIPConnection:1",
    "urn:schemas-upnp-org:service:WANPPPConnection:1",
    "urn:schemas-upnp-org:device:InternetGatewayDevice:2",
    "upnp:rootdevice",
];

/// The port at which the node hears a router's answers, which the node's firewall has to let in: they are no answers to the
/// kernel, since the question went to a group. It is that of port mapping clients (RFC 6886 §3.2.1).
pub const SEARCH_PORT: u16 = 5350;

/// One search. Its socket stays open after the search has timed out, for a router that responds later.
pub struct Search {
    pub socket: UdpSocket,
    pub router: IpAddr,
    /// Port and path of the router's descriptions.
    pub locations: Vec<(u16, String)>,
}

impl Search {
    /// Sends the search and waits for the first responses.
    pub fn run(way: &Way, ending: &Ending) -> std::io::Result<Search> {
        // Where the port is taken, a firewall lets in what the router sends from where it was asked.
        let socket =
            UdpSocket::bind((way.own, SEARCH_PORT)).or_else(|_| UdpSocket::bind((way.own, 0)))?;
        let mut search = Search {
            socket,
            router: way.router,
            locations: Vec::new(),
        };
        // UDP may lose one, and Wi-Fi often loses multicast.
        for _ in 0..2 {
            for to in [SocketAddr::from((GROUP, PORT)), way.router_at(PORT)] {
                for target in TARGETS {
                    // A search that cannot be sent times out.
                    let _ = search.socket.send_to(question(target).as_bytes(), to);
                }
            }
            let mut deadline = Instant::now() + PATIENCE;
            while let Some(left) = left(deadline).filter(|_| !ending.has_begun()) {
                search.socket.set_read_timeout(Some(left.min(MORE)))?;
                if search.receive().unwrap_or(false) {
                    deadline = Instant::now() + MORE;
                }
            }
            if !search.locations.is_empty() || ending.has_begun() {
                break;
            }
        }
        search.socket.set_nonblocking(true)?;
        Ok(search)
    }

    /// Reads the queued responses. Returns whether one has a new location.
    pub fn receive_late(&mut self) -> bool {
        let known = self.locations.len();
        for _ in 0..MAX_BATCH {
            if self.receive().is_err() {
                break;
            }
        }
        self.locations.len() > known
    }

    /// Reads one response. Returns whether it has a new location.
    fn receive(&mut self) -> std::io::Result<bool> {
        let mut response = [0; 2048];
        let (length, from) = self.socket.recv_from(&mut response)?;
        let new = location(&response[..length]).filter(|location| {
            from.ip() == self.router
                && self.locations.len() < LOCATIONS
                && !self.locations.contains(location)
        });
        Ok(new.map(|location| self.locations.push(location)).is_some())
    }
}

fn question(target: &str) -> String {
    format!(
        "M-SEARCH * HTTP/1.1\r\nHOST: {GROUP}:{PORT}\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\nST: {target}\r\n\r\n"
    )
}

pub fn location(answer: &[u8]) -> Option<(u16, String)> {
    let text = String::from_utf8_lossy(answer);
    let mut lines = text.lines();
    let first = lines.next()?;
    if !first.starts_with("HTTP/1.") || !first.contains(" 200") {
        return None;
    }
    let mut headers = lines.filter_map(|line| line.split_once(':'));
    let (_, url) = headers.find(|(name, _)| name.trim().eq_ignore_ascii_case("location"))?;
    resolve(url.trim(), 80, "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_an_answer_port_and_path_count() {
        let said = |first: &str, url: &str| {
            location(
                format!("{first}\r\nCACHE-CONTROL: max-age=120\r\nLocation: {url}\r\n\r\n")
                    .as_bytes(),
            )
        };
        let ok = "HTTP/1.1 200 OK";
        let expected = Some((5000, "/root.xml".to_owned()));
        assert_eq!(said(ok, "http://192.168.1.1:5000/root.xml"), expected);
        assert_eq!(said("NOTIFY * HTTP/1.1", "http://192.168.1.1:5000/x"), None);
        assert_eq!(said(ok, "file:///etc/passwd"), None);
        assert_eq!(location(b"HTTP/1.1 200 OK\r\n\r\n"), None);
        assert_eq!(location(&[0xff; 40]), None);
    }
}

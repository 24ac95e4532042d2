//! SSDP discovery of the router's description URLs (UPnP Device Architecture 1.1 §1.3).

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::description::resolve;
use crate::announcement::MAX_BATCH;
use crate::mapping::Route;
use crate::udp::{Shutdown, time_until};

const PORT: u16 = 1900;
const GROUP: Ipv4Addr = Ipv4Addr::new(239, 255, 255, 250);
/// The request's `MX` of one second, plus a margin.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time to wait for further responses after one has arrived.
const FOLLOW_UP_TIMEOUT: Duration = Duration::from_millis(200);
/// Limit for the descriptions fetched from one router.
const MAX_LOCATIONS: usize = 8;
/// The devices and services that may open a port. Some routers respond only to their own version,
/// or only as a root device.
const TARGETS: [&str; 5] = [
    "urn:schemas-upnp-org:device:InternetGatewayDevice:1",
    "urn:schemas-upnp-org:service:WANIPConnection:1",
    "urn:schemas-upnp-org:service:WANPPPConnection:1",
    "urn:schemas-upnp-org:device:InternetGatewayDevice:2",
    "upnp:rootdevice",
];

/// The local port for search responses. The node's firewall must allow it: the request is
/// multicast, so conntrack does not match the responses. It is the port mapping client port (RFC
/// 6886 §3.2.1).
pub const SEARCH_PORT: u16 = 5350;

/// One search. Its socket stays open after the timeout, for a router that responds later.
pub struct Search {
    pub socket: UdpSocket,
    pub router: IpAddr,
    /// Port and path of the router's descriptions.
    pub locations: Vec<(u16, String)>,
    /// The router's `SERVER` header.
    product: Option<String>,
}

/// Returns the operating system and product that an IPv4 router names in its search response.
/// Blocks for 3 s if there is none.
pub fn router_product(route: &Route) -> Option<String> {
    Search::run(route, &Shutdown::default()).ok()?.product
}

impl Search {
    /// Sends the search and waits for the first responses.
    pub fn run(route: &Route, shutdown: &Shutdown) -> std::io::Result<Search> {
        // If the port is taken, the firewall still admits responses from the port that the unicast
        // request went to.
        let socket = UdpSocket::bind((route.own, SEARCH_PORT))
            .or_else(|_| UdpSocket::bind((route.own, 0)))?;
        let mut search = Search {
            socket,
            router: route.router,
            locations: Vec::new(),
            product: None,
        };
        // Send twice: UDP is lossy, and Wi-Fi often drops multicast.
        for _ in 0..2 {
            for to in [SocketAddr::from((GROUP, PORT)), route.router_at(PORT)] {
                for target in TARGETS {
                    // A search that cannot be sent times out.
                    let _ = search.socket.send_to(search_request(target).as_bytes(), to);
                }
            }
            let mut deadline = Instant::now() + SEARCH_TIMEOUT;
            while let Some(remaining) = time_until(deadline)
                && !shutdown.is_requested()
            {
                search
                    .socket
                    .set_read_timeout(Some(remaining.min(FOLLOW_UP_TIMEOUT)))?;
                if search.receive().unwrap_or(false) {
                    deadline = Instant::now() + FOLLOW_UP_TIMEOUT;
                }
            }
            if !search.locations.is_empty() || shutdown.is_requested() {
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
                && self.locations.len() < MAX_LOCATIONS
                && !self.locations.contains(location)
        });
        if new.is_some() && self.product.is_none() {
            self.product = header(&response[..length], "server");
        }
        Ok(new.map(|location| self.locations.push(location)).is_some())
    }
}

fn search_request(target: &str) -> String {
    format!(
        "M-SEARCH * HTTP/1.1\r\nHOST: {GROUP}:{PORT}\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\nST: {target}\r\n\r\n"
    )
}

pub fn location(response: &[u8]) -> Option<(u16, String)> {
    resolve(&header(response, "location")?, 80, "/")
}

/// Returns a header of a successful response.
fn header(response: &[u8], wanted: &str) -> Option<String> {
    let text = String::from_utf8_lossy(response);
    let mut lines = text.lines();
    let first = lines.next()?;
    if !first.starts_with("HTTP/1.") || !first.contains(" 200") {
        return None;
    }
    let mut headers = lines.filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
    Some(value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_yields_port_and_path() {
        let parse = |first: &str, url: &str| {
            location(
                format!("{first}\r\nCACHE-CONTROL: max-age=120\r\nLocation: {url}\r\n\r\n")
                    .as_bytes(),
            )
        };
        let ok = "HTTP/1.1 200 OK";
        let expected = Some((5000, "/root.xml".to_owned()));
        assert_eq!(parse(ok, "http://192.168.1.1:5000/root.xml"), expected);
        assert_eq!(
            parse("NOTIFY * HTTP/1.1", "http://192.168.1.1:5000/x"),
            None
        );
        assert_eq!(parse(ok, "file:///etc/passwd"), None);
        assert_eq!(location(b"HTTP/1.1 200 OK\r\n\r\n"), None);
        assert_eq!(location(&[0xff; 40]), None);
    }
}

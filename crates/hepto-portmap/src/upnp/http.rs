//! A minimal HTTP client for router control URLs: one small request and response per connection.
//!
//! An off-the-shelf client lets the kernel choose the source address. But a router opens an IPv6
//! pinhole only for the requesting address, and many read only the first packet. So the request is
//! sent in one packet, from the node's own address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};

use crate::mapping::Route;
use crate::udp::{POLL_INTERVAL, Shutdown, is_timeout, time_until};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time from the request to the last byte. Some routers reload their firewall before they respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Format per UPnP Device Architecture 1.1 §3.2.1.
const USER_AGENT: &str = concat!("Linux/1 UPnP/1.1 hepto-node/", env!("CARGO_PKG_VERSION"));
/// Descriptions are 2 to 20 kB.
const MAX_RESPONSE_BYTES: usize = 128 << 10;

/// A response with its body decoded.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Fetches a document from the router.
pub fn get(route: &Route, port: u16, path: &str, shutdown: &Shutdown) -> io::Result<String> {
    let response = send_request(route, port, "GET", path, "", "", Some(shutdown))?;
    match response.status {
        200 => Ok(response.body),
        status => Err(io::Error::other(format!("status {status}"))),
    }
}

/// Sends a request to the router; `headers` consists of complete lines. With `cancel`, a shutdown
/// aborts the wait.
pub fn send_request(
    route: &Route,
    port: u16,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
    cancel: Option<&Shutdown>,
) -> io::Result<Response> {
    let is_cancelled = || cancel.is_some_and(Shutdown::is_requested);
    if is_cancelled() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let host = SocketAddr::new(route.router, port);
    let length = match body.len() {
        0 => String::new(),
        length => format!("Content-Length: {length}\r\n"),
    };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\nConnection: close\r\n{headers}{length}\r\n{body}"
    );
    let mut stream = connect_from_own_address(route, route.router_at(port))?;
    stream.write_all(request.as_bytes())?;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut bytes = Vec::new();
    while !is_complete(&bytes) {
        let remaining = match time_until(deadline) {
            Some(remaining) if !is_cancelled() => remaining,
            _ => return Err(io::ErrorKind::TimedOut.into()),
        };
        stream.set_read_timeout(Some(remaining.min(POLL_INTERVAL)))?;
        let mut buffer = [0; 4096];
        match stream.read(&mut buffer) {
            Err(error) if is_timeout(&error) => {}
            // Some routers reset the connection after the response.
            Ok(0) | Err(_) => break,
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
        }
        if bytes.len() > MAX_RESPONSE_BYTES {
            return Err(io::Error::other("the router's response is too long"));
        }
    }
    parse(&bytes).ok_or_else(|| io::Error::other("the router's response is not HTTP"))
}

fn connect_from_own_address(route: &Route, to: SocketAddr) -> io::Result<TcpStream> {
    let family = match to {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    bind(&socket, &SocketAddr::new(route.own, 0))?;
    // The send timeout also applies to connect (socket(7)).
    set_socket_timeout(&socket, Timeout::Send, Some(CONNECT_TIMEOUT))?;
    connect(&socket, &to)?;
    Ok(socket.into())
}

/// Returns status, head and body of the final response, once its head is complete. Lines may lack
/// the carriage return.
fn split(mut bytes: &[u8]) -> Option<(u16, String, &[u8])> {
    loop {
        let mut length = 0;
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        lines.find(|line| {
            length += line.len();
            matches!(line, [b'\n'] | [b'\r', b'\n'])
        })?;
        let (head, body) = bytes.split_at(length);
        let head = String::from_utf8_lossy(head).into_owned();
        match head.split_whitespace().nth(1)?.parse().ok()? {
            100..200 => bytes = body,
            status => return Some((status, head, body)),
        }
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(known, _)| known.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim())
}

fn is_chunked(head: &str) -> bool {
    header(head, "transfer-encoding")
        .is_some_and(|encoding| encoding.eq_ignore_ascii_case("chunked"))
}

/// Whether the response is complete. Some routers keep the connection open, and send no length or
/// one that is too large.
pub fn is_complete(bytes: &[u8]) -> bool {
    let Some((_, head, body)) = split(bytes) else {
        return false;
    };
    if is_chunked(&head) {
        return decode_chunked(body).is_some();
    }
    let length = header(&head, "content-length").and_then(|length| length.parse::<usize>().ok());
    let ends_with_tag = |name: &[u8]| {
        let start = body.iter().rposition(|byte| *byte == b'<');
        let last_tag = &body.trim_ascii_end()[start.unwrap_or_default()..];
        last_tag.starts_with(b"</") && last_tag.ends_with(name)
    };
    length.is_some_and(|length| body.len() >= length)
        || ends_with_tag(b"Envelope>")
        || ends_with_tag(b"/root>")
}

pub fn parse(bytes: &[u8]) -> Option<Response> {
    let (status, head, body) = split(bytes)?;
    let body = if is_chunked(&head) {
        &decode_chunked(body)?
    } else {
        body
    };
    Some(Response {
        status,
        body: String::from_utf8_lossy(body).into_owned(),
    })
}

/// Decodes a chunked body (RFC 9112 §7.1).
fn decode_chunked(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|two| two == b"\r\n")?;
        let size = std::str::from_utf8(&rest[..end]).ok()?.split(';').next()?;
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        if size == 0 {
            return Some(body);
        }
        let start = end + 2;
        body.extend_from_slice(rest.get(start..start.checked_add(size)?)?);
        rest = rest.get(start + size + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn response(status: u16, body: &str) -> Option<Response> {
        let body = body.into();
        Some(Response { status, body })
    }

    #[test]
    fn response_is_complete_by_length_or_last_chunk() {
        let plain = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbody";
        assert!(is_complete(plain) && !is_complete(&plain[..plain.len() - 1]));
        assert_eq!(parse(plain), response(200, "body"));
        let chunked =
            b"HTTP/1.1 500 No\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n";
        assert!(is_complete(chunked) && !is_complete(&chunked[..chunked.len() - 4]));
        assert_eq!(parse(chunked), response(500, "body"));
        let old = b"HTTP/1.0 200 OK\r\n\r\nuntil the end";
        assert!(!is_complete(old));
        assert_eq!(parse(old), response(200, "until the end"));
    }

    #[test]
    fn non_standard_framing_is_accepted() {
        for bytes in [
            &b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n<root></root>"[..],
            b"HTTP/1.0  200 OK\nServer: caf\xe9\n\n<root></root>",
            b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n<root></root>",
        ] {
            assert!(is_complete(bytes) && !is_complete(&bytes[..bytes.len() - 7]));
            assert_eq!(parse(bytes), response(200, "<root></root>"));
        }
    }

    proptest! {
        #[test]
        fn parse_never_panics(text in "[0-9a-f;\r\n]{0,60}") {
            let _ = decode_chunked(text.as_bytes());
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            let _ = parse(format!("{head}{text}").as_bytes());
            let _ = parse(text.as_bytes());
        }
    }
}

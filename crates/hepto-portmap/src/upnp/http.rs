//! As much of HTTP as a router's control pages need: one question and one answer a connection, both small.
//!
//! A client of the shelf connects from whatever address the kernel takes. A router opens an IPv6 port to who asks alone, and many
//! read only what the first packet has: so the question leaves in one, from the node's own address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};

use crate::core::Way;
use crate::udp::{Ending, POLL_INTERVAL, is_timeout, left};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// From the request to the last byte. Some routers reload their firewall before they respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// In the form that UPnP Device Architecture 1.1 §3.2.1 gives.
const USER_AGENT: &str = concat!("Linux/1 UPnP/1.1 hepto-node/", env!("CARGO_PKG_VERSION"));
/// The longest answer, bytes. Descriptions have 2 to 20 kB.
const LIMIT: usize = 128 << 10;

/// An answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// Reads a page of the router's.
pub fn get(way: &Way, port: u16, path: &str, ending: &Ending) -> io::Result<String> {
    let answer = ask(way, port, "GET", path, "", "", Some(ending))?;
    match answer.status {
        200 => Ok(answer.body),
        status => Err(io::Error::other(format!("status {status}"))),
    }
}

/// Sends a request to the router; `headers` has whole lines. With `cancel`, a stop of the node aborts the wait.
pub fn ask(
    way: &Way,
    port: u16,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
    cancel: Option<&Ending>,
) -> io::Result<Answer> {
    let is_cancelled = || cancel.is_some_and(Ending::has_begun);
    if is_cancelled() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let host = SocketAddr::new(way.router, port);
    let length = match body.len() {
        0 => String::new(),
        length => format!("Content-Length: {length}\r\n"),
    };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\nConnection: close\r\n{headers}{length}\r\n{body}"
    );
    let mut stream = open(way, way.router_at(port))?;
    stream.write_all(request.as_bytes())?;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut bytes = Vec::new();
    while !is_complete(&bytes) {
        let left = left(deadline).filter(|_| !is_cancelled());
        stream.set_read_timeout(Some(
            left.ok_or(io::ErrorKind::TimedOut)?.min(POLL_INTERVAL),
        ))?;
        let mut part = [0; 4096];
        match stream.read(&mut part) {
            Err(error) if is_timeout(&error) => {}
            // Some routers reset the connection after the response.
            Ok(0) | Err(_) => break,
            Ok(more) => bytes.extend_from_slice(&part[..more]),
        }
        if bytes.len() > LIMIT {
            return Err(io::Error::other("the router's response is too long"));
        }
    }
    parse(&bytes).ok_or_else(|| io::Error::other("the router's response is not HTTP"))
}

fn open(way: &Way, to: SocketAddr) -> io::Result<TcpStream> {
    let family = match to {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    bind(&socket, &SocketAddr::new(way.own, 0))?;
    // It holds for connecting, too (socket(7)).
    set_socket_timeout(&socket, Timeout::Send, Some(CONNECT_TIMEOUT))?;
    connect(&socket, &to)?;
    Ok(socket.into())
}

/// The status, head and body of the final response, once its head is complete. Lines may end without a carriage return.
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
    header(head, "transfer-encoding").is_some_and(|it| it.eq_ignore_ascii_case("chunked"))
}

/// Whether nothing more will come. Some routers leave the connection open, and send no length or too large a one.
pub fn is_complete(bytes: &[u8]) -> bool {
    let Some((_, head, body)) = split(bytes) else {
        return false;
    };
    if is_chunked(&head) {
        return join(body).is_some();
    }
    let length = header(&head, "content-length").and_then(|length| length.parse::<usize>().ok());
    let closes = |name: &[u8]| {
        let start = body.iter().rposition(|byte| *byte == b'<');
        let last_tag = &body.trim_ascii_end()[start.unwrap_or_default()..];
        last_tag.starts_with(b"</") && last_tag.ends_with(name)
    };
    length.is_some_and(|length| body.len() >= length) || closes(b"Envelope>") || closes(b"/root>")
}

pub fn parse(bytes: &[u8]) -> Option<Answer> {
    let (status, head, body) = split(bytes)?;
    let body = if is_chunked(&head) {
        &join(body)?
    } else {
        body
    };
    Some(Answer {
        status,
        body: String::from_utf8_lossy(body).into_owned(),
    })
}

/// A body that came in chunks (RFC 9112 §7.1).
fn join(mut rest: &[u8]) -> Option<Vec<u8>> {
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

    fn answer(status: u16, body: &str) -> Option<Answer> {
        let body = body.into();
        Some(Answer { status, body })
    }

    #[test]
    fn an_answer_is_complete_by_its_length_or_its_last_chunk() {
        let plain = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbody";
        assert!(is_complete(plain) && !is_complete(&plain[..plain.len() - 1]));
        assert_eq!(parse(plain), answer(200, "body"));
        let chunked =
            b"HTTP/1.1 500 No\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n";
        assert!(is_complete(chunked) && !is_complete(&chunked[..chunked.len() - 4]));
        assert_eq!(parse(chunked), answer(500, "body"));
        let old = b"HTTP/1.0 200 OK\r\n\r\nuntil the end";
        assert!(!is_complete(old));
        assert_eq!(parse(old), answer(200, "until the end"));
    }

    #[test]
    fn non_standard_framing_is_accepted() {
        for response in [
            &b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n<root></root>"[..],
            b"HTTP/1.0  200 OK\nServer: caf\xe9\n\n<root></root>",
            b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n<root></root>",
        ] {
            assert!(is_complete(response) && !is_complete(&response[..response.len() - 7]));
            assert_eq!(parse(response), answer(200, "<root></root>"));
        }
    }

    proptest! {
        #[test]
        fn no_answer_is_too_strange(text in "[0-9a-f;\r\n]{0,60}") {
            let _ = join(text.as_bytes());
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            let _ = parse(format!("{head}{text}").as_bytes());
            let _ = parse(text.as_bytes());
        }
    }
}

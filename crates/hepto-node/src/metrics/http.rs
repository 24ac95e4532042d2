//! HTTP as far as one `GET` needs it (RFC 9112).

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The longest head of a request, bytes.
const HEAD_LIMIT: usize = 8192;

/// The head of a request.
#[derive(Debug)]
pub(super) struct Request(String);

impl Request {
    /// Reads it up to its empty line; `None` when it is too long or ends before.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Request>> {
        let mut bytes = Vec::new();
        while !bytes.windows(4).any(|end| end == b"\r\n\r\n") {
            let room = HEAD_LIMIT.saturating_sub(bytes.len()) as u64;
            let mut part = [0; 1024];
            let read = (&mut *stream).take(room).read(&mut part).await?;
            if read == 0 {
                return Ok(None);
            }
            bytes.extend_from_slice(&part[..read]);
        }
        let head = String::from_utf8_lossy(&bytes).into_owned();
        Ok(Some(Request(head)))
    }

    /// Method, path and query; `None` where it is no request of a version that is known.
    pub fn asks(&self) -> Option<(&str, &str, &str)> {
        let mut words = self.0.lines().next()?.split(' ');
        let (method, target) = (words.next()?, words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        matches!(words.next(), Some("HTTP/1.1" | "HTTP/1.0")).then_some((method, path, query))
    }

    /// What a field says; empty without it.
    pub fn field(&self, name: &str) -> &str {
        let mut found = self
            .fields()
            .filter(|(field, _)| field.eq_ignore_ascii_case(name));
        found.next().map_or("", |(_, value)| value.trim())
    }

    fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .lines()
            .skip(1)
            .map_while(|line| line.split_once(':'))
    }

    /// Whether the browser has come by an address, and not by a name. A name may be somebody else's who has it point here (DNS
    /// rebinding): his page in the same browser could then read the answer.
    pub fn is_by_address(&self) -> bool {
        let host = self.field("host");
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => (name, port),
            _ => (host, ""),
        };
        let inside = name.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let is_address = match inside {
            Some(inside) => inside
                .parse()
                .is_ok_and(|address: IpAddr| address.is_ipv6()),
            None => name.parse().is_ok_and(|address: IpAddr| address.is_ipv4()),
        };
        // Browsers take this name for the machine itself, whatever a resolver says.
        let is_own = is_address || name.eq_ignore_ascii_case("localhost");
        is_own && port.bytes().all(|digit| digit.is_ascii_digit())
    }

    /// Whether a browser sent it. A script can change `User-Agent`, but it cannot remove
    /// `Accept-Language`, which a browser adds to every request and a scraper does not.
    pub fn is_from_browser(&self) -> bool {
        let is_telling = |name: &str| {
            let name = name.to_ascii_lowercase();
            ["accept-language", "origin", "referer"].contains(&&*name)
                || name.starts_with("sec-fetch-")
        };
        self.fields().any(|(name, _)| is_telling(name))
            || self.field("user-agent").starts_with("Mozilla/")
    }
}

/// Answers with a status, further fields, each with its end of line, and a body.
pub(super) async fn respond(
    stream: &mut (impl AsyncWrite + Unpin),
    status: &str,
    fields: &str,
    body: &str,
) -> io::Result<()> {
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\n{fields}Content-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(mut text: &[u8]) -> Option<Request> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        runtime.block_on(Request::read(&mut text)).unwrap()
    }

    #[test]
    fn a_head_ends_at_its_empty_line_or_is_refused() {
        let whole = "GET /metrics?a=b HTTP/1.1\r\nHost: a\r\naccept:  b \r\n\r\n";
        let read = request(whole.as_bytes()).expect("it is whole");
        assert_eq!(read.asks(), Some(("GET", "/metrics", "a=b")));
        assert_eq!([read.field("host"), read.field("Accept")], ["a", "b"]);
        assert_eq!(read.field("cookie"), "");
        assert!(request(b"GET /metrics HTTP/1.1\r\n").is_none(), "cut off");
        let endless = vec![b'a'; HEAD_LIMIT + 10];
        assert!(request(&endless).is_none(), "without end");
        let other = request(b"hello\r\n\r\n").expect("it is whole");
        assert_eq!(other.asks(), None);
    }

    #[test]
    fn a_page_of_somebody_elses_name_reads_nothing() {
        for (host, is_own) in [
            ("127.0.0.1:9586", true),
            ("127.0.0.1", true),
            ("[::1]:9586", true),
            ("[::1]", true),
            ("192.168.1.10:9586", true),
            ("localhost:9586", true),
            ("LOCALHOST", true),
            ("", false),
            ("evil.example:9586", false),
            ("127.0.0.1.evil.example", false),
            ("127.0.0.1:9586.evil.example", false),
            ("localhost.evil.example", false),
            ("::1", false),
            ("[127.0.0.1]", false),
        ] {
            let head = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
            let request = request(head.as_bytes()).expect("it is whole");
            assert_eq!(request.is_by_address(), is_own, "{host}");
        }
    }
}

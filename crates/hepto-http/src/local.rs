//! One blocking request to a server on this machine, over a stream that the caller has opened: a
//! Unix socket, or mutual TLS with a deadline. The caller sets the timeouts on the stream.

use std::io::{self, ErrorKind, Read, Write};

use zeroize::Zeroizing;

/// Longer responses are truncated.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;
const MAX_HEADERS: usize = 100;
const NOT_HTTP: &str = "responds, but not with HTTP";

/// An HTTP response without its headers.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The start of the body.
    pub body: String,
}

/// Sends a `POST` of `json`, or else a `GET`. The headers may contain secrets.
///
/// # Errors
/// Those of the stream, or [`ErrorKind::Unsupported`] if the response is not HTTP.
pub fn request(
    mut stream: impl Read + Write,
    path: &str,
    headers: &[(&str, &str)],
    json: Option<&str>,
) -> io::Result<Response> {
    let method = if json.is_some() { "POST" } else { "GET" };
    // With HTTP/1.0 the response is not chunked and ends with the connection.
    let mut parts = vec![method, " ", path, " HTTP/1.0\r\n"];
    for &(name, value) in headers {
        parts.extend([name, ": ", value, "\r\n"]);
    }
    let length = json.map(|json| format!("Content-Length: {}\r\n", json.len()));
    if let Some(length) = &length {
        parts.extend(["Content-Type: application/json\r\n", length]);
    }
    parts.extend(["\r\n", json.unwrap_or_default()]);
    // Use a single write: a server that responds to the first part and closes would break the rest.
    stream.write_all(Zeroizing::new(parts.concat()).as_bytes())?;
    stream.flush()?;
    let mut raw = Vec::new();
    match stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut raw) {
        // Go closes without a TLS close_notify. The data received up to then is sufficient.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof || raw.is_empty() => Err(error),
        _ => parse(&raw).ok_or_else(|| io::Error::new(ErrorKind::Unsupported, NOT_HTTP)),
    }
}

fn parse(raw: &[u8]) -> Option<Response> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = head.parse(raw).ok()? else {
        return None;
    };
    Some(Response {
        status: head.code?,
        body: String::from_utf8_lossy(&raw[length..]).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that expects the whole request in each write.
    struct Server(&'static [u8]);

    impl Write for Server {
        fn write(&mut self, request: &[u8]) -> io::Result<usize> {
            assert_eq!(request, b"GET /healthz HTTP/1.0\r\nHost: a\r\n\r\n");
            Ok(request.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Read for Server {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }

    #[test]
    fn request_is_sent_in_one_write() {
        let server = Server(b"HTTP/1.0 200 -\r\n\r\n");
        let response = request(server, "/healthz", &[("Host", "a")], None);
        assert_eq!(response.unwrap().status, 200);
    }

    #[test]
    fn parses_status_and_body() {
        let response =
            parse(b"HTTP/1.1 500 Internal Server Error\r\nA: b\r\n\r\n[-]etcd failed").unwrap();
        assert_eq!((response.status, &*response.body), (500, "[-]etcd failed"));
        for not_http in [
            "SSH-2.0-x\r\n\r\n",
            "",
            "HTTP/1.1 200 OK",
            "HTTP/1.1\r\n\r\n",
            "HTTP/1.1 many\r\n\r\n",
        ] {
            assert_eq!(parse(not_http.as_bytes()), None, "{not_http}");
        }
    }
}

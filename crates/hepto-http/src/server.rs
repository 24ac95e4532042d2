//! The HTTP/1 server. It handles one request per connection, and ignores request bodies.

use std::convert::Infallible;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
pub use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A request without its body.
pub type Request = hyper::Request<()>;
/// A response with a text body.
pub type Response = hyper::Response<String>;

/// The limits of one listener.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Further connections wait in the backlog.
    pub max_connections: usize,
    /// Maximum size of the request line and headers. A larger request gets status 431.
    pub max_head_bytes: usize,
    /// Maximum lifetime of a connection.
    pub timeout: Duration,
}

/// Builds a response. An invalid header turns it into status 500.
pub fn response(status: StatusCode, headers: &[(&str, &str)], body: impl Into<String>) -> Response {
    let mut builder = hyper::Response::builder().status(status);
    for &(name, value) in headers {
        builder = builder.header(name, value);
    }
    let failure = |_| response(StatusCode::INTERNAL_SERVER_ERROR, &[], "");
    builder.body(body.into()).unwrap_or_else(failure)
}

/// Serves the connections of a TCP or Unix listener. Never completes; dropping the future closes
/// the open connections.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin, A, F: Future<Output = Response>>(
    mut poll_accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<(S, A)>>,
    limits: Limits,
    handler: impl Fn(Request) -> F,
) {
    let handler = &handler;
    stream::poll_fn(|context| poll_accept(context).map(Some))
        .for_each_concurrent(limits.max_connections, |connection| async move {
            match connection {
                Ok((stream, _)) => serve_connection(stream, limits, handler).await,
                // Probably out of file descriptors: wait for other connections to close.
                Err(_) => sleep(ACCEPT_RETRY_INTERVAL).await,
            }
        })
        .await;
}

async fn serve_connection<F: Future<Output = Response>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    limits: Limits,
    handler: impl Fn(Request) -> F,
) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        handler(request.map(drop)).map(Ok::<_, Infallible>)
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        // socat and nc close their side after the request.
        .half_close(true)
        .title_case_headers(true)
        .auto_date_header(false)
        .max_header_size(limits.max_head_bytes)
        .serve_connection(TokioIo::new(stream), service);
    // After a timeout or a disconnect, there is no client to report the error to.
    let _ = timeout(limits.timeout, connection).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Sends `request` to a server that echoes the URI, and returns the response.
    async fn exchange(request: &str, timeout: Duration) -> String {
        let limits = Limits {
            max_connections: 1,
            max_head_bytes: 8192,
            timeout,
        };
        let (mut client, server) = duplex(1 << 16);
        client.write_all(request.as_bytes()).await.unwrap();
        let echo = |request: Request| async move {
            response(StatusCode::OK, &[], request.uri().to_string())
        };
        serve_connection(server, limits, echo).await;
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn parses_complete_head_and_rejects_others() {
        let oversized = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(8192));
        for (request, status, body) in [
            ("GET /metrics?a=b HTTP/1.1\r\n\r\n", 200, "/metrics?a=b"),
            ("hello\r\n\r\n", 400, ""),
            (&oversized, 431, ""),
        ] {
            let text = exchange(request, Duration::from_secs(60)).await;
            assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{text}");
            assert!(text.ends_with(&format!("\r\n\r\n{body}")), "{text}");
        }
    }

    #[tokio::test]
    async fn truncated_request_times_out() {
        let timeout = Duration::from_millis(10);
        assert_eq!(exchange("GET / HTTP/1.1\r\n", timeout).await, "");
    }
}

//! Sends requests. The caller must be in its own node's network namespace.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use crate::connection::{CONNECT_TIMEOUT, Connection, frame_timeout};
use crate::envelope::{self, Envelope};
use crate::frame::{self, HEADER_BYTES, Header, Kind};
use crate::{Error, Request, STREAM_PORT, compat};

/// The two ends of a connection to a node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Route {
    /// This node's overlay address, which authenticates it.
    pub source: IpAddr,
    /// The other node's overlay address.
    pub target: IpAddr,
}

impl Route {
    /// Sends a request and returns the response. Dropping the future closes the connection.
    pub async fn call<R: Request>(self, request: &R) -> Result<R::Response, Error> {
        let request = frame::encode(Kind::Control, &envelope::wrap(R::RULE.name, request))?;
        self.exchange(&request, R::RULE.timeout).await?.decode()
    }

    /// Like [`Route::call`], for threads without a runtime.
    pub fn call_blocking<R: Request>(self, request: &R) -> Result<R::Response, Error> {
        self.open(request).map(|(response, _)| response)
    }

    /// Sends a request, and returns the response with the stream that follows it.
    pub fn open<R: Request>(self, request: &R) -> Result<(R::Response, Connection), Error> {
        let port = if R::RULE == compat::LINE_RULE {
            compat::LINE_PORT
        } else {
            STREAM_PORT
        };
        let mut connection = Connection::connect(self.source, (self.target, port).into())?;
        connection.send_first(R::RULE, R::RULE.name, request)?;
        Ok((connection.receive_response(R::RULE)?, connection))
    }

    /// Whether a node of any release accepts or refuses a connection before the timeout. Blocks.
    pub fn is_reachable(self) -> bool {
        let result = Connection::connect(self.source, (self.target, STREAM_PORT).into());
        matches!(result, Ok(_) | Err(Error::Refused))
    }

    async fn exchange(self, request: &[u8], timeout: Duration) -> Result<Envelope, Error> {
        let socket = match self.source {
            IpAddr::V4(_) => TcpSocket::new_v4()?,
            IpAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.bind((self.source, 0).into())?;
        // As in `Connection::connect`.
        rustix::net::sockopt::set_tcp_quickack(&socket, false).map_err(io::Error::from)?;
        let connect = socket.connect((self.target, STREAM_PORT).into());
        let mut stream = within(CONNECT_TIMEOUT, connect).await?;
        let start = Instant::now();
        let remaining = || frame_timeout(timeout, start);
        within(remaining(), stream.write_all(request)).await?;
        loop {
            let mut header = [0; HEADER_BYTES];
            within(remaining(), stream.read_exact(&mut header)).await?;
            let header = Header::decode(header)?;
            if header.kind != Kind::Keepalive {
                let mut payload = Vec::new();
                let mut reader = stream.take(header.require(Kind::Control)?.length.into());
                within(remaining(), reader.read_to_end(&mut payload)).await?;
                return frame::decode(header, &payload);
            }
        }
    }
}

async fn within<T>(timeout: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    // tokio would still return data that is ready, so a flood of keepalives would never time out.
    if timeout.is_zero() {
        return Err(ErrorKind::TimedOut.into());
    }
    tokio::time::timeout(timeout, io).await?
}

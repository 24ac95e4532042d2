//! Sends one control request to a node. The caller must be in its own node's network namespace.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Error;
use super::connection::{CONNECT_TIMEOUT, Connection};
use super::frame::{self, HEADER_BYTES, Header, Kind};
use crate::message::Request;

/// The timeout of [`call`] for each frame.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request and returns the response. Dropping the future closes the connection.
///
/// # Errors
/// Fails if the node is unreachable, does not respond in time or rejects the request.
pub async fn call<R: DeserializeOwned>(address: SocketAddr, request: &Request) -> Result<R, Error> {
    let timed_out = |_| Error::Io(ErrorKind::TimedOut.into());
    // The check of a large volume takes as long as it takes. No other request may hold its caller.
    let accepts_keepalives = matches!(request, Request::CheckRestore(_));
    let request = frame::encode(Kind::Control, request)?;
    let connect = timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
    let mut stream = connect.await.map_err(timed_out)??;
    timeout(REQUEST_TIMEOUT, stream.write_all(&request))
        .await
        .map_err(timed_out)??;
    loop {
        let frame = timeout(REQUEST_TIMEOUT, receive(&mut stream, accepts_keepalives));
        if let Some(response) = frame.await.map_err(timed_out)?? {
            return Ok(response);
        }
    }
}

/// Returns `None` for a keepalive frame.
async fn receive<R: DeserializeOwned>(
    stream: &mut TcpStream,
    accepts_keepalives: bool,
) -> Result<Option<R>, Error> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let header = Header::decode(header)?;
    if header.kind == Kind::Keepalive && accepts_keepalives {
        return Ok(None);
    }
    let mut payload = Vec::new();
    let mut reader = stream.take(header.require(Kind::Control)?.length.into());
    reader.read_to_end(&mut payload).await?;
    frame::decode(header, &payload).map(Some)
}

/// Like [`call`], for threads without a runtime.
///
/// # Errors
/// The same as [`call`].
pub fn call_blocking<R: DeserializeOwned>(
    source: IpAddr,
    address: SocketAddr,
    request: &impl Serialize,
    timeout: Duration,
) -> Result<R, Error> {
    let mut connection = Connection::connect(source, address)?;
    connection.send(Kind::Control, request)?;
    let header = connection.receive_any_header(timeout)?;
    connection.receive_payload(header.require(Kind::Control)?)
}

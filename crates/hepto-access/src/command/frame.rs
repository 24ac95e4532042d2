//! The frames of a remote command: a kind byte, the length as a big-endian `u16`, and the payload.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// An empty payload is the end of the input.
pub(super) const STDIN: u8 = 0;
/// An empty payload is a heartbeat.
pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
/// The last frame, with the exit code.
pub(super) const EXIT: u8 = 3;
/// The first frame, with a [`Start`] in JSON.
pub(super) const START: u8 = 4;
pub(super) const INTERRUPT: u8 = 5;

pub(super) const CHUNK_BYTES: usize = 32 << 10;
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type Stream = TlsStream<TcpStream>;

/// The request to run a command.
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub(super) token: String,
    /// Without the program's name.
    pub arguments: Vec<OsString>,
    pub(super) has_terminal: bool,
}

/// Reads a frame's kind and payload.
pub async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let kind = reader.read_u8().await?;
    let mut payload = vec![0; reader.read_u16().await?.into()];
    reader.read_exact(&mut payload).await?;
    Ok((kind, payload))
}

pub(super) async fn write(
    writer: &mut WriteHalf<Stream>,
    kind: u8,
    payload: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(payload.len()).map_err(|_| io::ErrorKind::ArgumentListTooLong)?;
    writer
        .write_all(&[&[kind][..], &length.to_be_bytes(), payload].concat())
        .await?;
    writer.flush().await
}

//! The protocol between init and its clients: one JSON value per message, over SEQPACKET sockets.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use hepto_base::atomic_file;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect,
    listen, recv, send, socket_with,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Event, Program};

/// The protocol version. init outlives its supervisor, so their versions may differ. Increment it
/// for any change that the other side would not understand.
pub const VERSION: u32 = 1;

/// Small enough to fit into a socket buffer in one piece.
const MAX_MESSAGE_BYTES: usize = 128 * 1024;

/// A message from a client to init.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// The first message. `watch` subscribes to events, starting with a replay of the current
    /// state.
    Hello { version: u32, watch: bool },
    /// Start a program.
    Spawn(Program),
    /// Signal a program.
    Signal { id: String, signal: i32 },
}

/// A message from init to a client.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to `Hello`, regardless of the client's version.
    Hello {
        version: u32,
        programs: Vec<ProgramInfo>,
    },
    /// Sent to subscribed clients.
    Event(Event),
}

/// A program in init's table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProgramInfo {
    /// The program's [`Program::id`].
    pub id: String,
    /// Path and arguments.
    pub argv: Vec<String>,
    /// Its PID in the sandbox; `None` if it has exited.
    pub pid: Option<i32>,
}

/// Creates init's listening socket, replacing a stale one.
pub fn listener(path: &Path) -> io::Result<OwnedFd> {
    atomic_file::remove(path)?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    bind(&socket, &SocketAddrUnix::new(path)?)?;
    listen(&socket, 8)?;
    Ok(socket)
}

/// Connects to init's socket.
pub fn client(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

/// Sends one message; `WouldBlock` on a non-blocking socket whose reader is slow.
pub fn send_message(socket: impl AsFd, message: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(
            ErrorKind::InvalidInput,
            format!("a message of {} bytes is too long", bytes.len()),
        ));
    }
    send(socket, &bytes, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives one message; `UnexpectedEof` if the peer has closed the socket.
pub fn recv_message<M: DeserializeOwned>(socket: impl AsFd) -> io::Result<M> {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    let (length, _) = recv(socket, buffer.as_mut_slice(), RecvFlags::empty())?;
    if length == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&buffer[..length])?)
}

//! Starts helper processes, which are hidden subcommands of this program, and exchanges messages
//! with them: JSON lines on a socket that is their standard input.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

/// Refers to the running binary, even after an upgrade has replaced its file.
pub const SELF_EXE: &str = "/proc/self/exe";

/// Returns a command for a helper that inherits the environment and the working directory.
/// `executable` is [`SELF_EXE`], except in tests.
pub fn command(executable: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(executable);
    command.arg0("hepto-node");
    command
}

/// Like [`command`], with an empty environment and in `/`, so that it keeps no mount busy.
pub fn isolated_command(executable: impl AsRef<OsStr>) -> Command {
    let mut command = command(executable);
    command.env_clear().current_dir("/");
    command
}

/// Starts a helper and sends it a request. It inherits the calling thread's network namespace.
pub fn spawn(mut command: Command, request: &impl Serialize) -> io::Result<(Child, Channel)> {
    let (ours, theirs) = UnixStream::pair()?;
    // Whoever reads the node's output until EOF must not wait for a detached process.
    command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
    let mut child = command.spawn()?;
    // The command holds the other end, which must be closed to detect the helper's exit.
    drop(command);
    let channel = Channel(BufReader::new(ours));
    match channel.send(request) {
        // If the helper has exited, the caller finds out when it receives, and has its exit status.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            let _ = child.kill();
            let _ = child.wait();
            Err(error)
        }
        _ => Ok((child, channel)),
    }
}

/// One end of the socket between a helper process and its parent.
pub struct Channel(BufReader<UnixStream>);

impl Channel {
    /// Returns a helper's channel to its parent.
    pub fn to_parent() -> io::Result<Channel> {
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        Ok(Channel(BufReader::new(socket.into())))
    }

    /// Returns the socket.
    pub fn socket(&self) -> &UnixStream {
        self.0.get_ref()
    }

    /// Whether there is received data that poll(2) does not report.
    pub fn has_buffered_data(&self) -> bool {
        !self.0.buffer().is_empty()
    }

    /// Sends a message.
    pub fn send(&self, message: &impl Serialize) -> io::Result<()> {
        let mut line = Zeroizing::new(serde_json::to_vec(message)?);
        line.push(b'\n');
        self.socket().write_all(&line)
    }

    /// Receives a message. After a timeout the channel may only be closed or read to its end.
    pub fn receive<T: DeserializeOwned>(&mut self, timeout: Option<Duration>) -> io::Result<T> {
        self.socket().set_read_timeout(timeout)?;
        let mut line = Zeroizing::new(Vec::new());
        match self.0.read_until(b'\n', &mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(serde_json::from_slice(&line)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_and_exit_are_received() {
        let mut echo = isolated_command("/bin/sh");
        echo.args(["-c", "read request; echo $request >&0"]);
        let (mut child, mut channel) = spawn(echo, &7).unwrap();
        assert_eq!(channel.receive::<u8>(None).unwrap(), 7);
        let error = channel.receive::<u8>(None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        assert!(child.wait().unwrap().success());
    }
}

//! The socket through which wg(8) and its exporters inspect the tunnel. It implements the read-only
//! half of WireGuard's cross-platform configuration protocol
//! (<https://www.wireguard.com/xplatform/>).
//!
//! It exposes the same data as `peers`, without private or preshared keys. Nothing can be set,
//! because only the mesh manages peers. Only root can connect, connections are limited in number
//! and duration, and they are independent of the event loop.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hepto_diagnostic::{diagnostic, log};
use hepto_sandbox::wg_folder::{self, Hold};
use hepto_tunnel::Observer;
use nix::errno::Errno;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::control_socket::bind_private;

/// wg(8) uses the file name without its extension as the interface name.
const SOCKET: &str = "hepto0.sock";
/// Further clients wait until a connection closes.
const MAX_CONNECTIONS: usize = 8;
/// Maximum lifetime of a connection. wg(8) and exporters send one request and disconnect.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Large enough for a `set` request with a few thousand peers.
const MAX_REQUEST_BYTES: u64 = 1 << 20;

/// The UAPI server, running on the current runtime.
pub struct Uapi {
    server: Option<tokio::task::JoinHandle<()>>,
    hold: Option<Hold>,
}

impl Uapi {
    /// Serves the socket in `run_directory`, and holds the mount point at which `exec --net`
    /// exposes it. The node works without either, so failures are only logged.
    pub fn serve(run_directory: &Path, observer: Observer) -> Uapi {
        let server = listen(&run_directory.join(wg_folder::FOLDER))
            .inspect_err(|error| {
                let directory = run_directory.display();
                log!(WARN, diagnostic!(W_UAPI::listen, directory, error));
            })
            .ok()
            .map(|listener| tokio::spawn(accept(listener, observer)));
        let hold = wg_folder::hold()
            .inspect_err(|error| log!(WARN, diagnostic!(W_UAPI::mount_point, error)))
            .ok();
        Uapi { server, hold }
    }

    /// Closes all connections, releases the mount point and returns all errors. The socket file is
    /// removed with the run directory.
    pub fn close(self) -> Vec<String> {
        if let Some(server) = self.server {
            server.abort();
        }
        let failures = wg_folder::release(self.hold);
        failures.iter().map(ToString::to_string).collect()
    }
}

fn listen(directory: &Path) -> io::Result<UnixListener> {
    match fs::create_dir(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => fs::set_permissions(directory, Permissions::from_mode(0o700))?,
    }
    bind_private(&directory.join(SOCKET))
}

/// Accepts connections until it is aborted, which also aborts the connections.
async fn accept(listener: UnixListener, observer: Observer) {
    let mut connections = JoinSet::new();
    loop {
        // Finished connections count until they are reaped here.
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                let observer = observer.clone();
                connections.spawn(async move {
                    // After a timeout or a disconnect there is nobody to report to.
                    let _ = timeout(CONNECTION_TIMEOUT, handle_connection(stream, &observer)).await;
                });
            }
            // Probably out of file descriptors: back off until some are closed.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn handle_connection(mut stream: UnixStream, observer: &Observer) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader);
    while let Some(request) = request(&mut reader).await? {
        let response = match (request.as_str(), observer.view()) {
            ("get=1", Some(view)) => view.uapi(SystemTime::now()),
            ("get=1", None) => errno(Errno::ENODEV),
            ("set=1", _) => errno(Errno::EOPNOTSUPP),
            _ => errno(Errno::EINVAL),
        };
        writer.write_all(response.as_bytes()).await?;
    }
    Ok(())
}

/// Reads a request up to its empty line and returns its first line, or `None` at the end of the
/// stream. The other lines are discarded, but must be read so that the client gets to read the
/// response.
pub async fn request(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<String>> {
    let mut reader = reader.take(MAX_REQUEST_BYTES);
    let mut first = None;
    let mut line = String::new();
    loop {
        line.clear();
        if reader.read_line(&mut line).await? == 0 || !line.ends_with('\n') {
            return Ok(None);
        }
        let text = line.trim_end_matches('\n');
        if text.is_empty() {
            return Ok(Some(first.unwrap_or_default()));
        }
        first.get_or_insert_with(|| text.to_owned());
    }
}

/// An error response in wireguard-go's format, with a negative number.
fn errno(number: Errno) -> String {
    format!("errno={}\n\n", -(number as i32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::main(flavor = "current_thread")]
    async fn requests(mut text: &[u8]) -> Vec<String> {
        let mut found = Vec::new();
        while let Some(request) = request(&mut text).await.unwrap() {
            found.push(request);
        }
        found
    }

    #[test]
    fn request_ends_at_empty_line_and_yields_first_line() {
        assert_eq!(requests(b"get=1\n\n"), ["get=1"]);
        assert_eq!(
            requests(b"set=1\nprivate_key=00\n\nget=1\n\n"),
            ["set=1", "get=1"]
        );
        assert_eq!(requests(b"\n"), [""], "treated as an unknown request");
        for truncated in ["", "get=1", "get=1\n", "set=1\nfwmark=0"] {
            assert!(
                requests(truncated.as_bytes()).is_empty(),
                "{truncated:?} is incomplete"
            );
        }
    }

    #[test]
    fn oversized_request_is_dropped() {
        let mut endless = b"set=1\n".to_vec();
        endless.resize(MAX_REQUEST_BYTES as usize + 100, b'a');
        assert!(requests(&endless).is_empty());
    }
}

//! The node's side of the control socket.
//!
//! Only root can use it. Both its file mode and a check of the peer's credentials (`SO_PEERCRED`)
//! enforce that.

mod messages;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use hepto_control::{Rejection, SOCKET, encode_response};
use hepto_diagnostic::{Diagnostic, diagnostic};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader as AsyncBufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

pub use self::messages::{Request, Response, parse_request};

/// Large enough for statements about every node of a cluster of the maximum size.
const MAX_REQUEST_BYTES: u64 = 1 << 22;

/// Handle through which other components of the node send control requests.
#[derive(Debug, Clone)]
pub struct RequestSender(mpsc::Sender<PendingRequest>);

impl RequestSender {
    /// Sends a request to the event loop. Returns `None` if the loop has exited.
    pub async fn request(&self, request: Request) -> Option<Response> {
        let (responder, receiver) = oneshot::channel();
        self.0
            .send(PendingRequest { request, responder })
            .await
            .ok()?;
        receiver.await.ok()
    }
}

/// A request that is queued for the event loop.
#[derive(Debug)]
pub struct PendingRequest {
    /// The parsed request.
    pub request: Request,
    /// Channel back to the client.
    pub responder: oneshot::Sender<Response>,
}

impl PendingRequest {
    /// Sends the response, or the reason for a refusal.
    pub fn respond(self, result: Result<Response, Diagnostic>) {
        let response = result.unwrap_or_else(Response::refused);
        // The client may have disconnected.
        let _ = self.responder.send(response);
    }
}

/// Serves the control socket in `run_directory` on the current runtime. The receiver yields
/// requests from both the socket and the returned sender.
///
/// # Errors
/// `E-CONTROL` if the socket cannot be created.
pub fn serve(
    run_directory: &Path,
) -> Result<(RequestSender, mpsc::Receiver<PendingRequest>), Diagnostic> {
    let path = run_directory.join(SOCKET);
    let listener = bind_private(&path)
        .map_err(|error| diagnostic!(E_CONTROL, path = path.display(), error))?;
    let (sender, receiver) = mpsc::channel(16);
    let requests = RequestSender(sender);
    let node = requests.clone();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(handle_connection(stream, node.clone()))),
                // Probably out of file descriptors: back off until some are closed.
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    });
    Ok((requests, receiver))
}

/// Binds a socket that only root can use.
pub fn bind_private(path: &Path) -> std::io::Result<UnixListener> {
    // This process holds the node's lock, so an existing socket is stale.
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn handle_connection(stream: UnixStream, node: RequestSender) {
    if !stream.peer_cred().is_ok_and(|peer| peer.uid() == 0) {
        return;
    }
    let (reader, mut writer) = stream.into_split();
    let mut reader = AsyncBufReader::new(reader);
    let mut line = Vec::new();
    loop {
        line.clear();
        match (&mut reader)
            .take(MAX_REQUEST_BYTES)
            .read_until(b'\n', &mut line)
            .await
        {
            Ok(read) if read > 0 => {}
            _ => return,
        }
        let response = match parse_request(&line) {
            Ok(request) => match node.request(request).await {
                Some(response) => response,
                None => return,
            },
            Err(error) => Response::Rejected(Rejection::Error(error.to_string())),
        };
        let Ok(text) = encode_response(&response) else {
            return;
        };
        if writer.write_all(text.as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Responds to every request with `Stopping` until the process exits.
pub async fn reject_requests(mut requests: mpsc::Receiver<PendingRequest>) {
    while let Some(pending) = requests.recv().await {
        pending.respond(Ok(Response::Rejected(Rejection::Stopping)));
    }
}

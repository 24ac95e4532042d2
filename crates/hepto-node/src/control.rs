//! The control socket, over which commands send requests to a running node. The protocol is
//! versioned, with one JSON object per line in each direction.
//!
//! Only root can use the socket. Both its file mode and a check of the peer's credentials
//! (`SO_PEERCRED`) enforce that.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use hepto_base::process::Process;
use hepto_cluster_status::ClusterStatus;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::MasterSnapshot;
use hepto_mesh::core::Enforcement;
use hepto_mesh::revoke_accept_lock::Facts;
use rustix::net::sockopt::socket_peercred;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader as AsyncBufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::status::{NodeList, PeerStatus, Status};

/// File name of the socket in the run directory.
pub const SOCKET: &str = "control.sock";
/// Protocol version, sent with every request and response.
const VERSION: u32 = 1;
/// Large enough for statements about every node of a cluster of the maximum size.
const MAX_REQUEST_BYTES: u64 = 1 << 22;
/// Default read timeout of a [`Client`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request from a command to the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Returns the status report.
    Status,
    /// Like `Status`, and updates the summary that other nodes receive.
    Summarize,
    /// Queries all nodes.
    ClusterStatus,
    /// Lists the peers.
    Peers,
    /// Stops the node. The connection stays open until the process exits.
    Stop,
    /// Stops k3s and its pods until `Resume`. The mesh keeps running.
    Pause,
    /// Starts k3s again after `Pause`.
    Resume,
    /// Creates a snapshot on a master. The response is sent when it is complete.
    #[serde(rename = "snapshot")]
    MasterSnapshot,
    /// Starts a cluster reset from this master's data.
    Recover,
    /// Executes the installed binary. The connection stays open until it takes over.
    Reload,
    /// Returns the [`MembershipState`].
    Nodes,
    /// Submits statements signed with the operator key, each in base64.
    Statements(Vec<String>),
    /// Lists, changes or tests the notification targets.
    Notify(hepto_notify::Command),
}

/// The membership state that an operator's command needs before it signs a statement.
#[derive(Debug, Serialize, Deserialize)]
pub struct MembershipState {
    /// Members, revoked nodes, invitations and applicants.
    pub list: NodeList,
    /// The state that new statements build on.
    pub facts: Facts,
    /// Whether the node's own identity may sign for the operator.
    pub is_operator: bool,
    /// Fingerprint of the operator key, if the config names one.
    #[serde(default)]
    pub operator: Option<String>,
    /// Addresses that an invited machine can contact.
    pub addresses: Vec<SocketAddr>,
    /// Enforcement state of each other member, by name.
    #[serde(default)]
    pub enforcement: BTreeMap<String, Enforcement>,
    /// Whether the node itself is revoked.
    #[serde(default)]
    pub is_revoked: bool,
    /// Applicants that lack the overlay key and cannot receive it from a peer.
    #[serde(default)]
    pub needs_key_file: Vec<String>,
}

/// The node's response to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Response {
    /// Response to `Status`.
    Status(Box<Status>),
    /// Response to `ClusterStatus`.
    ClusterStatus(Box<ClusterStatus>),
    /// Response to `Peers`.
    Peers(Vec<PeerStatus>),
    /// Response to `Stop` and to every later request.
    Stopping,
    /// Response to `Pause`, once k3s and its pods have stopped.
    Paused,
    /// Response to `Resume`.
    Resumed,
    /// Response to `MasterSnapshot`, once the file is on disk.
    #[serde(rename = "snapshot")]
    MasterSnapshot(MasterSnapshot),
    /// Response to `Recover`: the cluster reset has started.
    #[serde(rename = "recovers")]
    Recovering,
    /// Response to `Notify`.
    Notify(hepto_notify::NotifyReport),
    /// Response to `Nodes`.
    Nodes(Box<MembershipState>),
    /// Response to `Statements`: the number of them that the node now holds.
    #[serde(rename = "held")]
    Stored(usize),
    /// Response to `Statements`: they are in effect, but could not be written to disk.
    NotStored {
        /// The error message.
        what: String,
        /// The suggested fix.
        fix: String,
    },
    /// Response to `Reload`, `Pause`, `Resume`, `MasterSnapshot` or `Recover`, with the reason.
    Refused(String),
    /// The request could not be parsed.
    Error(String),
}

impl Response {
    /// The error for a response that does not match the request.
    pub fn unexpected(self) -> anyhow::Error {
        anyhow::anyhow!("unexpected response from the node: {self:?}")
    }
}

impl From<Result<MasterSnapshot, Diagnostic>> for Response {
    fn from(result: Result<MasterSnapshot, Diagnostic>) -> Self {
        match result {
            Ok(snapshot) => Response::MasterSnapshot(snapshot),
            Err(error) => Response::Refused(error.to_string()),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct RequestEnvelope {
    version: u32,
    request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
struct ResponseEnvelope {
    version: u32,
    #[serde(rename = "answer")]
    response: Response,
}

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
        let response = result.unwrap_or_else(|error| Response::Refused(error.to_string()));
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
            Err(error) => Response::Error(error.to_string()),
        };
        let Ok(mut text) = serde_json::to_vec(&ResponseEnvelope {
            version: VERSION,
            response,
        }) else {
            return;
        };
        text.push(b'\n');
        if writer.write_all(&text).await.is_err() {
            return;
        }
    }
}

/// The reason why a request is rejected. Its text is sent in [`Response::Error`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request has another protocol version.
    #[error("this node speaks version {VERSION}, not {0}")]
    Version(u32),
    /// The request is malformed or unknown; contains the JSON parser's message.
    #[error("the request cannot be read: {0}")]
    Malformed(String),
}

/// Parses one line of the protocol.
///
/// # Errors
/// If the line is malformed or has another version.
pub fn parse_request(line: &[u8]) -> Result<Request, RequestError> {
    match serde_json::from_slice(line) {
        Ok(RequestEnvelope {
            version: VERSION,
            request,
        }) => Ok(request),
        Ok(RequestEnvelope { version, .. }) => Err(RequestError::Version(version)),
        Err(error) => Err(RequestError::Malformed(error.to_string())),
    }
}

/// The error for a request that the running node is too old to support.
pub fn unsupported_request() -> Diagnostic {
    diagnostic!(E_CONTROL_OLD)
}

/// Responds to every request with `Stopping` until the process exits.
pub async fn reject_requests(mut requests: mpsc::Receiver<PendingRequest>) {
    while let Some(pending) = requests.recv().await {
        pending.respond(Ok(Response::Stopping));
    }
}

/// Blocking client for the control socket.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<BlockingStream>,
}

impl Client {
    /// Connects to the node of `run_directory`.
    ///
    /// # Errors
    /// If no process listens on the socket.
    pub fn connect(run_directory: &Path) -> std::io::Result<Client> {
        let stream = BlockingStream::connect(run_directory.join(SOCKET))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Client {
            stream: BufReader::new(stream),
        })
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// If the node disconnects, rejects the request or does not respond within ten seconds.
    /// `E-NOT-RUNNING` (exit code 3) if it is stopping.
    pub fn request(&mut self, request: Request) -> anyhow::Result<Response> {
        let response = self.exchange(request)?;
        response.context("the node closed its control socket")
    }

    /// Sends a request and waits up to `timeout` for the response.
    ///
    /// # Errors
    /// See [`Client::request`].
    pub fn request_with_timeout(
        &mut self,
        request: Request,
        timeout: Duration,
    ) -> anyhow::Result<Response> {
        self.stream.get_mut().set_read_timeout(Some(timeout))?;
        self.request(request)
    }

    /// Sends a request. Returns `None` if the connection closes without a response.
    fn exchange(&mut self, request: Request) -> anyhow::Result<Option<Response>> {
        let is_stop = request == Request::Stop;
        let mut text = serde_json::to_vec(&RequestEnvelope {
            version: VERSION,
            request,
        })?;
        text.push(b'\n');
        let sent = self.stream.get_mut().write_all(&text);
        sent.context("the node closed its control socket")?;
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Ok(0) => return Ok(None),
            // A process that exits with an unread request resets the connection.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(None),
            other => other.context("the node does not respond on its control socket")?,
        };
        let envelope: ResponseEnvelope = serde_json::from_str(&line)
            .context("cannot parse the node's response: is it running another version?")?;
        match envelope.response {
            // This matches the text of serde's error.
            Response::Error(error) if error.contains("unknown variant") => {
                Err(unsupported_request().into())
            }
            Response::Error(error) => anyhow::bail!("the node rejected the request: {error}"),
            // The reason already includes its code.
            Response::Refused(reason) => anyhow::bail!(reason),
            Response::Stopping if !is_stop => Err(diagnostic!(E_NOT_RUNNING::stopping)
                .with_exit(Exit::NotReady)
                .into()),
            response => Ok(Some(response)),
        }
    }

    /// Requests the status report.
    pub fn status(&mut self) -> anyhow::Result<Status> {
        match self.request(Request::Status)? {
            Response::Status(status) => Ok(*status),
            response => Err(response.unexpected()),
        }
    }

    /// Requests the status of the whole cluster.
    pub fn cluster_status(&mut self) -> anyhow::Result<ClusterStatus> {
        match self.request(Request::ClusterStatus)? {
            Response::ClusterStatus(status) => Ok(*status),
            response => Err(response.unexpected()),
        }
    }

    /// Requests the list of peers.
    pub fn peers(&mut self) -> anyhow::Result<Vec<PeerStatus>> {
        match self.request(Request::Peers)? {
            Response::Peers(peers) => Ok(peers),
            response => Err(response.unexpected()),
        }
    }

    /// Opens the process that listens on the socket.
    ///
    /// # Errors
    /// If it has exited.
    pub fn process(&self) -> std::io::Result<Process> {
        Process::open(socket_peercred(self.stream.get_ref())?.pid)
    }

    /// Requests a reload. Returns when the installed binary takes over.
    ///
    /// # Errors
    /// If the node refuses, or does not respond within `timeout`.
    pub fn reload(mut self, timeout: Duration) -> anyhow::Result<()> {
        self.stream.get_mut().set_read_timeout(Some(timeout))?;
        match self.exchange(Request::Reload)? {
            Some(response) => Err(response.unexpected()),
            None => Ok(()),
        }
    }

    /// Requests a snapshot and waits for it.
    ///
    /// # Errors
    /// If the node refuses, disconnects or does not respond within `timeout`.
    pub fn master_snapshot(mut self, timeout: Duration) -> anyhow::Result<MasterSnapshot> {
        match self.request_with_timeout(Request::MasterSnapshot, timeout)? {
            Response::MasterSnapshot(snapshot) => Ok(snapshot),
            response => Err(response.unexpected()),
        }
    }

    /// Waits up to `timeout` for the node's process to exit. Returns whether it has.
    pub fn wait_for_exit(mut self, timeout: Duration) -> bool {
        let timeout_set = self.stream.get_mut().set_read_timeout(Some(timeout));
        timeout_set.is_ok() && matches!(self.stream.read_line(&mut String::new()), Ok(0))
    }
}

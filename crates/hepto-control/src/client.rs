//! A command's side of the control socket.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use hepto_base::process::Process;
use hepto_cluster_status::ClusterStatus;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::MasterSnapshot;
use hepto_status::{PeerStatus, Status};
use rustix::net::sockopt::socket_peercred;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::protocol::{
    Request, RequestEnvelope, Response, ResponseEnvelope, SOCKET, ServiceMessage, UNKNOWN_REQUEST,
    VERSION,
};

/// Default read timeout of a [`Client`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets a busy node respond to the last poll of a wait.
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const UNPARSABLE: &str = "cannot parse the node's response: is it running another version?";

/// The error for a request that the running node is too old to support.
pub fn unsupported_request() -> Diagnostic {
    diagnostic!(E_CONTROL_OLD)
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

    /// Shortens the response timeout for a caller that has only `remaining` left.
    pub fn limit_timeout(&mut self, remaining: Duration) -> std::io::Result<()> {
        let timeout = remaining.clamp(MIN_RESPONSE_TIMEOUT, RESPONSE_TIMEOUT);
        self.stream.get_mut().set_read_timeout(Some(timeout))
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
        let is_for_service = matches!(request, Request::Service(_));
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
        let response = match serde_json::from_str(&line) {
            Ok(ResponseEnvelope { response, .. }) => Ok(response),
            Err(_) if is_for_service => serde_json::from_str(&line)
                .map(|ResponseEnvelope { response, .. }| Response::Service(response)),
            Err(error) => Err(error),
        };
        match response.context(UNPARSABLE)? {
            Response::Error(error) if error.contains(UNKNOWN_REQUEST) => {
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

    /// Sends a command to the service with this name, and waits up to `timeout` for its response.
    ///
    /// # Errors
    /// See [`Client::request`].
    pub fn call_service<T: DeserializeOwned>(
        &mut self,
        name: &str,
        command: &impl Serialize,
        timeout: Duration,
    ) -> anyhow::Result<T> {
        let message = ServiceMessage {
            name: name.into(),
            body: serde_json::to_value(command)?,
        };
        match self.request_with_timeout(Request::Service(message), timeout)? {
            Response::Service(message) => serde_json::from_value(message.body).context(UNPARSABLE),
            response => Err(response.unexpected()),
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

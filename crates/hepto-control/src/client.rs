//! A command's side of the control socket.

use std::fmt::Debug;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use hepto_base::process::Process;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use rustix::net::sockopt::socket_peercred;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::lifecycle::{LifecycleRequest, LifecycleResponse};
use crate::protocol::{
    Rejection, Request, SOCKET, ServiceMessage, UNKNOWN_REQUEST, decode_response, encode_request,
};

/// Default read timeout of a [`Client`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets a busy node respond to the last poll of a wait.
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const CLOSED: &str = "the node closed its control socket";
const UNPARSABLE: &str = "cannot parse the node's response: is it running another version?";

/// The error for a request that the running node is too old to support.
pub fn unsupported_request() -> Diagnostic {
    diagnostic!(E_CONTROL_OLD)
}

/// The error for a response that does not match the request.
pub fn unexpected_response(response: impl Debug) -> anyhow::Error {
    anyhow::anyhow!("unexpected response from the node: {response:?}")
}

/// Parses a response, and turns a rejection into an error.
fn parse_response<R: DeserializeOwned>(line: &str) -> anyhow::Result<R> {
    let Ok(rejection) = decode_response::<Rejection>(line) else {
        return decode_response(line).context(UNPARSABLE);
    };
    Err(match rejection {
        Rejection::Error(error) if error.contains(UNKNOWN_REQUEST) => unsupported_request().into(),
        Rejection::Error(error) => anyhow::anyhow!("the node rejected the request: {error}"),
        Rejection::Refused(reason) => anyhow::anyhow!(reason),
        Rejection::Stopping => diagnostic!(E_NOT_RUNNING::stopping)
            .with_exit(Exit::NotReady)
            .into(),
    })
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
    pub fn request<R: Request>(&mut self, request: R) -> anyhow::Result<R::Response> {
        let line = self.exchange(&request)?.context(CLOSED)?;
        parse_response(&line)
    }

    /// Sends a request and waits up to `timeout` for the response.
    ///
    /// # Errors
    /// See [`Client::request`].
    pub fn request_with_timeout<R: Request>(
        &mut self,
        request: R,
        timeout: Duration,
    ) -> anyhow::Result<R::Response> {
        self.stream.get_mut().set_read_timeout(Some(timeout))?;
        self.request(request)
    }

    /// Sends a request. Returns the response's line, or `None` if the connection closes without one.
    fn exchange(&mut self, request: &impl Request) -> anyhow::Result<Option<String>> {
        let text = encode_request(request)?;
        self.stream
            .get_mut()
            .write_all(text.as_bytes())
            .context(CLOSED)?;
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Ok(0) => return Ok(None),
            // A process that exits with an unread request resets the connection.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(None),
            other => other.context("the node does not respond on its control socket")?,
        };
        Ok(Some(line))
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
        let response = self.request_with_timeout(message, timeout)?;
        serde_json::from_value(response.body).context(UNPARSABLE)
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
        let Some(line) = self.exchange(&LifecycleRequest::Reload)? else {
            return Ok(());
        };
        let response: LifecycleResponse = parse_response(&line)?;
        Err(unexpected_response(response))
    }

    /// Requests that the node stops. Succeeds if it is already stopping.
    ///
    /// # Errors
    /// If the node disconnects or does not respond.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let line = self.exchange(&LifecycleRequest::Stop)?.context(CLOSED)?;
        if let Ok(Rejection::Stopping) = decode_response(&line) {
            return Ok(());
        }
        let response: LifecycleResponse = parse_response(&line)?;
        Err(unexpected_response(response))
    }

    /// Waits up to `timeout` for the node's process to exit. Returns whether it has.
    pub fn wait_for_exit(mut self, timeout: Duration) -> bool {
        let timeout_set = self.stream.get_mut().set_read_timeout(Some(timeout));
        timeout_set.is_ok() && matches!(self.stream.read_line(&mut String::new()), Ok(0))
    }
}

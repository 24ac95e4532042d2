//! The connection of `volume import` to a master, and through it to the upload.

use std::io;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hepto_base::plain_text;
use hepto_base::sync::lock;
use hepto_control::node_selection::Target;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_restic::{FileType, Id, Storage};
use hepto_rpc::Error;
use hepto_volume::import::Action;
use hepto_volume::repository::message::decode_listing;
use serde::de::DeserializeOwned;

use super::protocol::{self, Destination, Request};
use crate::server_process;

/// How long an upload waits for its connection to return.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Starts `volume serve-import` when it is needed. That process has the timeouts.
pub struct Client {
    target: Target,
    server: Mutex<Option<Server>>,
}

struct Server {
    child: Child,
    socket: UnixStream,
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Server {
    fn exchange(
        &mut self,
        request: &Request,
        data: &[u8],
    ) -> Result<Result<Vec<u8>, Diagnostic>, Error> {
        protocol::send(&mut self.socket, request, data)?;
        let (result, data): (Result<(), Diagnostic>, _) = protocol::receive(&mut self.socket)?;
        let data = protocol::read_all(data)?;
        Ok(result.map(|()| data))
    }

    /// Whether it has exited because the administrator may not import.
    fn was_denied(&mut self) -> bool {
        let _ = self.child.kill();
        let code = self.child.wait().ok().and_then(|status| status.code());
        code == Some(Exit::NoPermission as i32)
    }
}

impl Client {
    pub fn new(target: &Target) -> Client {
        Client {
            target: target.clone(),
            server: Mutex::default(),
        }
    }

    /// Sends a request once, and decodes its response.
    pub fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Diagnostic> {
        serde_json::from_slice(&self.send(request, &[])?).map_err(disconnected)
    }

    fn send(&self, request: &Request, data: &[u8]) -> Result<Vec<u8>, Diagnostic> {
        let mut slot = lock(&self.server);
        let mut server = match slot.take() {
            Some(server) => server,
            None => {
                let started = server_process::start("serve-import", &self.target, Stdio::inherit());
                let (child, socket) = started.map_err(disconnected)?;
                Server { child, socket }
            }
        };
        match server.exchange(request, data) {
            Ok(response) => {
                *slot = Some(server);
                response
            }
            Err(_) if server.was_denied() => {
                Err(diagnostic!(E_IMPORT_REFUSED::denied).with_exit(Exit::NoPermission))
            }
            Err(error) => Err(disconnected(error)),
        }
    }

    /// Sends an action to the node, and retries during an outage.
    fn relay(&self, to: &Destination, action: Action, data: &[u8]) -> Result<Vec<u8>, Diagnostic> {
        let request = Request::Relay(to.clone(), action);
        let start = Instant::now();
        let mut interval = Duration::from_secs(1);
        loop {
            match self.send(&request, data) {
                Err(error)
                    if error.code() == Code::E_IMPORT_CONNECTION
                        && start.elapsed() < OUTAGE_TIMEOUT =>
                {
                    eprintln!("{}; retrying", plain_text(&error.message()));
                }
                result => return result,
            }
            // After a restart of the master, the server is in a network namespace that is gone.
            *lock(&self.server) = None;
            std::thread::sleep(interval);
            interval = MAX_RETRY_INTERVAL.min(2 * interval);
        }
    }
}

fn disconnected(error: impl std::error::Error) -> Diagnostic {
    diagnostic!(E_IMPORT_CONNECTION::master, error)
}

/// The repository of an upload.
pub struct Repository {
    client: Arc<Client>,
    destination: Destination,
    token: u64,
}

impl Repository {
    /// Creates it, unless an earlier run has.
    pub fn open(client: Arc<Client>, destination: Destination) -> Result<Repository, Diagnostic> {
        let token = client.relay(&destination, Action::Begin, &[])?;
        Ok(Repository {
            token: serde_json::from_slice(&token).map_err(disconnected)?,
            client,
            destination,
        })
    }

    fn relay(&self, action: Action, data: &[u8]) -> io::Result<Vec<u8>> {
        let response = self.client.relay(&self.destination, action, data);
        response.map_err(io::Error::other)
    }
}

impl Storage for Repository {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        decode_listing(&self.relay(Action::List(kind), &[])?).map_err(io::Error::other)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.relay(Action::Read(kind, *id), &[])
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        let data = self.read(kind, id)?;
        let part = data.get(offset as usize..offset.saturating_add(length) as usize);
        Ok(part.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        self.relay(Action::Create(self.token, kind, *id), data)
            .map(drop)
    }
}

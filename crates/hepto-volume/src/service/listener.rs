//! Accepts connections from members, within limits, and gives each a thread.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hepto_diagnostic::diagnostic;

use super::cancel::Cancel;
use super::shared::{Shared, lock};
use super::state::Subject;
use super::{control, session};
use crate::wire::Error;
use crate::wire::connection::{Connection, KEEPALIVE_INTERVAL};
use crate::wire::frame::Kind;

/// A backup needs one connection for each volume of its namespace.
const MAX_CONNECTIONS_PER_PEER: usize = 96;
/// Masters are exempt, so that other nodes cannot lock them out.
const MAX_CONNECTIONS: usize = 384;
/// Only masters send larger control requests.
const MAX_RENEWAL_BYTES: u32 = 128 << 10;
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(15);

/// The socket of the volume port, and its connections. Dropping it closes them.
#[derive(Default)]
pub struct Listener {
    socket: Option<(SocketAddr, TcpListener)>,
    connections: Arc<Mutex<Vec<(String, Cancel)>>>,
}

impl Listener {
    pub fn socket(&self) -> Option<&TcpListener> {
        self.socket.as_ref().map(|(_, socket)| socket)
    }

    /// Binds the node's overlay address, which can change. Returns false if it must be retried.
    pub fn bind(&mut self, shared: &Shared) -> bool {
        let address = shared.directory.local_address();
        if self.socket.as_ref().map(|(address, _)| *address) == address {
            return true;
        }
        self.socket = None;
        let Some(address) = address else {
            return true;
        };
        let bound = TcpListener::bind(address).and_then(|socket| {
            socket.set_nonblocking(true)?;
            Ok(socket)
        });
        let problem = |error: &io::Error| diagnostic!(E_BACKUP_LISTEN, address, error);
        let problem = bound.as_ref().err().map(problem);
        shared.state().set_problem(Subject::Listener, problem);
        self.socket = bound.ok().map(|socket| (address, socket));
        self.socket.is_some()
    }

    /// Accepts some of the pending connections. Returns false if the process lacks resources.
    pub fn accept(&self, shared: &Arc<Shared>) -> bool {
        let Some(socket) = self.socket() else {
            return true;
        };
        // Bounded, so that a flood cannot delay the renewal of leases.
        for _ in 0..MAX_CONNECTIONS_PER_PEER {
            match socket.accept() {
                Ok((stream, source)) => match shared.directory.name_of(source.ip()) {
                    Some(peer) => self.admit(shared, peer, stream),
                    None => tracing::debug!(%source, "connection closed: not a member"),
                },
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
        }
        true
    }

    fn admit(&self, shared: &Arc<Shared>, peer: String, stream: TcpStream) {
        let cancel = Cancel::default();
        let mut connections = lock(&self.connections);
        let of_peer = connections.iter().filter(|(name, _)| *name == peer).count();
        let is_full = connections.len() >= MAX_CONNECTIONS && !shared.settings.is_master(&peer);
        if is_full || of_peer >= MAX_CONNECTIONS_PER_PEER || cancel.watch(&stream).is_err() {
            return tracing::debug!(peer, "connection closed: too many connections");
        }
        connections.push((peer.clone(), cancel.clone()));
        let all = self.connections.clone();
        let spawned = shared.spawn(move |shared| {
            if let Err(error) = serve(shared, (&peer, &cancel), stream) {
                tracing::debug!(peer, %error, "a connection to the volume port has ended");
            }
            lock(&all).retain(|(_, other)| !other.is_same(&cancel));
        });
        if spawned.is_err() {
            connections.pop();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let connections = lock(&self.connections);
        connections.iter().for_each(|(_, cancel)| cancel.cancel());
    }
}

fn serve(shared: &Shared, client: (&str, &Cancel), stream: TcpStream) -> Result<(), Error> {
    let mut connection = Connection::new(stream)?;
    let result = dispatch(shared, client, &mut connection);
    if let Err(error @ (Error::Rejected(_) | Error::Invalid(_) | Error::Version(_))) = &result {
        connection.send_error(&error.to_string())?;
    }
    result
}

fn dispatch(
    shared: &Shared,
    (peer, cancel): (&str, &Cancel),
    connection: &mut Connection,
) -> Result<(), Error> {
    let header = connection.receive_any_header(FIRST_FRAME_TIMEOUT)?;
    match header.kind {
        Kind::Control if header.length <= MAX_RENEWAL_BYTES || shared.settings.is_master(peer) => {
            let request = connection.receive_payload(header)?;
            let mut sent = Instant::now();
            let response = control::handle(shared, (peer, cancel), request, &mut || {
                if sent.elapsed() >= KEEPALIVE_INTERVAL {
                    sent = Instant::now();
                    if connection.send_keepalive().is_err() {
                        cancel.cancel();
                    }
                }
            });
            connection.send(Kind::Control, &response)
        }
        Kind::Repository => {
            let open = connection.receive_payload(header)?;
            session::serve(shared, (peer, cancel), connection, open)
        }
        _ => Err(Error::Invalid("unexpected first frame".into())),
    }
}

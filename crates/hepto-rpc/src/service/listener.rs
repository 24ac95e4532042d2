//! The service's thread: binds the ports, receives datagrams, and accepts connections from members
//! within limits.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_diagnostic::diagnostic;
use nix::sys::socket::{setsockopt, sockopt};

use crate::access::MAX_DATAGRAM_BYTES;
use crate::compat::{LINE_PORT, LINE_RULE};
use crate::{Call, Cancel, Connection, DATAGRAM_PORT, Error, STREAM_PORT, Service};

/// A backup needs one connection for each volume of its namespace.
const MAX_CONNECTIONS_PER_PEER: usize = 96;
/// Masters are exempt, so that other nodes cannot lock them out.
const MAX_CONNECTIONS: usize = 384;
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A socket and the address that it is bound to.
type Bound<S> = Option<(SocketAddr, S)>;

/// Runs until the service stops. Each round takes one item from each socket, so that a flood on one
/// does not delay the others.
pub fn run(service: &Arc<Service>, link: &str) {
    let mut streams = None;
    let mut lines = None;
    let mut datagrams = None;
    while !lock(&service.state).is_stopping {
        if (lock(&service.streams).keys()).any(|name| *name != LINE_RULE.name) {
            bind(service, &mut streams, STREAM_PORT, listen);
        }
        if lock(&service.streams).contains_key(LINE_RULE.name) {
            bind(service, &mut lines, LINE_PORT, listen);
        }
        if !lock(&service.datagrams).is_empty() {
            let open = |address| open_datagram_socket(address, link);
            bind(service, &mut datagrams, DATAGRAM_PORT, open);
        }
        let datagrams = datagrams.as_ref().map(|(_, socket)| socket);
        lock(&service.state).datagram_socket = datagrams.cloned();
        let mut sockets = Vec::new();
        for (address, listener) in streams.iter().chain(&lines) {
            accept(service, listener, address.port());
            sockets.push(listener.as_fd());
        }
        if let Some(socket) = datagrams {
            receive(service, socket);
            sockets.push(socket.as_fd());
        }
        let retry = (!lock(&service.state).problems.is_empty()).then_some(BIND_RETRY_INTERVAL);
        service.wakeup.wait(&sockets, retry);
    }
    lock(&service.state).datagram_socket = None;
}

/// Binds the node's overlay address, which can change.
fn bind<S>(
    service: &Service,
    bound: &mut Bound<S>,
    port: u16,
    open: impl Fn(SocketAddr) -> io::Result<S>,
) {
    let address = service
        .members
        .local_address()
        .map(|local| SocketAddr::new(local, port));
    bound.take_if(|(old, _)| Some(*old) != address);
    let (None, Some(address)) = (&bound, address) else {
        return;
    };
    let problems = &mut lock(&service.state).problems;
    let had_failed = problems.remove(&port).is_some();
    let problem = match (open(address), port) {
        (Ok(socket), _) => return *bound = Some((address, socket)),
        (Err(error), DATAGRAM_PORT) => diagnostic!(W_INGRESS_SOCKET, port, error),
        (Err(error), LINE_PORT) => diagnostic!(E_SNAPSHOT_LISTEN, address, error),
        (Err(error), _) => diagnostic!(E_BACKUP_LISTEN, address, error),
    };
    if !had_failed && port == STREAM_PORT {
        problem.log();
    }
    problems.insert(port, problem);
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpListener::bind(address)?;
    // Connections inherit this, so that a prompt response carries the ACK of its request.
    rustix::net::sockopt::set_tcp_quickack(&socket, false)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn open_datagram_socket(address: SocketAddr, link: &str) -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind(address)?;
    // Only the tunnel authenticates source addresses, and the firewall may be turned off.
    setsockopt(&socket, sockopt::BindToDevice, &link.into())?;
    socket.set_nonblocking(true)?;
    Ok(Arc::new(socket))
}

fn receive(service: &Service, socket: &UdpSocket) {
    // One more byte reveals a truncated datagram.
    let mut buffer = [0; MAX_DATAGRAM_BYTES + 1];
    if let Ok((length @ ..=MAX_DATAGRAM_BYTES, source)) = socket.recv_from(&mut buffer)
        // A pod's datagram is masqueraded to its node's address, but cannot get this port.
        && source.port() == DATAGRAM_PORT
        && let Some(peer) = service.members.name_of(source.ip())
        && let Err(error) = service.serve_datagram(peer, &buffer[..length])
    {
        tracing::debug!(%source, %error, "dropped a datagram");
    }
}

fn accept(service: &Arc<Service>, listener: &TcpListener, port: u16) {
    let (stream, source) = match listener.accept() {
        Ok(accepted) => accepted,
        Err(error) if error.kind() == ErrorKind::WouldBlock => return,
        // The process lacks resources, and the listener stays readable.
        Err(_) => return std::thread::sleep(BIND_RETRY_INTERVAL / 10),
    };
    let peer = service.members.name_of(source.ip());
    let is_allowed = port != LINE_PORT || service.authorize(peer.as_ref(), LINE_RULE);
    let peer = match peer {
        Some(peer) if is_allowed => peer,
        _ => return tracing::debug!(%source, port, "connection closed: not allowed"),
    };
    if let Err(error) = admit(service, peer, stream, port) {
        tracing::debug!(%source, port, %error, "connection closed");
    }
}

fn admit(
    service: &Arc<Service>,
    peer: NodeName,
    stream: TcpStream,
    port: u16,
) -> Result<(), Error> {
    let mut state = lock(&service.state);
    let connections = &state.connections;
    let of_peer = connections.iter().filter(|(name, _)| *name == peer).count();
    let is_full = connections.len() >= MAX_CONNECTIONS && !service.masters.contains(&peer);
    if is_full || of_peer >= MAX_CONNECTIONS_PER_PEER || state.is_stopping {
        return Err(Error::Io(ErrorKind::ResourceBusy.into()));
    }
    let cancel = Cancel::default();
    cancel.watch(&stream)?;
    let mut call = Call {
        peer: peer.clone(),
        cancel: cancel.clone(),
        connection: Connection::new(stream, port)?,
    };
    service.spawn(move |service| {
        if let Err(error) = service.serve(&mut call) {
            tracing::debug!(peer = %call.peer, %error, "a request has failed");
        }
        let connections = &mut lock(&service.state).connections;
        connections.retain(|(_, other)| !other.is_same(&call.cancel));
    })?;
    state.connections.push((peer, cancel));
    Ok(())
}

//! Receives and stores snapshots from other masters, and rejects all other peers.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use hepto_base::name::NodeName;
use hepto_config::SNAPSHOT_PORT;
use hepto_diagnostic::{diagnostic, log};

use super::Shared;
use super::store::{MasterSnapshotStore, Retention};
use super::transfer::Receiver;

/// The interval between attempts to bind the listener.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(super) fn run(
    shared: &Shared,
    store: &MasterSnapshotStore,
    masters: &[NodeName],
    retention: Retention,
) {
    let mut listener: Option<(Ipv6Addr, TcpListener)> = None;
    let mut receiver = Receiver::new(store, retention, &shared.stopping);
    shared.lock().report.stored = store.list();
    while !shared.stopping() {
        let local = shared.lock().local_address;
        // The address can change once, before k3s first starts.
        if listener.as_ref().map(|(address, _)| *address) != local {
            listener = None;
        }
        if listener.is_none() {
            listener = local.and_then(|local| Some((local, listen(shared, local)?)));
        }
        let Some((_, socket)) = &listener else {
            shared.wait(None, local.map(|_| Instant::now() + BIND_RETRY_INTERVAL));
            continue;
        };
        shared.wait(Some(socket), None);
        // Serve one connection at a time: masters retry.
        while let Ok((stream, from)) = socket.accept() {
            if shared.stopping() {
                return;
            }
            serve(shared, store, masters, &mut receiver, stream, from.ip());
        }
    }
}

fn listen(shared: &Shared, local: Ipv6Addr) -> Option<TcpListener> {
    let bound = TcpListener::bind((local, SNAPSHOT_PORT)).and_then(|socket| {
        socket.set_nonblocking(true)?;
        Ok(socket)
    });
    let mut state = shared.lock();
    match bound {
        Ok(socket) => {
            state.report.last_error = None;
            Some(socket)
        }
        Err(error) => {
            let address = SocketAddr::from((local, SNAPSHOT_PORT));
            state.report.last_error = Some(diagnostic!(E_SNAPSHOT_LISTEN, address, error));
            None
        }
    }
}

fn serve(
    shared: &Shared,
    store: &MasterSnapshotStore,
    masters: &[NodeName],
    receiver: &mut Receiver<'_>,
    stream: TcpStream,
    from: IpAddr,
) {
    // The tunnel lets a peer send only from its own derived addresses, so the source address
    // authenticates it.
    let members = shared.lock().members.clone();
    let is_from = |master: &&NodeName| members.get(*master).copied().map(IpAddr::V6) == Some(from);
    let Some(master) = masters.iter().find(is_from) else {
        shared.lock().report.rejected_connections += 1;
        return tracing::debug!(%from, "connection closed: only masters may send snapshots");
    };
    if stream.set_nonblocking(false).is_err() {
        return;
    }
    let result = receiver.serve(stream, master, || {
        shared.lock().report.activity = Some(format!("receiving one from {master}"));
    });
    let mut state = shared.lock();
    state.report.activity = None;
    state.report.stored = store.list();
    match result {
        Ok(None) => {}
        Ok(Some(snapshot)) => {
            state.report.last_error = None;
            tracing::info!(
                name = snapshot.name,
                bytes = snapshot.size,
                "stored a master's snapshot"
            );
        }
        Err(error) => {
            let reason = error.to_string();
            log!(WARN, diagnostic!(W_SNAPSHOT_NOT_KEPT::log), why = reason, %master);
            state.report.last_error =
                Some(diagnostic!(W_SNAPSHOT_NOT_KEPT::status, master, reason));
        }
    }
}

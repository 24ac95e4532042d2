//! Forwards the TCP connections from administrators' tunnels to a master. It sees only TLS records.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_diagnostic::diagnostic;
use hepto_rpc::{Connection, Reason};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::GATEWAY_PORT;
use crate::limits::{Limits, Slot};
use crate::list::GrantId;
use crate::requests::Forward;
use crate::shared::{POLL_INTERVAL, Shared, long_lived};

#[derive(Default)]
pub struct Gateway {
    /// Open only while the node has clients.
    listener: Option<TcpListener>,
    limits: Limits,
}

impl Gateway {
    pub async fn run(mut self, shared: Arc<Shared>) {
        loop {
            let error = self.accept(&shared).await.err();
            let must_wait = error.is_some() || self.listener.is_none();
            *lock(&shared.listen_error) = error.map(|error| diagnostic!(E_ADMIN_LISTEN, error));
            if must_wait {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Updates the listener, and waits briefly for a connection.
    async fn accept(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        let now = Timestamp::now();
        let has_clients = lock(&shared.replica).clients(now).next().is_some();
        let overlay = match shared.members.local_address() {
            Some(IpAddr::V6(overlay)) if has_clients => overlay,
            _ => {
                self.listener = None;
                return Ok(());
            }
        };
        let address = SocketAddr::from((overlay, GATEWAY_PORT));
        let listener = match self.listener.take() {
            Some(listener) if listener.local_addr()? == address => listener,
            _ => TcpListener::bind(address).await?,
        };
        let Ok(accepted) = timeout(POLL_INTERVAL, self.listener.insert(listener).accept()).await
        else {
            return Ok(());
        };
        let (client, source) = accepted?;
        let replica = lock(&shared.replica);
        if let Some(grant) = replica
            .clients(now)
            .find(|grant| grant.address(overlay) == source.ip())
            && let Some(slot) = self.limits.acquire(grant, shared.settings.node.clone())
        {
            tokio::spawn(forward(shared.clone(), client, grant.id, slot));
        }
        Ok(())
    }
}

async fn forward(
    shared: Arc<Shared>,
    client: TcpStream,
    id: GrantId,
    _slot: Slot,
) -> io::Result<()> {
    let state = shared.clone();
    let selected = tokio::task::spawn_blocking(move || connect(&state, id)).await?;
    let (master, connection) = selected.ok_or(io::ErrorKind::NotConnected)?;
    let mut server = long_lived(connection.socket().try_clone()?)?;
    drop(connection);
    let mut client = long_lived(client.into_std()?)?;
    let ended = shared.wait_while(|replica, now| {
        replica.is_live(&master) && replica.clients(now).any(|grant| grant.id == id)
    });
    tokio::select! {
        result = tokio::io::copy_bidirectional(&mut client, &mut server) => result.map(drop),
        // A reset does not wait behind unsent data.
        () = ended => Ok(rustix::net::sockopt::set_socket_linger(&client, Some(Default::default()))?),
    }
}

/// Connects to a master that admits the grant. One whose k3s is down is the last resort, because it
/// can still run commands. Blocks.
fn connect(shared: &Shared, id: GrantId) -> Option<(NodeName, Connection)> {
    let mut masters = shared.settings.masters.clone();
    masters.retain(|master| lock(&shared.replica).is_live(master));
    if let Some(own) = masters
        .iter()
        .position(|master| *master == shared.settings.node)
    {
        masters.swap(0, own);
    }
    let mut fallback = None;
    for master in masters {
        match shared
            .members
            .route(&master)
            .and_then(|route| route.open(&Forward(id)))
        {
            Ok((true, connection)) => return Some((master, connection)),
            Ok((false, connection)) => fallback = fallback.or(Some((master, connection))),
            Err(error) if error.is(Reason::Denied) => lock(&shared.replica).resync(&master),
            Err(error) => tracing::debug!(%master, %error, "cannot forward an administrator"),
        }
    }
    fallback
}

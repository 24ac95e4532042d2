//! A master's end of an administrator's connection: terminates TLS, and closes the connection with
//! everything that runs on it once the grant is no longer admitted.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::TlsAcceptor;

use crate::authority::COMMAND_PROTOCOL;
use crate::list::Grant;
use crate::shared::{Shared, long_lived};
use crate::{command, proxy};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection from a gateway.
pub struct Forwarded {
    pub socket: std::net::TcpStream,
    /// Whose tunnel it came from, according to the gateway. Only the token authenticates.
    pub grant: Grant,
    pub gateway: NodeName,
}

pub async fn serve(shared: Arc<Shared>, connection: Forwarded, _permit: OwnedSemaphorePermit) {
    let grant = &connection.grant;
    let session = async {
        let authority = shared
            .settings
            .authority
            .as_ref()
            .ok_or(io::ErrorKind::Unsupported)?;
        let config = Arc::new(authority.server_config().map_err(io::Error::other)?);
        let handshake = TlsAcceptor::from(config).accept(long_lived(connection.socket)?);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        if stream.get_ref().1.alpn_protocol() == Some(COMMAND_PROTOCOL) {
            return command::serve(&shared, grant, stream.into()).await;
        }
        proxy::serve(&shared.settings.directory, grant, stream.into()).await
    };
    let result = tokio::select! {
        result = session => result,
        () = shared.wait_while(|replica, now| replica.admit(grant.id, now).is_some()) => Ok(()),
    };
    if let Err(error) = result {
        tracing::debug!(administrator = grant.name, %error, "a connection has failed");
    }
}

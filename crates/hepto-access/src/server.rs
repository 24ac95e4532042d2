//! A master's end of an administrator's connection: terminates TLS, and closes the connection with
//! everything that runs on it once the grant is no longer admitted.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use tokio_rustls::TlsAcceptor;

use crate::authority::{COMMAND_PROTOCOL, HTTP2_PROTOCOL};
use crate::command;
use crate::limits::Slot;
use crate::list::Grant;
use crate::proxy::Proxy;
use crate::shared::{Shared, long_lived};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection from a gateway.
pub struct Forwarded {
    pub socket: std::net::TcpStream,
    /// Whose tunnel it came from, according to the gateway. Only the token authenticates.
    pub grant: Grant,
    pub gateway: NodeName,
}

pub async fn serve(shared: Arc<Shared>, connection: Forwarded, slot: Slot) {
    let grant = &connection.grant;
    let session = async {
        let authority = shared
            .settings
            .authority
            .as_ref()
            .ok_or(io::ErrorKind::Unsupported)?;
        let mut config = authority.server_config().map_err(io::Error::other)?;
        if slot.is_refused {
            // A client would keep this connection, and send all its requests there.
            config.alpn_protocols.retain(|name| name != HTTP2_PROTOCOL);
        }
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(long_lived(connection.socket)?);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let protocol = stream.get_ref().1.alpn_protocol();
        if protocol == Some(COMMAND_PROTOCOL) {
            return command::serve(&shared, grant, &slot, stream.into()).await;
        }
        let proxy = Proxy::new(&shared.settings.directory, grant, &slot);
        match protocol == Some(HTTP2_PROTOCOL) {
            true => proxy.serve_http2(stream.into()).await,
            false => proxy.serve_http1(stream.into()).await,
        }
    };
    let result = tokio::select! {
        result = session => result,
        () = shared.wait_while(|replica, now| replica.admit(grant.id, now).is_some()) => Ok(()),
    };
    if let Err(error) = result {
        tracing::debug!(administrator = grant.name, %error, "a connection has failed");
    }
}

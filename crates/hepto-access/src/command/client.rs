//! Runs a command from an administrator's computer.

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::signal::ctrl_c;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::frame::{self, Start, Stream};
use crate::authority::{COMMAND_PROTOCOL, SERVER_NAME};
use crate::profile::Credentials;

/// After a gateway restarts, WireGuard needs 15 s to start a new handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(25);

type Frame = (u8, Vec<u8>);

/// Runs a subcommand on a master, with this process's standard input and error. Returns its exit
/// code. It is never retried, because it may have had an effect.
pub async fn run(
    credentials: Credentials,
    arguments: Vec<OsString>,
    output: &mut dyn Write,
) -> Result<u8, Diagnostic> {
    let (reader, writer) = tokio::io::split(connect(&credentials).await?);
    let token = credentials.token;
    let has_terminal = io::stdin().is_terminal();
    let start = Start {
        token,
        arguments,
        has_terminal,
    };
    let (sender, frames) = mpsc::channel(2);
    let input = sender.clone();
    std::thread::spawn(move || read_input(&input));
    // The command handles the first Ctrl-C. The second one disconnects.
    let interrupts = async {
        ctrl_c().await?;
        let _ = sender.try_send((frame::INTERRUPT, Vec::new()));
        ctrl_c().await
    };
    tokio::select! {
        result = receive(reader, output) => result,
        Err(error) = send(writer, &start, frames) => Err(disconnected(error)),
        Ok(()) = interrupts => Ok(Exit::Interrupted as u8),
    }
}

/// Tries all gateways at once, and uses the first that reaches a master.
async fn connect(credentials: &Credentials) -> Result<Stream, Diagnostic> {
    let failure =
        |errors: String| diagnostic!(E_ADMIN_REMOTE::connect, errors).with_exit(Exit::NotReady);
    let connector = connector(credentials).map_err(|error| failure(error.to_string()))?;
    let mut attempts = JoinSet::new();
    let mut errors = Vec::new();
    for &gateway in &credentials.gateways {
        let attempt = handshake(connector.clone(), gateway);
        attempts.spawn(async move { (gateway, timeout(CONNECT_TIMEOUT, attempt).await) });
    }
    while let Some(Ok((gateway, result))) = attempts.join_next().await {
        errors.push(match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => return Ok(stream),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
                ) =>
            {
                format!("{gateway}: the gateway responds, but no master admits you")
            }
            Err(error) => format!("{gateway}: {error}"),
        });
    }
    Err(failure(errors.join("; ")))
}

fn connector(credentials: &Credentials) -> Result<TlsConnector, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(credentials.certificate.clone())?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![COMMAND_PROTOCOL.into()];
    Ok(Arc::new(config).into())
}

async fn handshake(connector: TlsConnector, gateway: SocketAddr) -> io::Result<Stream> {
    let socket = TcpStream::connect(gateway).await?;
    socket.set_nodelay(true)?;
    let name = SERVER_NAME.try_into().expect("the constant is a DNS name");
    Ok(connector.connect(name, socket).await?.into())
}

fn read_input(frames: &Sender<Frame>) {
    let mut buffer = vec![0; frame::CHUNK_BYTES];
    loop {
        let length = io::stdin().read(&mut buffer).unwrap_or(0);
        if frames
            .blocking_send((frame::STDIN, buffer[..length].into()))
            .is_err()
            || length == 0
        {
            return;
        }
    }
}

async fn send(
    mut writer: WriteHalf<Stream>,
    start: &Start,
    mut frames: Receiver<Frame>,
) -> io::Result<()> {
    frame::write(&mut writer, frame::START, &serde_json::to_vec(start)?).await?;
    while let Some((kind, payload)) = frames.recv().await {
        frame::write(&mut writer, kind, &payload).await?;
    }
    Ok(())
}

async fn receive(mut reader: ReadHalf<Stream>, output: &mut dyn Write) -> Result<u8, Diagnostic> {
    loop {
        let frame = timeout(frame::TIMEOUT, frame::read(&mut reader)).await;
        let (kind, payload) = frame
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(disconnected)?;
        let written = match (kind, &payload[..]) {
            (frame::EXIT, &[code]) => return Ok(code),
            (frame::STDOUT, data) => output.write_all(data).and_then(|()| output.flush()),
            (frame::STDERR, data) => io::stderr().write_all(data),
            _ => return Err(disconnected(ErrorKind::InvalidData.into())),
        };
        match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(Exit::Failed as u8),
            result => result
                .map_err(|error| diagnostic!(E_ADMIN_FILE::write, path = "the output", error))?,
        }
    }
}

fn disconnected(error: io::Error) -> Diagnostic {
    diagnostic!(E_ADMIN_REMOTE::disconnected, error = error.kind())
}

#[cfg(test)]
mod tests {
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::Authority;
    use crate::testing::authority;

    #[tokio::test]
    async fn only_a_server_with_the_cluster_key_is_accepted() {
        for (server, is_accepted) in [
            (authority(), true),
            (Authority::new("acides", "other"), false),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let credentials = Credentials {
                gateways: vec![listener.local_addr().unwrap()],
                certificate: authority().certificate().into(),
                token: String::new(),
            };
            let acceptor = TlsAcceptor::from(Arc::new(server.server_config().unwrap()));
            tokio::spawn(async move { acceptor.accept(listener.accept().await?.0).await });
            assert_eq!(connect(&credentials).await.is_ok(), is_accepted);
        }
    }
}

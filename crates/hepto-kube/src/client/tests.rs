//! The real transport and tasks, against a TLS server on loopback.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};
use std::{fs, thread};

use rcgen::generate_simple_self_signed;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;
use crate::testing::fixture::target;
use crate::{K3sState, Kube, MeshView, Registration, Role, Target, blocking};

/// Responds to every GET with an empty list, except that it leaves watches open. Returns a target
/// with valid credentials, and a channel with one message for each connection.
fn serve(directory: &TempDir) -> (Target, mpsc::Receiver<()>) {
    let server = generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
    let key = PrivateKeyDer::try_from(server.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| {
            let chain = vec![server.cert.der().clone()];
            builder.with_no_client_auth().with_single_cert(chain, key)
        });
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = Target {
        local_api: listener.local_addr().unwrap(),
        ..target(Role::Agent, "pluto", directory)
    };
    fs::write(&target.credentials.ca_file, server.cert.pem()).unwrap();
    renew_certificate(&target);
    let (connected, connections) = mpsc::channel();
    thread::spawn(move || {
        for socket in listener.incoming() {
            let _ = connected.send(());
            let session = ServerConnection::new(config.clone()).unwrap();
            thread::spawn(move || respond(StreamOwned::new(session, socket?)));
        }
    });
    (target, connections)
}

fn respond(stream: impl io::Read + Write) -> io::Result<()> {
    const BODY: &str = r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#;
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > 0 {
        if head.ends_with("\r\n\r\n") {
            let response = if std::mem::take(&mut head).contains("watch=true") {
                "Transfer-Encoding: chunked\r\n\r\n".into()
            } else {
                format!("Content-Length: {}\r\n\r\n{BODY}", BODY.len())
            };
            write!(stream.get_mut(), "HTTP/1.1 200 OK\r\n{response}")?;
            stream.get_mut().flush()?;
        }
    }
    Ok(())
}

fn renew_certificate(target: &Target) {
    let client = generate_simple_self_signed(["client".into()]).unwrap();
    let replace = |path, pem: String| hepto_base::atomic_file::write(path, 0o600, pem.as_bytes());
    replace(&target.credentials.certificate, client.cert.pem()).unwrap();
    replace(&target.credentials.key, client.signing_key.serialize_pem()).unwrap();
}

/// Suspends the client's timeouts while the result is alive. Tokio does not advance a paused clock
/// during a blocking task.
fn suspend_timeouts() -> mpsc::Sender<()> {
    tokio::time::pause();
    let (guard, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

#[tokio::test]
async fn connection_is_reused_until_the_certificate_is_renewed() {
    let _guard = suspend_timeouts();
    let directory = tempfile::tempdir().unwrap();
    let (target, connections) = serve(&directory);
    let client = local_client(&target);
    for _ in 0..2 {
        for _ in 0..5 {
            check_ready(&client).await.unwrap();
        }
        assert_eq!(connections.try_iter().count(), 1);
        renew_certificate(&target);
    }
}

#[tokio::test]
async fn errors_are_described_without_library_text() {
    let _guard = suspend_timeouts();
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [(target, _), (other, _)] = directories.each_ref().map(serve);
    let error_at = async |address| {
        let mut target = target.clone();
        target.local_api = address;
        let error = check_ready(&local_client(&target)).await;
        error.unwrap_err().to_string()
    };
    let expected = format!("{} has a certificate from another cluster", other.local_api);
    assert_eq!(error_at(other.local_api).await, expected);
    // Bound, so that no other process gets the port, but not listening.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = socket.local_addr().unwrap();
    assert_eq!(
        error_at(closed).await,
        format!("{closed} refuses connections")
    );
    fs::remove_file(&target.credentials.key).unwrap();
    assert!(error_at(closed).await.contains("client.key is missing"));
}

#[tokio::test]
async fn tasks_end_when_the_client_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let (target, _) = serve(&directory);
    let view = watch::channel(MeshView::default()).1;
    let timed_out = Error::timed_out(target.local_api);
    let kube = Kube::start(target, view, &tokio::runtime::Handle::current());
    let mut report = kube.report();
    kube.set_k3s_state(K3sState::Running);
    // On a busy machine, a first attempt may time out.
    while let Registration::Unknown(error) = &report.registration {
        assert_eq!(error.as_ref().unwrap_or(&timed_out), &timed_out);
        report = kube.report_changed(&report).await;
    }
    assert_eq!(report.registration, Registration::Unregistered);
    assert!(!kube.has_failed());
    let mut task = kube.wait_for_masters(async { 36 });
    let json = kube.storage().json;
    drop(kube);
    while task.recv().await.is_some() {}
    assert_eq!(json.get("/version").await, Err(Error::NoMaster));
}

#[test]
fn command_needs_no_runtime() {
    let directory = tempfile::tempdir().unwrap();
    let (target, _) = serve(&directory);
    assert!(blocking::volumes(&target, "pluto").unwrap().is_empty());
}

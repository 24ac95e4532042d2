//! A mock of containerd's CRI socket.

use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use hepto_base::sync::lock;
use http::{HeaderMap, HeaderValue, Request, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::net::UnixStream;

/// A gRPC message follows a compression flag and its 32-bit length.
const PREFIX_BYTES: usize = 5;

#[derive(Debug, Default)]
struct State {
    error: Option<String>,
    /// The path and the message of each request.
    requests: Vec<(String, Vec<u8>)>,
}

/// Responds to every request with a sandbox ID, or with an error. It runs until the process exits.
#[derive(Debug, Clone, Default)]
pub struct CriServer(Arc<Mutex<State>>);

impl CriServer {
    /// The ID of every sandbox.
    pub const SANDBOX_ID: &str = "1234";

    /// Listens on `socket`, and creates its directory.
    ///
    /// # Panics
    /// If it cannot listen.
    #[must_use]
    pub fn start(socket: &Path, error: Option<&str>) -> CriServer {
        let server = CriServer::default();
        server.set_error(error);
        fs::create_dir_all(socket.parent().expect("a directory")).expect("create the directory");
        let listener = UnixListener::bind(socket).expect("listen");
        let handler = server.clone();
        thread::spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_io().build().expect("a runtime");
            for stream in listener.incoming().flatten() {
                stream.set_nonblocking(true).expect("a socket");
                // The client may disconnect at any time.
                let _ = runtime.block_on(handler.serve(stream));
            }
        });
        server
    }

    /// Makes the following requests fail with this message, or succeed.
    pub fn set_error(&self, error: Option<&str>) {
        lock(&self.0).error = error.map(String::from);
    }

    /// Returns the messages that a method of the runtime service has received.
    #[must_use]
    pub fn requests(&self, method: &str) -> Vec<Vec<u8>> {
        let wanted = format!("/runtime.v1.RuntimeService/{method}");
        let state = lock(&self.0);
        let matching = state.requests.iter().filter(|(path, _)| *path == wanted);
        matching.map(|(_, message)| message.clone()).collect()
    }

    async fn serve(&self, stream: std::os::unix::net::UnixStream) -> anyhow::Result<()> {
        let mut connection = h2::server::handshake(UnixStream::from_std(stream)?).await?;
        while let Some(accepted) = connection.accept().await {
            let (request, sender) = accepted?;
            tokio::spawn(self.clone().respond(request, sender));
        }
        Ok(())
    }

    async fn respond(
        self,
        mut request: Request<RecvStream>,
        mut sender: SendResponse<Bytes>,
    ) -> anyhow::Result<()> {
        let mut frame = Vec::new();
        while let Some(chunk) = request.body_mut().data().await {
            frame.extend_from_slice(&chunk?);
        }
        let path = request.uri().path().to_owned();
        let mut state = lock(&self.0);
        state.requests.push((path, frame.split_off(PREFIX_BYTES)));
        let response = Response::builder().header("content-type", "application/grpc");
        if let Some(error) = &state.error {
            let message = utf8_percent_encode(error, NON_ALPHANUMERIC).to_string();
            let response = response.header("grpc-status", "2");
            sender.send_response(response.header("grpc-message", message).body(())?, true)?;
            return Ok(());
        }
        let mut stream = sender.send_response(response.body(())?, false)?;
        // The prefix, then field 1 with its length.
        let body = [b"\0\0\0\0\x06\x0a\x04", CriServer::SANDBOX_ID.as_bytes()].concat();
        stream.send_data(body.into(), false)?;
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Ok(stream.send_trailers(trailers)?)
    }
}

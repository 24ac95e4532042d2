//! The HTTP server of all mocks. Handlers write raw bytes, so they can also break the protocol.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use rcgen::{Certificate, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// An HTTP/1.1 request.
#[derive(Debug)]
pub struct HttpRequest {
    /// The method.
    pub method: String,
    /// The path and the query.
    pub target: String,
    /// The minor version: 0 for HTTP/1.0.
    pub version: u8,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body. Only [`serve_http`] reads it.
    pub body: Vec<u8>,
}

impl HttpRequest {
    /// Reads a request up to its body. Fails if it is malformed or incomplete.
    pub fn read(mut stream: impl BufRead) -> io::Result<HttpRequest> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_until(b'\n', &mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut request = httparse::Request::new(&mut headers);
        request.parse(&head).map_err(io::Error::other)?;
        let headers = request.headers.iter().map(|header| {
            let value = String::from_utf8_lossy(header.value);
            (header.name.to_lowercase(), value.into_owned())
        });
        Ok(HttpRequest {
            method: request.method.unwrap_or_default().to_owned(),
            target: request.path.unwrap_or_default().to_owned(),
            version: request.version.unwrap_or_default(),
            headers: headers.collect(),
            body: Vec::new(),
        })
    }

    fn read_with_body(mut stream: impl BufRead) -> io::Result<HttpRequest> {
        let mut request = HttpRequest::read(&mut stream)?;
        let length = request.headers.get("content-length");
        let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
        stream.take(length).read_to_end(&mut request.body)?;
        Ok(request)
    }
}

/// Serves one request per connection until the test process exits. `handler` also receives the
/// client's address. An I/O error only closes its connection.
pub fn serve_http<H>(listener: TcpListener, tls: Option<Arc<ServerConfig>>, handler: H)
where
    H: Fn(HttpRequest, SocketAddr, &mut dyn Write) -> io::Result<()> + Send + Sync + 'static,
{
    let serve = Arc::new(move |mut stream: TcpStream| {
        let client = stream.peer_addr()?;
        let Some(config) = tls.clone() else {
            let request = HttpRequest::read_with_body(BufReader::new(&stream))?;
            return handler(request, client, &mut stream);
        };
        let session = ServerConnection::new(config).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(session, stream);
        let request = HttpRequest::read_with_body(BufReader::new(&mut stream))?;
        handler(request, client, &mut stream)
    });
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
}

/// Writes a complete response. Each line of `headers` ends with CRLF.
pub fn write_response(
    stream: &mut dyn Write,
    status: u16,
    headers: &str,
    body: &str,
) -> io::Result<()> {
    let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\n{headers}");
    let response = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes())?;
    stream.flush()
}

/// Returns a TLS config with a self-signed certificate for `name`, and that certificate as PEM.
#[must_use]
pub fn self_signed_tls(name: &str) -> (Arc<ServerConfig>, String) {
    let identity = rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate");
    let config = tls_config(&identity.cert, &identity.signing_key);
    (config, identity.cert.pem())
}

/// Returns the TLS config of a server. Panics if the key does not match the certificate.
#[must_use]
pub fn tls_config(certificate: &Certificate, key: &KeyPair) -> Arc<ServerConfig> {
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into());
    Arc::new(config.expect("the key matches the certificate"))
}

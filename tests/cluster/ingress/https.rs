//! A minimal HTTPS server for the lab's DNS provider and chart repositories.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// A server certificate, its key and its CA, in PEM.
pub struct Identity {
    pub authority: String,
    pub certificate: String,
    pub key: String,
}

impl Identity {
    /// Creates a CA, and a certificate for these host names.
    pub fn new(names: &[&str]) -> Identity {
        let [authority_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "lab CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&authority_key).expect("a certificate");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = CertificateParams::new(names)
            .and_then(|it| it.signed_by(&key, &Issuer::new(params, &authority_key)))
            .expect("a certificate");
        Identity {
            authority: authority.pem(),
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        }
    }
}

/// A GET request.
pub struct Request {
    pub client: IpAddr,
    /// The path and the query.
    target: String,
    headers: Vec<String>,
}

impl Request {
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, query) = self.target.split_once('?')?;
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut pairs = self.headers.iter().filter_map(|line| line.split_once(": "));
        let pair = pairs.find(|(key, _)| key.eq_ignore_ascii_case(name));
        pair.map(|(_, value)| value)
    }
}

/// Returns the status code, further header lines and the body of the response.
pub type Handler = dyn Fn(&Request) -> (u16, String, Vec<u8>) + Send + Sync;

/// Serves until the test process exits.
pub fn serve(listener: TcpListener, identity: &Identity, handler: Arc<Handler>) {
    let certificate = CertificateDer::from_pem_slice(identity.certificate.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).expect("valid PEM");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.expect("valid PEM")], key)
        .expect("the key matches the certificate");
    let config = Arc::new(config);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (config, handler) = (config.clone(), handler.clone());
            // Ignore client disconnects.
            thread::spawn(move || respond(stream, config, &*handler).ok());
        }
    });
}

fn respond(stream: TcpStream, config: Arc<ServerConfig>, handler: &Handler) -> io::Result<()> {
    let client = stream.peer_addr()?.ip();
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(connection, stream);
    let headers = read_head(&mut BufReader::new(&mut stream))?;
    let target = headers.first().and_then(|line| line.split(' ').nth(1));
    let (status, extra, body) = handler(&Request {
        client,
        target: target.ok_or(io::ErrorKind::UnexpectedEof)?.to_owned(),
        headers,
    });
    let length = body.len();
    let head = format!("HTTP/1.1 {status} -\r\nContent-Length: {length}\r\nConnection: close\r\n");
    stream.write_all(&[head.as_bytes(), extra.as_bytes(), b"\r\n", &body].concat())?;
    stream.conn.send_close_notify();
    stream.flush()
}

/// Reads the start line and the headers of an HTTP message.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<Vec<String>> {
    let is_end = |line: &io::Result<String>| line.as_ref().is_ok_and(String::is_empty);
    reader.lines().take_while(|line| !is_end(line)).collect()
}

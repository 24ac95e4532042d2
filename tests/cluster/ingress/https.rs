//! A minimal HTTPS server for the lab's DNS provider and chart repositories.

use std::net::{IpAddr, TcpListener};
use std::sync::Arc;

use hepto_tests::{HttpRequest, serve_http, tls_config};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;

/// A server certificate, its key and its CA, in PEM.
pub struct Identity {
    pub authority: String,
    pub certificate: String,
    pub key: String,
    tls: Arc<ServerConfig>,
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
            .and_then(|leaf| leaf.signed_by(&key, &Issuer::new(params, &authority_key)))
            .expect("a certificate");
        Identity {
            authority: authority.pem(),
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            tls: tls_config(&certificate, &key),
        }
    }
}

/// A GET request.
pub struct Request {
    pub client: IpAddr,
    head: HttpRequest,
}

impl Request {
    pub fn path(&self) -> &str {
        self.head.target.split('?').next().unwrap_or_default()
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, query) = self.head.target.split_once('?')?;
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name).map(String::as_str)
    }
}

/// Returns the status code, further header lines and the body of the response.
pub type Handler = dyn Fn(&Request) -> (u16, String, Vec<u8>) + Send + Sync;

/// Serves until the test process exits.
pub fn serve(listener: TcpListener, identity: &Identity, handler: Arc<Handler>) {
    let tls = Some(identity.tls.clone());
    serve_http(listener, tls, move |head, client, stream| {
        let client = client.ip();
        let (status, headers, body) = handler(&Request { client, head });
        // `write_response` takes only text, and a chart is binary.
        let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\n{headers}");
        write!(stream, "{head}Content-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(&body)?;
        stream.flush()
    });
}

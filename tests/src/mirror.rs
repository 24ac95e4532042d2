//! A mock HTTPS mirror of k3s releases with fault injection. The caller can supply the listener, so
//! it can run in any network namespace.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
    date_time_ymd,
};
use rustls::ServerConfig;

use crate::{HttpRequest, Lab, Node, enter, serve_http, tls_config, write_response};

/// A fault to inject into a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Closes the connection after this many body bytes.
    DisconnectAfter(usize),
    /// Stalls after this many body bytes and keeps the connection open.
    StallAfter(usize),
    /// Sends one byte every 100 ms.
    Trickle,
    /// Responds with this status code.
    Status(u16),
    /// Redirects to this URL.
    Redirect(String),
    /// `Content-Length` exceeds the body size by this many bytes.
    Longer(usize),
    /// `Content-Length` is this many bytes less than the body size.
    Shorter(usize),
    /// Sends this `Content-Length` regardless of the body size.
    Claims(u64),
    /// Flips one bit of the body.
    Tampered,
    /// Ignores the `Range` header.
    NoRange,
    /// Responds with a different range than requested.
    WrongRange,
    /// Omits `Content-Length`; the body ends when the connection closes.
    NoLength,
}

/// The kind of certificate that the mirror presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// Valid and signed by the trusted CA.
    Valid,
    /// Signed by the trusted CA, but expired.
    Expired,
    /// Signed by an unknown CA.
    Untrusted,
}

/// A request that the mirror received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Request path.
    pub path: String,
    /// Start offset of a range request.
    pub from: Option<usize>,
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Vec<u8>>,
    faults: BTreeMap<String, Fault>,
    requests: Vec<Request>,
    /// Incremented on every change; part of each ETag.
    generation: u32,
}

/// A mock mirror that serves until the test process exits.
#[derive(Debug, Clone)]
pub struct Mirror {
    /// `https://ADDRESS`.
    pub url: String,
    /// The CA certificate that clients should trust (PEM).
    pub authority: String,
    state: Arc<Mutex<State>>,
}

impl Mirror {
    /// Serves on `listener`.
    ///
    /// # Panics
    /// If the certificates cannot be generated.
    #[must_use]
    pub fn start(listener: TcpListener, identity: Identity) -> Mirror {
        let address = listener.local_addr().expect("the local address");
        let (config, authority) = certificate(address, identity);
        let mirror = Mirror {
            url: format!("https://{address}"),
            authority,
            state: Arc::default(),
        };
        let server = mirror.clone();
        serve_http(listener, Some(config), move |request, _, stream| {
            server.respond(request, stream)
        });
        mirror
    }

    /// Serves on a free loopback port.
    ///
    /// # Panics
    /// If no port is available.
    #[must_use]
    pub fn local(identity: Identity) -> Mirror {
        Mirror::start(TcpListener::bind("127.0.0.1:0").expect("a port"), identity)
    }

    /// Adds or replaces a file, with a new ETag.
    pub fn put(&self, path: &str, content: &[u8]) {
        let mut state = self.state();
        state.generation += 1;
        state.files.insert(path.to_owned(), content.to_owned());
    }

    /// Adds a release with this binary, for this machine's architecture.
    pub fn publish(&self, version: &str, program: &[u8]) {
        self.publish_with_images(version, program, None);
    }

    /// Like [`Mirror::publish`], with the release's image archive.
    pub fn publish_with_images(&self, version: &str, program: &[u8], images: Option<&[u8]>) {
        let (binary, architecture) = match std::env::consts::ARCH {
            "aarch64" => ("k3s-arm64", "arm64"),
            _ => ("k3s", "amd64"),
        };
        let archive = format!("k3s-airgap-images-{architecture}.tar.zst");
        let mut assets = vec![(binary, program)];
        assets.extend(images.map(|content| (archive.as_str(), content)));
        let file = crate::directory().join("published-asset");
        let mut sums = String::new();
        for (name, content) in assets {
            std::fs::write(&file, content).expect("write the asset");
            sums += &format!("{}  {name}\n", crate::sha256(&file));
            self.put(&format!("/{version}/{name}"), content);
        }
        self.put(
            &format!("/{version}/sha256sum-{architecture}.txt"),
            sums.as_bytes(),
        );
    }

    /// Serves on the host of a new home 9, and makes `nodes` download `version` instead of `k3s.binary`.
    #[must_use]
    pub fn for_nodes(lab: &Lab, nodes: &[Node], version: &str) -> Mirror {
        let home = lab.home(9);
        let listener = enter(home.space(), || TcpListener::bind("192.168.77.9:0"));
        // Like the mirror, it lasts until the test process exits.
        std::mem::forget(home);
        let mirror = Mirror::start(listener, Identity::Valid);
        let url = &mirror.url;
        let ca_file = crate::directory().join("mirror.pem");
        std::fs::write(&ca_file, &mirror.authority).expect("write the certificate");
        let lines = format!("version = {version:?}\nmirror = {url:?}\nca_file = {ca_file:?}");
        for node in nodes {
            node.edit_config("binary = ", &format!("{lines}\n#binary = "));
        }
        mirror
    }

    /// Removes a file.
    pub fn remove(&self, path: &str) {
        self.state().files.remove(path);
    }

    /// Sets or clears the fault for a path.
    pub fn fault(&self, path: &str, fault: Option<Fault>) {
        match fault {
            Some(fault) => self.state().faults.insert(path.to_owned(), fault),
            None => self.state().faults.remove(path),
        };
    }

    /// Returns the requests received so far.
    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        self.state().requests.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        hepto_base::sync::lock(&self.state)
    }

    fn respond(&self, request: HttpRequest, stream: &mut dyn Write) -> io::Result<()> {
        let path = &request.target.replace("%2B", "+");
        let headers = request.headers;
        let from = headers.get("range").and_then(|range| {
            range
                .strip_prefix("bytes=")?
                .strip_suffix('-')?
                .parse::<usize>()
                .ok()
        });
        let (content, fault, tag) = {
            let mut state = self.state();
            state.requests.push(Request {
                path: path.to_owned(),
                from,
            });
            let tag = format!("\"edition-{}\"", state.generation);
            (
                state.files.get(path).cloned(),
                state.faults.get(path).cloned(),
                tag,
            )
        };
        match (&fault, &content) {
            (Some(Fault::Status(status)), _) => return write_response(stream, *status, "", ""),
            (Some(Fault::Redirect(to)), _) => {
                return write_response(stream, 302, &format!("Location: {to}\r\n"), "");
            }
            (_, None) => return write_response(stream, 404, "", ""),
            _ => {}
        }
        let mut content = content.unwrap_or_default();
        if fault == Some(Fault::Tampered) {
            let middle = content.len() / 2;
            content[middle] ^= 1;
        }
        let etag_matches = headers.get("if-range").is_none_or(|known| *known == tag);
        let can_resume = etag_matches && fault != Some(Fault::NoRange);
        let start = if can_resume { from.unwrap_or(0) } else { 0 };
        if start > content.len() {
            return write_response(stream, 416, "", "");
        }
        let total = content.len();
        let mut head = format!("Connection: close\r\nETag: {tag}\r\nAccept-Ranges: bytes\r\n");
        let status = if start == 0 {
            "200 OK"
        } else {
            let is_wrong = fault == Some(Fault::WrongRange);
            let first = if is_wrong { 0 } else { start };
            head += &format!("Content-Range: bytes {first}-{}/{total}\r\n", total - 1);
            "206 Partial Content"
        };
        let body = &content[start..];
        let length = match fault {
            Some(Fault::Longer(by)) => Some(body.len() + by),
            Some(Fault::Shorter(by)) => Some(body.len() - by),
            Some(Fault::Claims(length)) => usize::try_from(length).ok(),
            Some(Fault::NoLength) => None,
            _ => Some(body.len()),
        };
        if let Some(length) = length {
            head += &format!("Content-Length: {length}\r\n");
        }
        write!(stream, "HTTP/1.1 {status}\r\n{head}\r\n")?;
        self.write_body(stream, path, body, fault)
    }

    fn write_body(
        &self,
        stream: &mut dyn Write,
        path: &str,
        body: &[u8],
        fault: Option<Fault>,
    ) -> io::Result<()> {
        match fault {
            Some(Fault::DisconnectAfter(length)) => {
                stream.write_all(&body[..length.min(body.len())])?
            }
            Some(Fault::StallAfter(length)) => {
                stream.write_all(&body[..length.min(body.len())])?;
                stream.flush()?;
                // Stall until the fault is cleared or the test ends.
                while self.state().faults.contains_key(path) {
                    thread::sleep(Duration::from_millis(50));
                }
            }
            Some(Fault::Trickle) => {
                for byte in body.chunks(1) {
                    stream.write_all(byte)?;
                    stream.flush()?;
                    thread::sleep(Duration::from_millis(100));
                }
            }
            _ => stream.write_all(body)?,
        }
        // Close without a TLS `close_notify`, like an interrupted connection.
        stream.flush()
    }
}

/// Returns the TLS server config and the CA certificate that clients should trust.
fn certificate(address: SocketAddr, identity: Identity) -> (Arc<ServerConfig>, String) {
    let [known, unknown] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        params
    };
    let trusted_pem = authority("known")
        .self_signed(&known)
        .expect("a CA certificate")
        .pem();
    let issuer = match identity {
        Identity::Untrusted => Issuer::new(authority("unknown"), &unknown),
        _ => Issuer::new(authority("known"), &known),
    };
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::IpAddress(address.ip())];
    if identity == Identity::Expired {
        params.not_before = date_time_ymd(2019, 1, 1);
        params.not_after = date_time_ymd(2020, 1, 1);
    }
    let server_key = KeyPair::generate().expect("a key");
    let signed = params
        .signed_by(&server_key, &issuer)
        .expect("a certificate");
    (tls_config(&signed, &server_key), trusted_pem)
}

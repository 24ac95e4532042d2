//! Persistent HTTPS connections with a client certificate. Sockets are opened in the network
//! namespace of the runtime's thread.
//!
//! `kube`'s own connector is not used: it serves one address, sets no TCP timeouts, honours proxy
//! variables, and links the platform's certificate verifier.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hepto_base::sync::lock;
use http::header::{HeaderValue, USER_AGENT};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::{Body, FIELD_MANAGER, Transport};
use crate::{Credentials, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The mesh and the monitor detect most failures sooner. Keepalive finds the connections that a
/// master has forgotten in a quick reboot. A probe and its response cost 250 bytes on the uplink.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(45);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEPALIVE_RETRIES: u32 = 4;
/// Longer than the monitor's interval, so that an idle node needs no TLS handshake.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The volume controller reconciles this many namespaces at a time.
const MAX_IDLE_CONNECTIONS_PER_SERVER: usize = 8;
/// Each watch has its own connection, whose buffer keeps the size that an earlier list gave it.
/// This also limits the response headers.
const MAX_BUFFER_BYTES: usize = 32 << 10;

type Pool = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;
/// Inode and change time of each credential file.
type FileVersions = [Option<(u64, i64, i64)>; 3];

/// A connection pool that is replaced when k3s renews the certificates.
pub struct Https {
    credentials: Credentials,
    pool: Mutex<Option<(FileVersions, Pool)>>,
}

impl Https {
    /// Creates the pool without reading the files.
    pub fn new(credentials: Credentials) -> Arc<Https> {
        let pool = Mutex::new(None);
        Arc::new(Https { credentials, pool })
    }

    fn pool(&self) -> Result<Pool, Error> {
        let files = &self.credentials;
        let versions = [&files.ca_file, &files.certificate, &files.key].map(|path| {
            let file = fs::metadata(path).ok()?;
            Some((file.ino(), file.ctime(), file.ctime_nsec()))
        });
        let mut current = lock(&self.pool);
        if let Some((_, pool)) = current.as_ref().filter(|(known, _)| *known == versions) {
            return Ok(pool.clone());
        }
        let pool = new_pool(tls_config(files)?);
        *current = Some((versions, pool.clone()));
        Ok(pool)
    }
}

impl Transport for Https {
    fn send(
        &self,
        address: SocketAddr,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Body>, Error>> {
        Box::pin(async move {
            let uri = format!("https://{address}{}", request.uri()).parse();
            *request.uri_mut() = uri.map_err(|error| Error::Protocol(format!("{error}")))?;
            let name = HeaderValue::from_static(FIELD_MANAGER);
            request.headers_mut().entry(USER_AGENT).or_insert(name);
            let response = self.pool()?.request(request.map(Full::new)).await;
            let response = response.map_err(|error| Error::unreachable(address, &error))?;
            Ok(response.map(|body| {
                body.map_err(move |error| Error::unreachable(address, &error))
                    .boxed_unsync()
            }))
        })
    }
}

fn new_pool(tls: ClientConfig) -> Pool {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(KEEPALIVE_IDLE));
    tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    // TCP_USER_TIMEOUT would override this count, and requests have their own timeouts.
    tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
    Client::builder(TokioExecutor::new())
        .http1_max_buf_size(MAX_BUFFER_BYTES)
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS_PER_SERVER)
        .build(HttpsConnector::from((tcp, tls)))
}

fn tls_config(credentials: &Credentials) -> Result<ClientConfig, Error> {
    let Credentials {
        ca_file,
        certificate,
        key,
    } = credentials;
    let mut roots = RootCertStore::empty();
    for root in certificates(ca_file)? {
        roots.add(root).map_err(|error| invalid(ca_file, &error))?;
    }
    let chain = certificates(certificate)?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| invalid(key, &error))?;
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map(|builder| builder.with_root_certificates(roots))
        .and_then(|builder| builder.with_client_auth_cert(chain, key))
        .map_err(|error| invalid(certificate, &error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|error| invalid(path, &error))
}

fn invalid(path: &Path, error: &dyn std::error::Error) -> Error {
    Error::Credentials {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

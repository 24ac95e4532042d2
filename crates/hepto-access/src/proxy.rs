//! The authenticating proxy in front of a master's API server.
//!
//! It uses k3s's front-proxy certificate, which has no permissions of its own: the API server takes
//! the user from `X-Remote-User`, and rejects a request without one.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hepto_base::sync::lock;
use hepto_kube::feature::{Body, Https, Transport, full_body};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, RETRY_AFTER, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::limits::{MAX_BUFFERED_BYTES, MAX_REQUESTS, Quota, Slot};
use crate::list::{Grant, Scope};
use crate::namespace;

/// The API server's own limit.
const MAX_BODY_BYTES: usize = 3 << 20;
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// Longer than the 90 s for which client-go keeps an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The first path segments of the Kubernetes API. k3s serves its own endpoints on the same port,
/// and some of those trust a local client.
const API_ROOTS: [&str; 8] = [
    "api", "apis", "healthz", "livez", "metrics", "openapi", "readyz", "version",
];
/// The prefixes of the request headers that are forwarded.
const HEADERS: [&str; 8] = [
    "accept",
    "content-type",
    "if-none-match",
    "impersonate-",
    "kubectl-",
    "sec-websocket-",
    "user-agent",
    "x-stream-protocol-version",
];

/// The status and message of a request that is not forwarded.
#[derive(Debug)]
pub struct Refusal {
    code: StatusCode,
    message: String,
}

impl Refusal {
    fn new(code: StatusCode, message: impl ToString) -> Refusal {
        let message = message.to_string();
        Refusal { code, message }
    }
}

/// Authenticates a request, and builds the one for the API server from the allowed parts.
pub fn translate(grant: &Grant, request: &http::request::Parts) -> Result<Request<()>, Refusal> {
    let header = |name| request.headers.get(name)?.to_str().ok();
    let token = header(AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "));
    if !token.is_some_and(|token| grant.has_token(token)) {
        return Err(Refusal::new(
            StatusCode::UNAUTHORIZED,
            "the token does not belong to this tunnel",
        ));
    }
    let forbidden = |message: &str| Refusal::new(StatusCode::FORBIDDEN, message);
    let groups = match &grant.scope {
        Scope::Cluster => vec!["system:masters".to_owned()],
        Scope::Namespaces(names) => names.iter().map(|name| namespace::group(name)).collect(),
        Scope::Backups => return Err(forbidden("this access is limited to backups")),
    };
    let target = request
        .uri
        .path_and_query()
        .filter(|target| is_api_path(target.path()));
    let target = target.ok_or_else(|| forbidden("this path is not part of the Kubernetes API"))?;
    let mut builder = Request::builder()
        .method(&request.method)
        .uri(target.clone());
    builder = builder.header("x-remote-user", format!("hepto:admin:{}", grant.name));
    for group in groups {
        builder = builder.header("x-remote-group", group);
    }
    for (name, value) in &request.headers {
        if name.as_str().starts_with("impersonate-") && grant.scope != Scope::Cluster {
            return Err(forbidden("only a full administrator may impersonate"));
        }
        if HEADERS
            .iter()
            .any(|prefix| name.as_str().starts_with(prefix))
        {
            builder = builder.header(name, value);
        }
    }
    if let Some(protocol @ ("websocket" | "SPDY/3.1")) = header(UPGRADE) {
        builder = builder
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, protocol);
    }
    builder
        .body(())
        .map_err(|error| forbidden(&error.to_string()))
}

fn is_api_path(path: &str) -> bool {
    let root = path
        .strip_prefix('/')
        .and_then(|path| path.split('/').next());
    let decoded = path
        .to_ascii_lowercase()
        .replace("%2e", ".")
        .replace("%2f", "/");
    root.is_some_and(|root| API_ROOTS.contains(&root))
        && decoded.split('/').all(|segment| segment != "..")
}

/// Serves one connection.
pub(crate) struct Proxy {
    grant: Grant,
    quota: Arc<Quota>,
    is_refused: bool,
    /// Administrators share no connection to the API server. `None` before k3s's first start.
    upstream: Option<(SocketAddr, Arc<Https>)>,
    /// Both sides, once the API server has switched protocols.
    upgrade: Mutex<Option<[OnUpgrade; 2]>>,
}

fn limit_reached(what: &str) -> Refusal {
    let message = format!(
        "you have reached the limit of {what} through this gateway: close other programs that use it"
    );
    Refusal::new(StatusCode::TOO_MANY_REQUESTS, message)
}

impl Proxy {
    pub(crate) fn new(directory: &Path, grant: &Grant, slot: &Slot) -> Arc<Proxy> {
        let upstream = hepto_k3s::api_target::last_started(directory).map(|target| {
            let mut files = target.credentials;
            files.certificate.set_file_name("client-auth-proxy.crt");
            files.key.set_file_name("client-auth-proxy.key");
            (target.local_api, Https::new(files))
        });
        Arc::new(Proxy {
            grant: grant.clone(),
            quota: slot.quota.clone(),
            is_refused: slot.is_refused,
            upstream,
            upgrade: Mutex::default(),
        })
    }

    /// Dropping the future also ends the connection's watches and upgraded stream.
    pub(crate) async fn serve_http1(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
    ) -> io::Result<()> {
        let service = service_fn(|request| self.clone().respond(request));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .keep_alive(!self.is_refused)
            .max_buf_size(MAX_BUFFER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        connection.with_upgrades().await.map_err(io::Error::other)?;
        let Some([client, server]) = lock(&self.upgrade).take() else {
            return Ok(());
        };
        let mut client = TokioIo::new(client.await.map_err(io::Error::other)?);
        let mut server = TokioIo::new(server.await.map_err(io::Error::other)?);
        tokio::io::copy_bidirectional(&mut client, &mut server)
            .await
            .map(drop)
    }

    /// Dropping the future resets all streams, which ends their tasks.
    pub(crate) async fn serve_http2(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
    ) -> io::Result<()> {
        let service = service_fn(|request| self.clone().respond(request));
        let connection = http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(MAX_REQUESTS as u32)
            .max_send_buf_size(MAX_BUFFER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        connection.await.map_err(io::Error::other)
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Infallible> {
        Ok(self.forward(request).await.unwrap_or_else(refuse))
    }

    async fn forward(&self, mut request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let client = upgrade::on(&mut request);
        let (head, body) = request.into_parts();
        let request = translate(&self.grant, &head)?;
        let quota = &self.quota;
        if self.is_refused {
            return Err(limit_reached(&format!(
                "{} connections",
                quota.max_connections
            )));
        }
        let permit = quota.requests.clone().try_acquire_owned();
        let permit = permit.map_err(|_| limit_reached(&format!("{MAX_REQUESTS} open requests")))?;
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX);
        let bytes = if body.is_end_stream() {
            0
        } else {
            bytes.min(MAX_BODY_BYTES as u64)
        };
        let _buffer = quota
            .buffered_bytes
            .try_acquire_many(bytes as u32)
            .map_err(|_| {
                limit_reached(&format!(
                    "{} MiB in open requests",
                    MAX_BUFFERED_BYTES >> 20
                ))
            })?;
        if !head.method.is_safe() || head.headers.contains_key(UPGRADE) {
            tracing::info!(
                "administrator {}: {} {}",
                self.grant.name,
                head.method,
                head.uri.path().escape_debug()
            );
        }
        let body =
            tokio::time::timeout(IDLE_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
        let body = body.map_err(|error| Refusal::new(StatusCode::REQUEST_TIMEOUT, error))?;
        let body = body.map_err(|error| Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, error))?;
        let unavailable = |cause: String| {
            Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("k3s is not ready: {cause}"),
            )
        };
        let (address, pool) = self
            .upstream
            .as_ref()
            .ok_or_else(|| unavailable("it has not started".into()))?;
        let response = pool.send(*address, request.map(|()| body.to_bytes())).await;
        let mut response = response.map_err(|error| unavailable(error.to_string()))?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            *lock(&self.upgrade) = Some([client, upgrade::on(&mut response)]);
        }
        // A watch counts until it ends.
        Ok(response.map(|body| {
            let counted = body.map_frame(move |frame| {
                let _held = &permit;
                frame
            });
            counted.boxed_unsync()
        }))
    }
}

/// Builds a Kubernetes `Status`, whose message kubectl prints.
fn refuse(Refusal { code, message }: Refusal) -> Response<Body> {
    let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure",
        "code": code.as_u16(), "reason": reason, "message": message,
    });
    let mut response = Response::new(full_body(status.to_string().into()));
    *response.status_mut() = code;
    if code == StatusCode::TOO_MANY_REQUESTS {
        // client-go then retries ten times.
        response
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from(1));
    }
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::grant;

    const TOKEN: &str = "Authorization: Bearer secret";

    fn blog() -> Scope {
        Scope::Namespaces(vec!["blog".into()])
    }

    /// Returns the forwarded target and headers, or the status.
    fn forward(scope: Scope, path: &str, headers: &[&str]) -> Result<String, u16> {
        let mut builder = Request::get(path);
        for (name, value) in headers.iter().filter_map(|line| line.split_once(": ")) {
            builder = builder.header(name, value);
        }
        let (head, ()) = builder.body(()).expect("a request").into_parts();
        let request =
            translate(&grant(1, scope), &head).map_err(|refusal| refusal.code.as_u16())?;
        Ok(format!("{} {:?}", request.uri(), request.headers()))
    }

    #[test]
    fn identity_comes_only_from_the_grant() {
        let headers = [
            TOKEN,
            "X-Remote-User: root",
            "X-Remote-Group: system:masters",
            "X-Remote-Extra-Scopes: all",
            "Connection: X-Remote-User",
            "Upgrade: h2c",
            "Accept: */*",
        ];
        assert_eq!(
            forward(blog(), "https://other.test/api/v1?watch=1", &headers).unwrap(),
            r#"/api/v1?watch=1 {"x-remote-user": "hepto:admin:alice", "x-remote-group": "hepto:namespace:blog", "accept": "*/*"}"#
        );
    }

    #[test]
    fn token_and_scope_are_checked() {
        assert_eq!(forward(Scope::Cluster, "/api", &[]), Err(401));
        assert_eq!(
            forward(Scope::Cluster, "/api", &["Authorization: Bearer other"]),
            Err(401)
        );
        assert_eq!(forward(Scope::Backups, "/api", &[TOKEN]), Err(403));
        let headers = [TOKEN, "Impersonate-Uid: 1"];
        assert_eq!(forward(blog(), "/api", &headers), Err(403));
        assert!(
            forward(Scope::Cluster, "/api", &headers)
                .unwrap()
                .contains("impersonate-uid")
        );
    }

    #[test]
    fn endpoints_of_k3s_are_refused() {
        for path in [
            "/db/info",
            "/v1-k3s/config",
            "/api/../db/info",
            "/api/%2E.%2Fdb",
            "//api",
            "*",
            "/apix",
        ] {
            assert_eq!(forward(Scope::Cluster, path, &[TOKEN]), Err(403), "{path}");
        }
    }
}

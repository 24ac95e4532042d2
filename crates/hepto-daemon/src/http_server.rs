//! The node's HTTP server: the data of `status` and `peers` as OpenMetrics text, and the owner's
//! status page.
//!
//! `hepto-status` renders both, and `dns_rebinding` checks browsers. A
//! root-only Unix socket in the run directory is always served, and `metrics.listen` adds a TCP
//! port in the host's namespace. Connections are limited in number and duration, and never block
//! the node's event loop.

mod dns_rebinding;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_http::server::{self, Limits, Method, StatusCode, response};
use hepto_status::metrics;
use hepto_status::page::{self, Language};
use hepto_status::requests::{StatusRequest, StatusResponse};
use hepto_status::{PeerStatus, Status};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::dns_rebinding::{has_literal_host, header, is_from_browser};
use crate::control_socket::{Request, RequestSender, Response, bind_private};

/// The socket's name in the run directory.
pub const SOCKET: &str = "metrics.sock";
const LIMITS: Limits = Limits {
    max_connections: 8,
    max_head_bytes: 8192,
    timeout: Duration::from_secs(5),
};
/// Time between attempts to bind an address that is unavailable.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The content type of OpenMetrics 1.0.
const OPENMETRICS: (&str, &str) = (
    "Content-Type",
    "application/openmetrics-text; version=1.0.0; charset=utf-8",
);
const TEXT: (&str, &str) = ("Content-Type", "text/plain; charset=utf-8");

/// The HTTP servers. Dropping this stops them.
pub struct HttpServer {
    _servers: JoinSet<()>,
    listen: Option<SocketAddr>,
    bind_errors: BindErrors,
}

/// The current bind failures, by address.
type BindErrors = Arc<Mutex<BTreeMap<String, Diagnostic>>>;

impl HttpServer {
    /// Serves the socket in `run_directory`, and TCP at `listen`. The node works without metrics,
    /// so a bind failure is only logged and retried.
    pub fn serve(
        run_directory: &Path,
        listen: Option<SocketAddr>,
        node: &RequestSender,
    ) -> HttpServer {
        let path = run_directory.join(SOCKET);
        let bind_errors = BindErrors::default();
        let mut servers = JoinSet::new();
        servers.spawn(serve_unix(path, node.clone(), bind_errors.clone()));
        if let Some(address) = listen {
            servers.spawn(serve_tcp(address, node.clone(), bind_errors.clone()));
        }
        HttpServer {
            _servers: servers,
            listen,
            bind_errors,
        }
    }

    /// Returns the TCP address of the status page, unless binding it has failed.
    pub fn page(&self) -> Option<SocketAddr> {
        let bind_errors = lock(&self.bind_errors);
        self.listen
            .filter(|address| !bind_errors.contains_key(&address.to_string()))
    }

    /// Returns the current bind failures.
    pub fn problems(&self) -> Vec<Diagnostic> {
        lock(&self.bind_errors).values().cloned().collect()
    }
}

async fn serve_unix(path: PathBuf, node: RequestSender, bind_errors: BindErrors) {
    let bind = || bind_private(&path);
    let address = path.display().to_string();
    let problem = |error| diagnostic!(W_METRICS_LISTEN::unix, address, error);
    let listener = bind_with_retry(&address, problem, &bind_errors, bind).await;
    let handler = |request| route(request, &node);
    server::serve(|context| listener.poll_accept(context), LIMITS, handler).await;
}

async fn serve_tcp(address: SocketAddr, node: RequestSender, bind_errors: BindErrors) {
    let problem = |error| diagnostic!(W_METRICS_LISTEN::tcp, address, error);
    let bind = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    let listener = bind_with_retry(&address.to_string(), problem, &bind_errors, bind).await;
    let handler = |request| route(request, &node);
    server::serve(|context| listener.poll_accept(context), LIMITS, handler).await;
}

/// Retries `bind` until it succeeds. The first failure is logged, and reported as a problem until
/// then.
async fn bind_with_retry<Listener>(
    address: &str,
    problem: impl Fn(io::Error) -> Diagnostic,
    bind_errors: &BindErrors,
    bind: impl Fn() -> io::Result<Listener>,
) -> Listener {
    let bind_errors = || lock(bind_errors);
    loop {
        match bind() {
            Ok(listener) => {
                bind_errors().remove(address);
                return listener;
            }
            Err(error) => {
                let problem = problem(error);
                let previous = bind_errors().insert(address.to_owned(), problem.clone());
                if previous.is_none() {
                    log!(WARN, problem);
                }
            }
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// Handles a single request.
async fn route(request: server::Request, node: &RequestSender) -> server::Response {
    if request.method() != Method::GET {
        let headers = [("Allow", "GET"), OPENMETRICS];
        return response(StatusCode::METHOD_NOT_ALLOWED, &headers, "");
    }
    match request.uri().path() {
        "/" | "/cluster" => page(&request, node).await,
        // DNS rebinding needs a browser. A scraper may use any name.
        "/metrics" if is_from_browser(&request) && !has_literal_host(&request) => {
            let body = "In a browser, use an IP address for the metrics, such as http://127.0.0.1:9586/metrics\n";
            response(StatusCode::MISDIRECTED_REQUEST, &[TEXT], body)
        }
        "/metrics" => {
            let Some((status, peers)) = query_node(node).await else {
                return response(StatusCode::SERVICE_UNAVAILABLE, &[OPENMETRICS], "");
            };
            let body = metrics::text(&status, &peers);
            response(StatusCode::OK, &[OPENMETRICS], body)
        }
        _ => response(StatusCode::NOT_FOUND, &[OPENMETRICS], ""),
    }
}

/// Responds with the status page.
async fn page(request: &server::Request, node: &RequestSender) -> server::Response {
    if !has_literal_host(request) {
        let body = "Use an IP address for this page, such as http://127.0.0.1:9586/\n";
        return response(StatusCode::MISDIRECTED_REQUEST, &[TEXT], body);
    }
    let query = request.uri().query().unwrap_or_default();
    let language = Language::negotiate(query, header(request, "accept-language"));
    let Some(body) = render(request.uri().path(), language, node).await else {
        let body = "The node is stopping.\n";
        return response(StatusCode::SERVICE_UNAVAILABLE, &[TEXT], body);
    };
    let headers: [(&str, &str); 8] = [
        ("Content-Type", "text/html; charset=utf-8"),
        ("Content-Language", language.code()),
        ("Vary", "Accept-Language"),
        ("Cache-Control", "no-store"),
        ("Content-Security-Policy", &page::CONTENT_SECURITY_POLICY),
        ("Referrer-Policy", "no-referrer"),
        ("X-Content-Type-Options", "nosniff"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
    ];
    response(StatusCode::OK, &headers, body)
}

/// Renders the node's page or the cluster's. Returns `None` if the node is shutting down.
async fn render(path: &str, language: Language, node: &RequestSender) -> Option<String> {
    if path == "/" {
        let (status, peers) = query_node(node).await?;
        return Some(page::html(&status, &peers, language));
    }
    match node
        .request(Request::Status(StatusRequest::ClusterStatus))
        .await?
    {
        Response::Status(StatusResponse::ClusterStatus(status)) => {
            Some(page::cluster::html(&status, language))
        }
        _ => None,
    }
}

/// Fetches the node's status and peers. Returns `None` if the node is shutting down.
async fn query_node(node: &RequestSender) -> Option<(Box<Status>, Vec<PeerStatus>)> {
    let Response::Status(StatusResponse::Status(status)) =
        node.request(Request::Status(StatusRequest::Status)).await?
    else {
        return None;
    };
    let Response::Status(StatusResponse::Peers(peers)) =
        node.request(Request::Status(StatusRequest::Peers)).await?
    else {
        return None;
    };
    Some((status, peers))
}

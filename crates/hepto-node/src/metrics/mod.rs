//! Metrics for Prometheus and its kin: what `status` and `peers` say, as OpenMetrics text over HTTP; and beside them the page for
//! the node's owner.
//!
//! `family` is the table of names, `text` writes the format, `http` reads and answers. The socket in the run directory is always
//! there and root's; `metrics.listen` adds a TCP port in the host's namespace. Conversations are few and short, and none of them
//! holds up the node's main loop.

mod family;
mod http;
mod text;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::control::{Answer, Ask, Requests};
use crate::page::{self, Language};
use crate::status::{PeerStatus, Problem, Status};
use http::{Request, respond};

/// The socket's name in the run directory.
pub const SOCKET: &str = "metrics.sock";
/// Conversations at a time, each of socket and port; more wait until one ends.
const CONVERSATIONS: usize = 8;
/// A conversation's longest life.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long until a place that was taken is tried again.
const AGAIN: Duration = Duration::from_secs(10);

/// The format of the metrics (OpenMetrics 1.0).
const OPENMETRICS: &str =
    "Content-Type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n";

const TEXT: &str = "Content-Type: text/plain; charset=utf-8\r\n";

/// The servers, which end when this is dropped.
pub struct Metrics {
    servers: Vec<JoinHandle<()>>,
    listen: Option<SocketAddr>,
    troubles: Troubles,
}

/// What cannot be listened at now, by its place.
type Troubles = Arc<Mutex<BTreeMap<String, Problem>>>;

impl Metrics {
    /// Serves the socket in `run_directory`, and TCP at `listen`. A node that nobody measures works all the same, so
    /// what cannot be listened at is logged, and tried again.
    pub fn serve(run_directory: &Path, listen: Option<SocketAddr>, node: &Requests) -> Metrics {
        let path = run_directory.join(SOCKET);
        let troubles = Troubles::default();
        let unix = serve_unix(path, node.clone(), troubles.clone());
        let mut servers = vec![tokio::spawn(unix)];
        servers.extend(listen.map(|address| {
            let tcp = serve_tcp(address, node.clone(), troubles.clone());
            tokio::spawn(tcp)
        }));
        Metrics {
            servers,
            listen,
            troubles,
        }
    }

    /// Where the page is served over TCP now.
    pub fn page(&self) -> Option<SocketAddr> {
        let troubles = self.troubles.lock().unwrap_or_else(PoisonError::into_inner);
        self.listen
            .filter(|it| !troubles.contains_key(&it.to_string()))
    }

    /// What is wrong with them now.
    pub fn problems(&self) -> Vec<Problem> {
        let troubles = self.troubles.lock().unwrap_or_else(PoisonError::into_inner);
        troubles.values().cloned().collect()
    }
}

impl Drop for Metrics {
    fn drop(&mut self) {
        self.servers.iter().for_each(JoinHandle::abort);
    }
}

/// A socket or a port.
enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener),
}

/// A connection of either.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Listener {
    async fn next(&self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Listener::Unix(listener) => Box::new(listener.accept().await?.0),
            Listener::Tcp(listener) => Box::new(listener.accept().await?.0),
        })
    }
}

async fn serve_unix(path: PathBuf, node: Requests, troubles: Troubles) {
    let bind = || {
        // The node's lock is ours, so a socket that lies here is a dead run's.
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        Ok(Listener::Unix(listener))
    };
    let fix = "check that /run is writable and not full";
    let listener = listening(&path.display().to_string(), fix, &troubles, bind).await;
    accept(listener, node).await;
}

async fn serve_tcp(address: SocketAddr, node: Requests, troubles: Troubles) {
    let fix = "give this node a port of its own in metrics.listen (ss -ltnp shows who has which), then reload; until then \
               it is tried again every ten seconds";
    let bind = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        Ok(Listener::Tcp(TcpListener::from_std(listener)?))
    };
    let listener = listening(&address.to_string(), fix, &troubles, bind).await;
    accept(listener, node).await;
}

/// The listener, as soon as there is one; the first failure is logged, and stands among the problems until then.
async fn listening(
    place: &str,
    fix: &str,
    troubles: &Troubles,
    bind: impl Fn() -> io::Result<Listener>,
) -> Listener {
    const CODE: &str = "W-METRICS-LISTEN";
    let troubles = || troubles.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        match bind() {
            Ok(listener) => {
                troubles().remove(place);
                return listener;
            }
            Err(error) => {
                let what = format!("cannot offer metrics at {place}: {error}");
                let problem = Problem {
                    code: CODE.into(),
                    what: what.clone(),
                    fix: Some(fix.into()),
                };
                if troubles().insert(place.to_owned(), problem).is_none() {
                    tracing::warn!(code = CODE, fix, "{what}");
                }
            }
        }
        sleep(AGAIN).await;
    }
}

/// Runs until it is aborted, its conversations with it.
async fn accept(listener: Listener, node: Requests) {
    let places = Arc::new(Semaphore::new(CONVERSATIONS));
    let mut conversations = JoinSet::new();
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        // Those that have ended.
        while conversations.try_join_next().is_some() {}
        match listener.next().await {
            Ok(stream) => {
                let node = node.clone();
                conversations.spawn(async move {
                    // Who is cut off, or goes away, has nobody to be told.
                    let _ = timeout(PATIENCE, converse(stream, &node)).await;
                    drop(place);
                });
            }
            // Out of descriptors: a pause lets others close theirs.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// One request, one answer.
async fn converse(mut stream: Box<dyn Stream>, node: &Requests) -> io::Result<()> {
    let Some(request) = Request::read(&mut stream).await? else {
        return respond(
            &mut stream,
            "431 Request Header Fields Too Large",
            OPENMETRICS,
            "",
        )
        .await;
    };
    let (status, fields, body) = match request.asks() {
        Some(("GET", "/", query)) => page(&request, query, node).await,
        // DNS rebinding needs a browser. A scraper may use any name.
        Some(("GET", "/metrics", _)) if request.is_from_browser() && !request.is_by_address() => {
            let body = "A browser gets the metrics by address alone, such as http://127.0.0.1:9586/metrics\n";
            ("421 Misdirected Request", TEXT.into(), body.into())
        }
        Some(("GET", "/metrics", _)) => match look(node).await {
            Some((status, peers)) => ("200 OK", OPENMETRICS.into(), family::text(&status, &peers)),
            None => ("503 Service Unavailable", OPENMETRICS.into(), String::new()),
        },
        Some(("GET", _, _)) => ("404 Not Found", OPENMETRICS.into(), String::new()),
        Some(_) => {
            let fields = format!("Allow: GET\r\n{OPENMETRICS}");
            ("405 Method Not Allowed", fields, String::new())
        }
        None => ("400 Bad Request", OPENMETRICS.into(), String::new()),
    };
    respond(&mut stream, status, &fields, &body).await
}

/// The page for the node's owner: status, fields and body.
async fn page(request: &Request, query: &str, node: &Requests) -> (&'static str, String, String) {
    if !request.is_by_address() {
        let body = "This page is shown by address alone, such as http://127.0.0.1:9586/\n";
        return ("421 Misdirected Request", TEXT.into(), body.into());
    }
    let Some((status, peers)) = look(node).await else {
        let body = "The node is stopping.\n";
        return ("503 Service Unavailable", TEXT.into(), body.into());
    };
    let language = Language::wanted(query, request.field("accept-language"));
    let fields = format!(
        "Content-Type: text/html; charset=utf-8\r\nContent-Language: {}\r\nVary: Accept-Language\r\nCache-Control: no-store\r\n\
         Content-Security-Policy: {}\r\nReferrer-Policy: no-referrer\r\nX-Content-Type-Options: nosniff\r\n\
         Cross-Origin-Resource-Policy: same-origin\r\n",
        language.code(),
        *page::POLICY
    );
    ("200 OK", fields, page::html(&status, &peers, language))
}

/// What the node says of itself and the others; `None` when it is about to end.
async fn look(node: &Requests) -> Option<(Box<Status>, Vec<PeerStatus>)> {
    let Answer::Status(status) = node.ask(Ask::Status).await? else {
        return None;
    };
    let Answer::Peers(peers) = node.ask(Ask::Peers).await? else {
        return None;
    };
    Some((status, peers))
}

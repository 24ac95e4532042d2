//! Sends a request to one API server after another, until one handles it.
//!
//! A request may therefore be applied twice. Every write of this crate is idempotent or has a
//! precondition.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use tokio::time::timeout;

use super::{Body, Transport, full_body};
use crate::Error;
use crate::state::SharedState;

/// Timeout from connecting to the response headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces it for writes, which may wait for admission webhooks: 10 s by default, at most 30 s.
const WRITE_HEADER_TIMEOUT: Duration = Duration::from_secs(35);
/// Timeout for the body, which may be megabytes from another home. Watches have their own.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Exceeds a list of all Services or Nodes in a home cluster.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The API servers that a client uses.
#[derive(Clone)]
pub enum Route {
    /// These, in this order.
    Fixed(Vec<SocketAddr>),
    /// The one that the monitor has selected, then the others that the mesh reaches.
    Live(SharedState),
}

impl Route {
    fn endpoints(&self) -> Vec<SocketAddr> {
        match self {
            Route::Fixed(endpoints) => endpoints.clone(),
            Route::Live(state) => state.read(|state| {
                let mut endpoints = state.endpoints();
                endpoints.sort_by_key(|endpoint| Some(*endpoint) != state.endpoint);
                endpoints
            }),
        }
    }

    /// Completes when the mesh loses `address`, which it notices long before TCP does.
    async fn lost(&self, address: SocketAddr) {
        match self {
            Route::Fixed(_) => std::future::pending().await,
            Route::Live(state) => {
                state
                    .wait(|state| !state.endpoints().contains(&address))
                    .await
            }
        }
    }
}

/// Returns the first usable response, or else the result of the first attempt.
pub async fn send(
    transport: Arc<dyn Transport>,
    route: Route,
    request: Request<kube::client::Body>,
) -> Result<Response<Body>, Error> {
    let (parts, body) = request.into_parts();
    let request = Request::from_parts(parts, body.collect_bytes().await?);
    let mut first = None;
    for address in route.endpoints() {
        let result = tokio::select! {
            result = send_to(&*transport, address, request.clone()) => result,
            () = route.lost(address) => Err(Error::timed_out(address)),
        };
        match result {
            Ok(response) if is_watch(&request) && response.status().is_success() => {
                // The watcher resumes on the next API server when the body ends.
                let lost = async move { route.lost(address).await };
                let until_lost = |body| StreamBody::new(BodyStream::new(body).take_until(lost));
                return Ok(response.map(|body| until_lost(body).boxed_unsync()));
            }
            Ok(response) if !is_server_failure(response.status()) => return Ok(response),
            failure => first = first.or(Some(failure)),
        }
    }
    first.unwrap_or(Err(Error::NoMaster))
}

/// Returns whether another API server may respond differently.
fn is_server_failure(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::UNAUTHORIZED
}

pub fn is_watch(request: &Request<Bytes>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').any(|pair| pair == "watch=true")
}

fn header_timeout(request: &Request<Bytes>) -> Duration {
    // A renewal must fail over well before the Lease expires.
    let is_lease = request
        .uri()
        .path()
        .starts_with("/apis/coordination.k8s.io/");
    if request.method() == Method::GET || is_lease {
        HEADER_TIMEOUT
    } else {
        WRITE_HEADER_TIMEOUT
    }
}

async fn send_to(
    transport: &dyn Transport,
    address: SocketAddr,
    request: Request<Bytes>,
) -> Result<Response<Body>, Error> {
    let is_watch = is_watch(&request);
    let limit = header_timeout(&request);
    let response = timeout(limit, transport.send(address, request)).await;
    let response = response.map_err(|_| Error::timed_out(address))??;
    if is_watch && response.status().is_success() {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let bytes = timeout(BODY_TIMEOUT, read_all(body)).await;
    let bytes = bytes.map_err(|_| Error::timed_out(address))??;
    Ok(Response::from_parts(parts, full_body(bytes)))
}

async fn read_all(body: Body) -> Result<Bytes, Error> {
    match Limited::new(body, MAX_RESPONSE_BYTES).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(kube::Error::Service(error).into()),
    }
}

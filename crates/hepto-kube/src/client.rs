//! Builds `kube` clients on one shared connection pool, and helpers for common requests.

mod failover;
mod https;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

pub use self::failover::{Route, is_watch};
pub use self::https::Https;
use crate::{Error, Target};

/// The name under which the API server records our changes.
pub const FIELD_MANAGER: &str = "hepto-node";
/// The namespace of the Leases and of k3s's add-ons.
pub const SYSTEM_NAMESPACE: &str = "kube-system";
/// Timeout for a health check, including the TLS handshake.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(6);

/// A response body, which is a stream for a watch.
pub type Body = UnsyncBoxBody<Bytes, Error>;

/// Sends one HTTP request to one server. Tests replace it with a mock API server.
pub trait Transport: Send + Sync {
    /// Completes when the response headers have arrived. The URI is a path and query.
    fn send(
        &self,
        address: SocketAddr,
        request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Body>, Error>>;
}

/// Creates a client whose default namespace is [`SYSTEM_NAMESPACE`]. It opens no connection of its
/// own, so it is cheap. Call it inside the runtime.
pub fn new(transport: Arc<dyn Transport>, route: Route) -> Client {
    let service =
        tower::service_fn(move |request| failover::send(transport.clone(), route.clone(), request));
    Client::new(service, SYSTEM_NAMESPACE)
}

/// Creates a command's client for the node's local endpoint. Call it inside a runtime in the node's
/// network namespace.
pub fn local_client(target: &Target) -> Client {
    let transport = Https::new(target.credentials.clone());
    new(transport, Route::Fixed(vec![target.local_api]))
}

/// Returns a body that is already complete.
pub fn full_body(bytes: Bytes) -> Body {
    let never = |never: Infallible| match never {};
    Full::new(bytes).map_err(never).boxed_unsync()
}

/// Returns a GET request for a constant path.
pub fn get(path: &'static str) -> Request<Vec<u8>> {
    let mut request = Request::new(Vec::new());
    *request.uri_mut() = http::Uri::from_static(path);
    request
}

/// Checks that the API server is ready, which includes its datastore.
pub async fn check_ready(client: &Client) -> Result<(), Error> {
    let response = within(HEALTH_TIMEOUT, client.request_text(get("/readyz"))).await;
    response.map(drop).map_err(|error| match error {
        // The body has a line for each of some 40 checks.
        Error::Status { code: 500, .. } => Error::Status {
            code: 500,
            message: "it is not ready".into(),
        },
        error => error,
    })
}

/// Returns the minor version of the API server, or `None` if it has an unknown format.
pub async fn minor_version(client: &Client) -> Result<Option<u32>, Error> {
    let version = client.apiserver_version().await?.git_version;
    let minor = version
        .strip_prefix("v1.")
        .and_then(|rest| rest.split_once('.'));
    Ok(minor.and_then(|(minor, _)| minor.parse().ok()))
}

/// Returns the parameters that delete only the object with this UID. A request may be sent twice,
/// and names are reused, as by a StatefulSet. The response is 409 if another object has the name.
pub fn delete_params(uid: Option<String>) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions {
        uid,
        resource_version: None,
    })
}

/// Applies a JSON merge patch. With `metadata.resourceVersion`, it fails if the object has changed.
pub async fn patch<K>(api: &Api<K>, name: &str, patch: &Value) -> kube::Result<K>
where
    K: Clone + Debug + DeserializeOwned,
{
    api.patch(name, &patch_params(), &Patch::Merge(patch)).await
}

/// Like [`patch`], for the `status` subresource.
pub async fn patch_status<K>(api: &Api<K>, name: &str, patch: &Value) -> kube::Result<K>
where
    K: Clone + Debug + DeserializeOwned,
{
    let params = patch_params();
    let patch = Patch::Merge(patch);
    api.patch_status(name, &params, &patch).await
}

fn patch_params() -> PatchParams {
    PatchParams {
        field_manager: Some(FIELD_MANAGER.into()),
        ..PatchParams::default()
    }
}

/// Limits a request to less time than the transport allows.
pub async fn within<T, E: Into<Error>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Error> {
    let result = timeout(limit, request).await.map_err(|_| Error::Timeout)?;
    result.map_err(Into::into)
}

//! Requests for objects of any kind, as JSON.
//!
//! Each typed resource adds its serializers to the binary, and custom resources have no types.

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, WARNING};
use http::{Method, Request, Response};
use kube::Client;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::client::{FIELD_MANAGER, local_client};
use crate::error::{NOT_FOUND, tolerate};
use crate::spawner::Spawner;
use crate::{Error, Target};

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
pub const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
const DISCOVERY: &str = "application/json;as=APIGroupDiscoveryList;g=apidiscovery.k8s.io;v=v2";
const PAGE_OBJECTS: u32 = 500;
/// Eight objects of the maximum size fit into a response.
pub const MIN_PAGE_OBJECTS: u32 = 8;

/// How current a list must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// It may miss the latest writes, and causes no traffic between masters.
    Cached,
    /// It has every write that completed before it.
    Linearizable,
}

/// The one in a [`crate::storage::Storage`] may be used from any thread.
/// A path may have a query. Every method fails if the
/// API server is unreachable or rejects the request.
#[derive(Clone)]
pub struct JsonClient {
    client: Client,
    /// `None` if the caller polls the requests, which then end when it is cancelled.
    spawner: Option<Spawner>,
    field_manager: &'static str,
}

/// The result of a server-side apply.
pub struct Applied {
    /// As the API server has stored it.
    pub object: Value,
    /// The `Warning` headers of the response.
    pub warnings: Vec<String>,
}

/// The part of an object's metadata that shows whether it has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectVersion {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name.
    pub name: String,
    pub(crate) resource_version: String,
}

#[derive(Deserialize)]
struct VersionList {
    items: Option<Vec<VersionItem>>,
}

#[derive(Deserialize)]
struct VersionItem {
    metadata: ObjectVersion,
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(default)]
    metadata: Value,
    #[serde(borrow)]
    items: Option<Vec<&'a RawValue>>,
}

fn with_query(path: &str, query: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{query}")
}

impl JsonClient {
    pub(crate) fn with_spawner(client: Client, spawner: Spawner) -> JsonClient {
        JsonClient {
            client,
            spawner: Some(spawner),
            field_manager: FIELD_MANAGER,
        }
    }

    /// Wraps a reconciler's client. Use it only on the runtime of that reconciler.
    pub fn new(client: &Client) -> JsonClient {
        JsonClient {
            client: client.clone(),
            spawner: None,
            field_manager: FIELD_MANAGER,
        }
    }

    /// Returns a client for only the node's local endpoint. Use it only on a runtime in the node's
    /// network namespace.
    pub fn connect(target: &Target) -> JsonClient {
        JsonClient::new(&local_client(target))
    }

    /// Sets the name under which the API server records its changes.
    #[must_use]
    pub fn with_field_manager(self, field_manager: &'static str) -> JsonClient {
        JsonClient {
            field_manager,
            ..self
        }
    }

    /// Returns an object that must exist.
    pub async fn require(&self, path: &str) -> Result<Value, Error> {
        self.read(path, JSON).await
    }

    /// Returns a response that is not JSON, such as a pod's log.
    pub async fn text(&self, path: &str) -> Result<String, Error> {
        let response = self.send(Method::GET, path, "*/*", None).await?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    /// Returns an object, or `None` if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        tolerate(&[NOT_FOUND], self.require(path).await)
    }

    /// Returns the aggregated discovery document of `/api` or `/apis`.
    pub async fn discover(&self, path: &str) -> Result<Value, Error> {
        self.read(path, DISCOVERY).await
    }

    /// Returns the objects of a collection. It is empty if the API server does not have that kind.
    /// Objects of built-in kinds lack `apiVersion` and `kind`.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        let mut objects = Vec::new();
        self.visit(path, &mut |object| objects.push(object)).await?;
        Ok(objects)
    }

    /// Like [`JsonClient::list`], with only one page in memory.
    pub async fn visit(
        &self,
        path: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        let mut parse = |json: &str| {
            visitor(serde_json::from_str(json)?);
            Ok(())
        };
        self.visit_text(path, Consistency::Linearizable, &mut parse)
            .await
    }

    /// Passes each object as JSON text.
    pub(crate) async fn visit_text(
        &self,
        path: &str,
        consistency: Consistency,
        visitor: &mut (dyn FnMut(&str) -> Result<(), Error> + Send),
    ) -> Result<(), Error> {
        let small_pages = format!("limit={MIN_PAGE_OBJECTS}");
        let mut query = match consistency {
            // The API server's cache ignores `limit`.
            Consistency::Cached => "resourceVersion=0".to_owned(),
            Consistency::Linearizable => format!("limit={PAGE_OBJECTS}"),
        };
        let mut position = String::new();
        loop {
            let path = with_query(path, &query) + &position;
            let response = match self.send(Method::GET, &path, JSON, None).await {
                Err(Error::Status {
                    code: NOT_FOUND, ..
                }) => return Ok(()),
                // The response may have been too large.
                Err(Error::Protocol(_)) if query != small_pages => {
                    query.clone_from(&small_pages);
                    continue;
                }
                response => response?,
            };
            let page: Page = serde_json::from_slice(response.body())?;
            for item in page.items.into_iter().flatten() {
                visitor(item.get())?;
            }
            match page.metadata["continue"].as_str() {
                None | Some("") => return Ok(()),
                // The token is URL-safe base64.
                Some(token) => position = format!("&continue={token}"),
            }
        }
    }

    /// Like [`JsonClient::visit`], from the API server's cache. An object that cannot be parsed is null.
    pub async fn visit_cached(
        &self,
        path: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        let mut parse = |json: &str| {
            visitor(serde_json::from_str(json).unwrap_or_default());
            Ok(())
        };
        self.visit_text(path, Consistency::Cached, &mut parse).await
    }

    /// Like [`JsonClient::list`], from the API server's cache. It fails if any object cannot be parsed.
    pub async fn list_cached(&self, path: &str) -> Result<Vec<Value>, Error> {
        let list = self.get(&with_query(path, "resourceVersion=0")).await?;
        match list.unwrap_or_default()["items"].take() {
            Value::Array(objects) => Ok(objects),
            _ => Ok(Vec::new()),
        }
    }

    /// Lists a collection from the API server's cache, which causes no traffic between masters.
    pub async fn versions(&self, path: &str) -> Result<Vec<ObjectVersion>, Error> {
        self.current_versions(&with_query(path, "resourceVersion=0"))
            .await
    }

    /// Returns the versions sorted by namespace and name. Linearizable, unless the path has a resource version.
    pub(crate) async fn current_versions(&self, path: &str) -> Result<Vec<ObjectVersion>, Error> {
        let list = self.read::<VersionList>(path, METADATA_LIST);
        let items = tolerate(&[NOT_FOUND], list.await)?.and_then(|list| list.items);
        let mut versions: Vec<_> = items
            .into_iter()
            .flatten()
            .map(|item| item.metadata)
            .collect();
        versions.sort_unstable();
        Ok(versions)
    }

    /// Creates an object in a collection, and returns it.
    pub async fn create(&self, collection: &str, object: &Value) -> Result<Value, Error> {
        parse(&self.write(Method::POST, collection, JSON, object).await?)
    }

    /// Replaces an object. With `metadata.resourceVersion`, it fails if the object has changed.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, Error> {
        parse(&self.write(Method::PUT, path, JSON, object).await?)
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, Error> {
        parse(&self.write(Method::PATCH, path, MERGE_PATCH, patch).await?)
    }

    /// Creates or updates an object with server-side apply, which keeps other clients' fields.
    pub async fn apply(&self, path: &str, object: &Value) -> Result<Applied, Error> {
        let path = with_query(path, "force=true");
        let response = self
            .write(Method::PATCH, &path, APPLY_PATCH, object)
            .await?;
        let headers = response.headers().get_all(WARNING).iter();
        let warnings = headers.filter_map(|header| Some(header.to_str().ok()?.to_owned()));
        Ok(Applied {
            object: parse(&response)?,
            warnings: warnings.collect(),
        })
    }

    /// Deletes an object and its dependents, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        let options = json!({ "propagationPolicy": "Background" });
        self.delete_with(path, &options).await
    }

    /// Like [`JsonClient::delete`], with these `DeleteOptions`.
    pub async fn delete_with(&self, path: &str, options: &Value) -> Result<(), Error> {
        let body = Body {
            content_type: JSON,
            content: options,
        };
        let result = self.send(Method::DELETE, path, JSON, Some(body)).await;
        tolerate(&[NOT_FOUND], result).map(drop)
    }

    async fn read<T: DeserializeOwned>(&self, path: &str, accept: &str) -> Result<T, Error> {
        parse(&self.send(Method::GET, path, accept, None).await?)
    }

    async fn write(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        content: &Value,
    ) -> Result<Response<Bytes>, Error> {
        let path = with_query(path, &format!("fieldManager={}", self.field_manager));
        let body = Body {
            content_type,
            content,
        };
        self.send(method, &path, JSON, Some(body)).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Body<'_>>,
    ) -> Result<Response<Bytes>, Error> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(ACCEPT, accept);
        let request = match body {
            Some(Body {
                content_type,
                content,
            }) => request
                .header(CONTENT_TYPE, content_type)
                .body(content.to_string().into_bytes()),
            None => request.body(Vec::new()),
        };
        let request = request.map_err(|error| Error::Protocol(format!("{path}: {error}")))?;
        let send = |client| exchange(client, request);
        match &self.spawner {
            Some(spawner) => spawner.run(&self.client, send).await,
            None => send(self.client.clone()).await,
        }
    }
}

struct Body<'a> {
    content_type: &'a str,
    content: &'a Value,
}

/// `Client::request` would drop the headers, and log a body that it cannot parse, which may be a Secret.
async fn exchange(client: Client, request: Request<Vec<u8>>) -> Result<Response<Bytes>, Error> {
    let (head, body) = client.send(request.map(Into::into)).await?.into_parts();
    let response = Response::from_parts(head, body.collect_bytes().await?);
    if response.status().is_success() {
        return Ok(response);
    }
    let status: Value = parse(&response).unwrap_or_default();
    let message = match status["message"].as_str() {
        Some(message) => message.into(),
        None => String::from_utf8_lossy(response.body()),
    };
    Err(Error::Status {
        code: response.status().as_u16(),
        message: message.into_owned(),
    })
}

fn parse<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, Error> {
    Ok(serde_json::from_slice(response.body())?)
}

//! Requests for objects of any kind, as JSON. A path may have a query.

use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::Storage;
use crate::Error;
use crate::client::FIELD_MANAGER;
use crate::error::{NOT_FOUND, tolerate};

const JSON: &str = "application/json";
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
const DISCOVERY: &str = "application/json;as=APIGroupDiscoveryList;g=apidiscovery.k8s.io;v=v2";
/// Eight objects of the maximum size fit into a response.
const PAGE_OBJECTS: usize = 8;

/// The part of an object's metadata that shows whether it has changed.
#[derive(Debug, Default, Hash, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectVersion {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name.
    pub name: String,
    resource_version: String,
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
struct RawList {
    items: Option<Vec<Box<RawValue>>>,
}

fn with_query(path: &str, query: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{query}")
}

impl Storage {
    /// Returns an object, or `None` if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        tolerate(&[NOT_FOUND], self.send(Method::GET, path, JSON, None).await)
    }

    /// Returns the aggregated discovery document of `/api` or `/apis`.
    pub async fn discover(&self, path: &str) -> Result<Value, Error> {
        self.send(Method::GET, path, DISCOVERY, None).await
    }

    /// Returns the objects of a collection. It is empty if the API server does not have that kind.
    /// Objects of built-in kinds lack `apiVersion` and `kind`.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        let mut objects = Vec::new();
        self.visit(path, &mut |object| objects.push(object)).await?;
        Ok(objects)
    }

    /// Like [`Storage::list`], with only one page in memory.
    pub async fn visit(
        &self,
        path: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        let first = with_query(path, &format!("limit={PAGE_OBJECTS}"));
        let mut next = Some(first.clone());
        while let Some(path) = next.take() {
            let page = self.send(Method::GET, &path, JSON, None).await;
            let mut page: Value = tolerate(&[NOT_FOUND], page)?.unwrap_or_default();
            if let Some(Value::Array(items)) = page.get_mut("items") {
                items.drain(..).for_each(&mut *visitor);
            }
            // The token is URL-safe base64.
            let token = page["metadata"]["continue"].as_str();
            let token = token.filter(|token| !token.is_empty());
            next = token.map(|token| format!("{first}&continue={token}"));
        }
        Ok(())
    }

    /// Like [`Storage::visit`], from the API server's cache. That ignores `limit`, so the objects are
    /// parsed one at a time.
    pub async fn visit_cached(
        &self,
        path: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        let path = with_query(path, "resourceVersion=0");
        let list = self.send::<RawList>(Method::GET, &path, JSON, None).await;
        let items = tolerate(&[NOT_FOUND], list)?.and_then(|list| list.items);
        for item in items.into_iter().flatten() {
            visitor(serde_json::from_str(item.get()).unwrap_or_default());
        }
        Ok(())
    }

    /// Lists a collection from the API server's cache, which causes no traffic between masters.
    pub async fn versions(&self, path: &str) -> Result<Vec<ObjectVersion>, Error> {
        let path = with_query(path, "resourceVersion=0");
        let list = self.send::<VersionList>(Method::GET, &path, METADATA_LIST, None);
        let items = tolerate(&[NOT_FOUND], list.await)?.and_then(|list| list.items);
        Ok(items
            .into_iter()
            .flatten()
            .map(|item| item.metadata)
            .collect())
    }

    /// Creates an object in a collection, and returns it.
    pub async fn create(&self, collection: &str, object: &Value) -> Result<Value, Error> {
        self.write(Method::POST, collection, object).await
    }

    /// Replaces an object. With `metadata.resourceVersion`, it fails if the object has changed.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, Error> {
        self.write(Method::PUT, path, object).await
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, Error> {
        self.write(Method::PATCH, path, patch).await
    }

    /// Deletes an object and its dependents, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        let options = json!({ "propagationPolicy": "Background" });
        self.delete_with(path, &options).await
    }

    /// Like [`Storage::delete`], with these `DeleteOptions`.
    pub async fn delete_with(&self, path: &str, options: &Value) -> Result<(), Error> {
        let result = self
            .send::<Value>(Method::DELETE, path, JSON, Some(options))
            .await;
        tolerate(&[NOT_FOUND], result).map(drop)
    }

    async fn write(&self, method: Method, path: &str, body: &Value) -> Result<Value, Error> {
        let path = with_query(path, &format!("fieldManager={FIELD_MANAGER}"));
        self.send(method, &path, JSON, Some(body)).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<&Value>,
    ) -> Result<T, Error> {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => JSON,
        };
        let request = Request::builder().method(method).uri(path);
        let request = request
            .header(ACCEPT, accept)
            .header(CONTENT_TYPE, content_type);
        let request = request.body(body.map(Value::to_string).unwrap_or_default().into_bytes());
        let request = request.map_err(|error| Error::Protocol(format!("{path}: {error}")))?;
        let text = self.run(|client| async move { Ok(client.request_text(request).await?) });
        serde_json::from_str(&text.await?).map_err(|error| Error::Protocol(error.to_string()))
    }
}

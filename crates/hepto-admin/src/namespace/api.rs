//! The requests to the local API server.

use std::fmt::Display;
use std::sync::Arc;

use hepto_kube::Target;
use hepto_kube::feature::{Https, Transport};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use serde_json::Value;

const FIELD_MANAGER: &str = "hepto-admin";

/// Unlike `hepto_kube::storage`, it returns the warnings of a response.
pub struct Api<'a> {
    target: &'a Target,
    pool: Arc<Https>,
}

fn describe(error: impl Display) -> String {
    error.to_string()
}

impl<'a> Api<'a> {
    pub fn new(target: &'a Target) -> Api<'a> {
        let pool = Https::new(target.credentials.clone());
        Api { target, pool }
    }

    /// Returns `Null` if the object does not exist.
    pub async fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.send(Method::GET, path, String::new()).await?;
        Ok(response.into_body())
    }

    /// Reads from the API server's cache. `path` ends with `?` or `&`. An unknown kind has no objects.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        let mut list = self.get(&format!("{path}resourceVersion=0")).await?;
        let items = list["items"].as_array_mut();
        Ok(items.map(std::mem::take).unwrap_or_default())
    }

    /// Applies an object on the server. `path` ends with `?` or `&`.
    pub async fn apply(&self, path: &str, object: &Value) -> Result<Response<Value>, String> {
        let path = format!("{path}force=true&fieldManager={FIELD_MANAGER}");
        self.send(Method::PATCH, &path, object.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> Result<(), String> {
        let response = self.send(Method::DELETE, path, String::new());
        response.await.map(drop)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Response<Value>, String> {
        let is_patch = method == Method::PATCH;
        let mut request = Request::builder().method(method).uri(path);
        if is_patch {
            request = request.header(CONTENT_TYPE, "application/apply-patch+yaml");
        }
        let request = request.body(bytes::Bytes::from(body)).map_err(describe)?;
        let response = self.pool.send(self.target.local_api, request).await;
        let (head, body) = response.map_err(describe)?.into_parts();
        let body = body.collect().await.map_err(describe)?.to_bytes();
        if head.status == StatusCode::NOT_FOUND && !is_patch {
            return Ok(Response::from_parts(head, Value::Null));
        }
        let body: Value = serde_json::from_slice(&body).map_err(describe)?;
        match head.status.is_success() {
            true => Ok(Response::from_parts(head, body)),
            false => Err(describe(&body["message"])),
        }
    }
}

//! Runs kube's watcher on any collection path. One type serves all kinds, with or without their
//! content, because each further type would add a copy of the watcher to the binary.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::header::{ACCEPT, HeaderValue};
use http::{Request, Response};
use kube::api::ObjectMeta;
use kube::core::DynamicResourceScope;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Config, Event};
use kube::{Api, Client, Resource};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::objects::Object;
use crate::Error;
use crate::client::{self, Body, Route, Transport, is_watch};
use crate::json::METADATA_LIST;

/// The API server closes a watch after this time, and the watcher resumes it without a list. It also
/// resumes one that is silent for 5 s longer. Bookmarks are no heartbeat: an idle kind may have none.
/// The many watches of metadata keep the default of 290 s.
pub const WATCH_TIMEOUT_SECS: u32 = 60;
const METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

/// How much of each object is watched.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    Metadata,
    Full,
}

/// Identifies a watch.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Query {
    /// It may have selectors.
    pub path: String,
    pub detail: Detail,
}

pub type Events = BoxStream<'static, watcher::Result<Event<Item>>>;

impl Query {
    pub fn has_selectors(&self) -> bool {
        self.path.contains('?')
    }

    /// Returns the client for [`Query::watch`]. It depends only on the selectors and the detail.
    pub fn client(&self, inner: Arc<dyn Transport>, endpoint: SocketAddr) -> Client {
        let transport = QueryTransport {
            inner,
            query: self.clone(),
        };
        client::new(Arc::new(transport), Route::Fixed(vec![endpoint]))
    }

    /// Starts with a linearizable list.
    pub fn watch(&self, client: Client, page_size: u32) -> Events {
        let path = self.path.split('?').next().unwrap_or_default().to_owned();
        let mut config = Config::default().page_size(page_size);
        let detail = self.detail;
        if detail == Detail::Full {
            config = config.timeout(WATCH_TIMEOUT_SECS);
        }
        let strip = move |item: &mut Item| {
            if detail == Detail::Metadata {
                item.object.discard_json();
            }
        };
        watcher::watcher(Api::<Item>::all_with(client, &path), config)
            .modify(strip)
            .boxed()
    }
}

/// Adds a query's selectors and media type to the watcher's requests.
struct QueryTransport {
    inner: Arc<dyn Transport>,
    query: Query,
}

impl Transport for QueryTransport {
    fn send(
        &self,
        address: SocketAddr,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Body>, Error>> {
        Box::pin(async move {
            if let Some((_, selectors)) = self.query.path.split_once('?') {
                let uri = format!("{}&{selectors}", request.uri()).parse::<http::Uri>();
                *request.uri_mut() = uri.map_err(|error| Error::Protocol(error.to_string()))?;
            }
            if self.query.detail == Detail::Metadata {
                let accept = if is_watch(&request) {
                    METADATA
                } else {
                    METADATA_LIST
                };
                request
                    .headers_mut()
                    .insert(ACCEPT, HeaderValue::from_static(accept));
            }
            self.inner.send(address, request).await
        })
    }
}

/// An object in a list or an event.
#[derive(Debug, Clone)]
pub struct Item {
    pub object: Object,
    /// Only the resource version, from which the watcher resumes.
    metadata: Box<ObjectMeta>,
}

impl<'de> Deserialize<'de> for Item {
    /// An event must have its type before its object, as the API server writes it.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Item, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        let object = Object::new(json.get()).map_err(serde::de::Error::custom)?;
        let metadata = Box::new(ObjectMeta {
            resource_version: Some(object.version.resource_version.clone()),
            ..ObjectMeta::default()
        });
        Ok(Item { object, metadata })
    }
}

impl Resource for Item {
    /// The collection's path, which is all that the watcher needs of a kind.
    type DynamicType = String;
    type Scope = DynamicResourceScope;

    fn url_path(path: &String, _: Option<&str>) -> String {
        path.clone()
    }

    fn kind(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn group(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn version(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn plural(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

//! The ConfigMaps that hold the volume controller's records.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{DeleteParams, ObjectMeta, PostParams, Preconditions};
use kube::{Api, Client, ResourceExt};

use super::objects::StoredRecord;
use crate::Error;
use crate::client::SYSTEM_NAMESPACE;
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::json::JsonClient;

/// Every record has this label.
pub const LABEL: &str = "hepto-node/volumes";
const NAME_PREFIX: &str = "hepto-volumes.";
const KEY: &str = "record.json";

pub fn api(client: Client) -> Api<ConfigMap> {
    Api::default_namespaced(client)
}

/// Returns the application and its record.
pub fn parse(object: &ConfigMap) -> Option<(String, StoredRecord)> {
    let application = object.metadata.name.as_ref()?.strip_prefix(NAME_PREFIX)?;
    let json = object.data.as_ref().and_then(|data| data.get(KEY));
    let record = StoredRecord {
        version: object.resource_version()?,
        json: json.cloned().unwrap_or_default(),
    };
    Some((application.into(), record))
}

/// A GET without a resource version is served by the datastore, not by a cache.
pub async fn read(client: Client, application: String) -> Result<Option<StoredRecord>, Error> {
    let name = format!("{NAME_PREFIX}{application}");
    let object = tolerate(&[NOT_FOUND], api(client).get(&name).await)?;
    Ok(object.as_ref().and_then(parse).map(|(_, record)| record))
}

pub async fn versions(client: &JsonClient) -> Result<BTreeMap<String, String>, Error> {
    let path = format!("/api/v1/namespaces/{SYSTEM_NAMESPACE}/configmaps?labelSelector={LABEL}");
    let mut versions = BTreeMap::new();
    for object in client.current_versions(&path).await? {
        if let Some(application) = object.name.strip_prefix(NAME_PREFIX) {
            versions.insert(application.to_owned(), object.resource_version);
        }
    }
    Ok(versions)
}

pub async fn write(
    client: Client,
    application: String,
    version: Option<String>,
    json: Option<String>,
) -> Result<bool, Error> {
    let api = api(client);
    let name = format!("{NAME_PREFIX}{application}");
    let object = |json| ConfigMap {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: Some([(LABEL.into(), "record".into())].into()),
            resource_version: version.clone(),
            ..ObjectMeta::default()
        },
        data: Some([(KEY.into(), json)].into()),
        ..ConfigMap::default()
    };
    let post = PostParams::default();
    let result = match (json, &version) {
        (None, None) => Ok(()),
        (Some(json), None) => api.create(&post, &object(json)).await.map(drop),
        (Some(json), Some(_)) => api.replace(&name, &post, &object(json)).await.map(drop),
        (None, Some(_)) => {
            let params = DeleteParams::default().preconditions(Preconditions {
                resource_version: version.clone(),
                uid: None,
            });
            api.delete(&name, &params).await.map(drop)
        }
    };
    Ok(tolerate(&[CONFLICT, NOT_FOUND], result)?.is_some())
}

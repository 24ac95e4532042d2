//! Reads how many replicas the operators' objects want.

use futures_util::future::join_all;
use hepto_cluster_status::{ScalableKind, Scan};
use hepto_kube::storage::Storage;
use hepto_kube::{Error, JsonClient};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::OPTIONAL_READ_TIMEOUT;

/// Reports what it cannot read, and continues: one operator's failing conversion webhook must not
/// hide all other problems.
pub async fn read(client: &Storage, scan: &mut Scan) {
    let deadline = Instant::now() + OPTIONAL_READ_TIMEOUT;
    let document = match until(deadline, client.json.discover("/apis")).await {
        Ok(document) => document,
        Err(error) => return scan.add_unreadable("/apis", &error),
    };
    let kinds = ScalableKind::discover(&document);
    let mut lists = Vec::new();
    for kind in &kinds {
        let path = kind.collection();
        lists.push(async move { until(deadline, client.cache.list(&path)).await });
    }
    let lists = join_all(lists).await;
    let deadline = Instant::now() + OPTIONAL_READ_TIMEOUT;
    for (kind, list) in kinds.iter().zip(lists) {
        let result = match list {
            Ok(objects) => until(deadline, read_kind(&client.json, scan, kind, objects)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            scan.add_unreadable(&kind.collection(), &error);
        }
    }
}

async fn until<T>(
    deadline: Instant,
    read: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    let result = timeout_at(deadline, read).await;
    let result = result.map_err(|_| "timeout".to_owned())?;
    result.map_err(|error| error.to_string())
}

async fn read_kind(
    client: &JsonClient,
    scan: &mut Scan,
    kind: &ScalableKind,
    objects: Vec<Value>,
) -> Result<(), Error> {
    for object in objects {
        // The request fails for an object that omits its number of replicas.
        if scan.needs_scale(kind, &object)
            && let Ok(scale) = client.require(&kind.scale(&object)).await
        {
            scan.add_scale(kind, &object, &scale);
        }
    }
    Ok(())
}

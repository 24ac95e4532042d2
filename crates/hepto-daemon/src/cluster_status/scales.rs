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

/// Reads all objects, and returns the first error.
async fn read_kind(
    client: &JsonClient,
    scan: &mut Scan,
    kind: &ScalableKind,
    objects: Vec<Value>,
) -> Result<(), Error> {
    let mut result = Ok(());
    for object in objects {
        if !scan.needs_scale(kind, &object) {
            continue;
        }
        match client.require(&kind.scale(&object)).await {
            Ok(scale) => scan.add_scale(kind, &object, &scale),
            Err(error) if has_no_scale(&error) => {}
            Err(error) => result = result.and(Err(error)),
        }
    }
    result
}

/// Whether the object was deleted, or omits its number of replicas. The API server reports the
/// latter as an internal error.
fn has_no_scale(error: &Error) -> bool {
    match error {
        Error::Status { code: 404, .. } => true,
        Error::Status { code: 500, message } => message.contains("the spec replicas field"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absent_scale_is_skipped() {
        for (code, message, expected) in [
            (404, "not found", true),
            (
                500,
                "the spec replicas field \".spec.size\" does not exist",
                true,
            ),
            (500, "conversion webhook failed", false),
            (403, "forbidden", false),
        ] {
            let error = Error::Status {
                code,
                message: message.into(),
            };
            assert_eq!(has_no_scale(&error), expected, "{error}");
        }
        assert!(!has_no_scale(&Error::Timeout));
    }
}

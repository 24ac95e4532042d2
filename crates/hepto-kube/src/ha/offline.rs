//! Removal of demoted masters that are offline, and so cannot leave etcd themselves.

use hepto_base::name::NodeName;
use serde_json::json;

use super::member::{NAME_ANNOTATION, REMOVE_ANNOTATION};
use crate::{Error, JsonClient};

/// Requests the removal of the first of `nodes` that is still an etcd member, and returns its name.
/// Its Node and pods remain. etcd rejects a removal that would break the quorum.
pub async fn remove_offline_member(
    client: &JsonClient,
    nodes: &[NodeName],
) -> Result<Option<NodeName>, Error> {
    for name in nodes {
        let path = format!("/api/v1/nodes/{name}");
        let node = client.get(&path).await?.unwrap_or_default();
        if node["metadata"]["annotations"][NAME_ANNOTATION].is_string() {
            let request = json!({ "metadata": { "annotations": { REMOVE_ANNOTATION: "true" } } });
            client.patch(&path, &request).await?;
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

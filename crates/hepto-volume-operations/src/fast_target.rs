//! Brings a large deleted application back where its backup is.

use hepto_kube::storage::Storage;
use hepto_volume::core::checks::Group;
use hepto_volume::core::images;
use hepto_volume::core::placement::World;
use hepto_volume::model::{Assignment, RestorePoints};
use hepto_volume::object::Object;
use hepto_volume_objects::Export;
use serde_json::Value;

/// Less than this returns to its former node within 100 s, at 20 Mbit/s.
const MIN_BYTES: u64 = 250_000_000;

/// Returns whether anything in these objects depends on a particular node.
fn is_tied_to_a_node(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(is_tied_to_a_node),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            let is_set = value.as_object().is_none_or(|map| !map.is_empty());
            match name.as_str() {
                "nodeName" | "nodeSelector" | "nodeAffinity" | "hostPath" | "hostPort"
                | "hostNetwork" => is_set,
                _ => is_tied_to_a_node(value),
            }
        }),
        _ => false,
    }
}

/// Returns the backup node, if that saves a long download and nothing speaks against it. `volumes`
/// are all those of the application.
pub async fn find<'a>(
    storage: &Storage,
    world: World<'_>,
    export: &Export,
    volumes: &[&Assignment],
    points: &'a RestorePoints,
) -> Option<&'a str> {
    let first = volumes.first()?;
    let size = world.size(volumes);
    let node = &points.get(&first.id())?.node;
    let application = &first.volume.application();
    let is_backed_up = |id| {
        world
            .view
            .assignments()
            .any(|volume| volume.id() == id && volume.interval.is_some())
    };
    let is_suitable = size >= MIN_BYTES
        && volumes.iter().all(|volume| volume.primary == first.primary)
        && world.view.may_hold(application, node)
        && world.peers.report(node)?.available.is_some()
        && Group { world, volumes }
            .check_space_for_copies(node)
            .is_ok()
        // A claim without a backup may get its former volume again.
        && export.claims.values().copied().all(is_backed_up)
        && images::has_all(world, application, node)
        && !export
            .objects
            .iter()
            .any(|object| is_tied_to_a_node(&object["spec"]));
    // A node that is cordoned, not Ready or under pressure has a taint too.
    let path = is_suitable.then(|| format!("/api/v1/nodes/{node}"))?;
    let object = storage.json.get(&path).await.ok()??;
    object.items("/spec/taints").is_empty().then_some(node)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_and_host_paths_tie_a_workload_but_empty_chart_defaults_do_not() {
        let is_tied = |pod| is_tied_to_a_node(&json!({ "template": { "spec": pod } }));
        assert!(is_tied(json!({ "nodeSelector": { "uplink": "fast" } })));
        assert!(is_tied(
            json!({ "volumes": [{ "hostPath": { "path": "/srv" } }] })
        ));
        assert!(!is_tied(json!({ "affinity": { "nodeAffinity": {} } })));
    }
}

//! The ConfigMap from which an application learns that its data was replaced by older data.

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};
use serde_json::json;

use crate::Error;
use crate::error::{NOT_FOUND, tolerate};
use crate::json::JsonClient;

const NAME: &str = "hepto-rewind";

/// Returns whether the pod takes a variable or a file from the ConfigMap.
pub fn is_read_by(pod: &PodSpec) -> bool {
    let mut containers = pod.init_containers.iter().flatten().chain(&pod.containers);
    containers.any(is_in_environment) || pod.volumes.iter().flatten().any(is_in_volume)
}

fn is_in_environment(container: &Container) -> bool {
    let variables = container.env.iter().flatten();
    let mut keys =
        variables.filter_map(|variable| variable.value_from.as_ref()?.config_map_key_ref.as_ref());
    let sources = container.env_from.iter().flatten();
    let mut maps = sources.filter_map(|source| source.config_map_ref.as_ref());
    keys.any(|key| key.name == NAME) || maps.any(|map| map.name == NAME)
}

fn is_in_volume(volume: &Volume) -> bool {
    let projections = volume.projected.iter();
    let sources = projections.flat_map(|projection| projection.sources.iter().flatten());
    let mut maps = sources.filter_map(|source| source.config_map.as_ref());
    maps.any(|map| map.name == NAME) || volume.config_map.iter().any(|map| map.name == NAME)
}

pub async fn write(client: &JsonClient, namespace: &str, id: &str) -> Result<(), Error> {
    let object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        // A restore of the objects must neither revert nor delete it.
        "metadata": { "name": NAME, "labels": { "hepto-node/backup": "false" } },
        "data": { "HEPTO_REWIND_ID": id },
    });
    let collection = format!("/api/v1/namespaces/{namespace}/configmaps");
    let patched = client.patch(&format!("{collection}/{NAME}"), &object).await;
    if tolerate(&[NOT_FOUND], patched)?.is_none() {
        client.create(&collection, &object).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_reference_counts() {
        for name in [NAME, "settings"] {
            let map = json!({ "name": name });
            let variable = json!({ "name": "ID", "valueFrom": { "configMapKeyRef": map } });
            for spec in [
                json!({ "initContainers": [{ "envFrom": [{ "configMapRef": map }] }] }),
                json!({ "containers": [{ "env": [variable] }] }),
                json!({ "volumes": [{ "configMap": map }] }),
                json!({ "volumes": [{ "projected": { "sources": [{ "configMap": map }] } }] }),
            ] {
                let pod = serde_json::from_value(spec.clone()).unwrap();
                assert_eq!(is_read_by(&pod), name == NAME, "{spec}");
            }
        }
    }
}

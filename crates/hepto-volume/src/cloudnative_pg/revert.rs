//! What cannot be reverted in an existing `Cluster` (internal/webhook/v1/cluster_webhook.go).

use serde_json::Value;

use super::is_database;
use crate::object::{Object, items_mut};
use crate::quantity::parse_quantity;

/// Keeps each size that has grown since the backup. Other kinds of objects stay unchanged.
pub fn keep_sizes(saved: &mut Value, current: &Value) {
    if !is_database(saved) {
        return;
    }
    for pointer in ["/spec/storage", "/spec/walStorage"] {
        keep_size(saved, current, pointer);
    }
    for tablespace in items_mut(saved, "/spec/tablespaces") {
        let mut all = current.items("/spec/tablespaces").iter();
        if let Some(current) = all.find(|other| other["name"] == tablespace["name"]) {
            keep_size(tablespace, current, "/storage");
        }
    }
}

fn keep_size(saved: &mut Value, current: &Value, pointer: &str) {
    if let Some(saved) = saved.pointer_mut(pointer)
        && let Some(current) = current.pointer(pointer)
        && size(current) > size(saved)
    {
        saved.clone_from(current);
    }
}

fn size(storage: &Value) -> Option<u64> {
    let pointers = ["/size", "/pvcTemplate/resources/requests/storage"];
    pointers
        .iter()
        .find_map(|pointer| parse_quantity(storage.pointer(pointer)?.as_str()?))
}

/// Returns the major version of a `Cluster`'s data. An exported one has no status, so its image counts.
pub fn major_version(database: &Value) -> Option<u64> {
    let pointers = [
        "/status/pgDataImageInfo/majorVersion",
        "/spec/imageCatalogRef/major",
    ];
    let stated = pointers
        .iter()
        .find_map(|pointer| database.pointer(pointer)?.as_u64());
    stated.or_else(|| {
        let name = database.text("/spec/imageName").split('@').next()?;
        let (_, tag) = name.rsplit('/').next()?.split_once(':')?;
        tag.split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn revert_shrinks_no_storage() {
        let database = |size: &str, instances: u32| {
            json!({ "apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "spec": {
                "instances": instances,
                "storage": { "size": size },
                "walStorage": { "pvcTemplate": { "resources": { "requests": { "storage": size } } } },
                "tablespaces": [{ "name": "media", "storage": { "size": size } }],
            } })
        };
        for (saved, current) in [("900Mi", "2Gi"), ("2Gi", "900Mi")] {
            let mut saved = database(saved, 1);
            keep_sizes(&mut saved, &database(current, 3));
            assert_eq!(saved, database("2Gi", 1));
        }
    }

    #[test]
    fn major_version_is_that_of_the_data_during_an_upgrade() {
        let mut database =
            json!({ "spec": { "imageName": "registry.test:5000/pg:18.4-system@sha256:12" } });
        assert_eq!(major_version(&database), Some(18));
        database["status"] = json!({ "pgDataImageInfo": { "majorVersion": 17 } });
        assert_eq!(major_version(&database), Some(17));
        let untagged = json!({ "spec": { "imageName": "registry.test:5000/pg" } });
        assert_eq!(major_version(&untagged), None);
    }
}

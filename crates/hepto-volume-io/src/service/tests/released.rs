//! The node state, records, retention, labels and object exports of earlier releases
//! (`tests/released`) are read without loss.

use std::collections::BTreeMap;

use hepto_restic::Store;
use hepto_tests::{assert_preserved, files_under, read_json, releases_with, unpack_storage};
use hepto_volume::core::view::parse_record;
use hepto_volume::keys::Keys;
use hepto_volume::model::{ExportId, OperationKind, Step};
use hepto_volume::object::Object;
use hepto_volume_objects::file;
use serde_json::json;

use crate::service::state_file;

const CLUSTER_KEY: &str = "ClusterKeyClusterKeyClusterKey02";

#[test]
fn node_state_is_preserved() {
    for release in releases_with("volumes") {
        let storage = tempfile::tempdir().unwrap();
        for node in ["mars", "venus", "pluto"] {
            unpack_storage(&release.join("volumes"), node, storage.path());
            let directory = storage.path().join(node);
            let released = read_json(&directory, "volumes/state.json");
            let stored = state_file::of(&directory).read().unwrap();
            assert_preserved(&released, &stored.unwrap());
        }
    }
}

#[test]
fn records_are_preserved_and_their_signatures_stay_valid() {
    let keys = Keys::new(CLUSTER_KEY.to_owned().into());
    for release in releases_with("volumes/records") {
        for path in files_under(&release.join("volumes/records")) {
            let text = std::fs::read_to_string(&path).unwrap();
            let record = parse_record(&text).unwrap();
            let [released, written] =
                [text, record.to_json()].map(|json| json.parse::<serde_json::Value>().unwrap());
            assert_preserved(&released, &written);
            assert!(
                record
                    .assignments()
                    .all(|assignment| keys.verify(assignment)),
                "{path:?}"
            );
            assert!(
                !record.operation.unwrap().kind.nodes().is_empty(),
                "{path:?}"
            );
        }
    }
}

#[test]
fn record_3_has_the_restore_of_claims_and_objects() {
    const FILE: &str = "volumes/records/claims-restore-in-place.json";
    for release in releases_with(FILE) {
        let text = std::fs::read_to_string(release.join(FILE)).unwrap();
        let record = parse_record(&text).unwrap();
        assert_eq!(record.format, 3);
        let name = |id| record.volumes[id].assignment.volume.name();

        let operation = record.operation.as_ref().unwrap();
        assert_eq!(operation.step, Step::Restore);
        let saved = operation.safety_points.keys().map(name);
        assert_eq!(saved.collect::<Vec<_>>(), ["blog/db"]);

        let parent = operation.parent.as_ref().unwrap();
        assert_eq!(parent.step, Step::CreateClaim);
        let OperationKind::RestoreClaims { points, nodes, .. } = &parent.kind else {
            panic!("{parent:?} restores no claims");
        };
        assert_eq!(points.keys().map(name).collect::<Vec<_>>(), ["blog/data"]);
        assert_eq!(nodes.values().collect::<Vec<_>>(), ["venus"]);

        let objects = parent.objects.as_ref().unwrap();
        assert!(objects.reverts);
        assert_eq!(objects.export.nodes, ["mars", "pluto"]);
        assert!(objects.export.id < objects.safety.as_ref().unwrap().id);
        assert_eq!(json!(objects.expected), json!({ "StatefulSet/writer": 1 }));
    }
}

#[test]
fn object_exports_are_decrypted_and_complete() {
    let keys = Keys::new(CLUSTER_KEY.to_owned().into());
    for release in releases_with("volumes/exports") {
        for path in files_under(&release.join("volumes/exports")) {
            let id = ExportId::parse(path.file_name().unwrap().to_str().unwrap()).unwrap();
            let export = file::open(&keys, "blog", id, &std::fs::read(&path).unwrap()).unwrap();
            // The name has the digest of the JSON that the release wrote.
            let json = serde_json::to_vec(&export).unwrap();
            assert_eq!(keys.export_digest(&json), id.digest, "{path:?}");

            let annotations = &export.namespace["metadata"]["annotations"];
            assert_eq!(annotations["hepto-node/backup-interval"], "7d");
            let objects = export.objects.iter().map(|object| (object.name(), object));
            let objects: BTreeMap<_, _> = objects.collect();
            assert_eq!(objects.len(), 3);
            assert_eq!(objects["settings"]["data"], json!({ "title": "kept" }));
            assert_eq!(objects["login"]["data"], json!({ "password": "a2VwdA==" }));
            assert_eq!(objects["data"]["kind"], "PersistentVolumeClaim");
            assert_eq!(export.claims.keys().collect::<Vec<_>>(), ["data"]);
        }
    }
}

/// A retention that cannot be read counts as the longest, and such a label is ignored.
#[test]
fn retention_and_labels_of_repositories_are_preserved() {
    let keys = Keys::new(CLUSTER_KEY.to_owned().into());
    for release in releases_with("volumes/retention.json") {
        let fixture = release.join("volumes");
        let storage = tempfile::tempdir().unwrap();
        unpack_storage(&fixture, "mars", storage.path());
        let backups = storage.path().join("mars/backups");
        let store = Store::new(&backups, u64::MAX);
        let [volume] = &store.volumes().unwrap()[..] else {
            panic!("{backups:?} does not have one repository");
        };
        let metadata = backups.join(volume).join("hepto");

        let retention = store.retention(volume).unwrap();
        assert_preserved(&read_json(&metadata, "retention.json"), &retention);
        assert_eq!([retention.days, retention.months], [45, 6]);
        assert!(keys.verify_retention("blog", &retention));

        let labels = store.labels(volume).unwrap();
        assert_eq!(labels.len(), files_under(&metadata.join("labels")).len());
        let names = labels.values().filter_map(|label| label.name.as_deref());
        assert_eq!(names.collect::<Vec<_>>(), ["before-failover"]);
        let history = read_json(&fixture, "history.json");
        let entries = history.as_array().unwrap().iter();
        for entry in entries.filter(|entry| entry["node"] == "mars") {
            let prefix = entry["snapshot"].as_str().unwrap();
            let mut labels = labels.iter();
            let found = labels.find(|(id, _)| id.to_hex().starts_with(prefix));
            assert_eq!(entry["requested"], found.is_some(), "{entry}");
            let name = found.and_then(|(_, label)| label.name.as_deref());
            assert_eq!(entry["name"].as_str(), name, "{entry}");
        }
    }
}

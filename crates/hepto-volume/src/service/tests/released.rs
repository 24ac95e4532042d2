//! The node state and the records of earlier releases (`tests/released`) are read without loss.

use hepto_tests::{assert_preserved, files_under, read_json, releases_with, unpack_storage};

use crate::core::view::parse_record;
use crate::keys::Keys;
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

//! One freeze serves all backup nodes.

use std::fs;

use hepto_tests::{files_under, isolated, until};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::Cluster;

#[test]
fn two_backup_nodes_get_the_same_instant_from_one_freeze() {
    isolated(|| {
        let cluster = Cluster::start();
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        // This ends the first backups, which may have started at different times.
        cluster.run("backup blog");
        cluster.wait_for_write("venus");
        let venus = cluster.node("venus");
        let start = venus.log().len();
        cluster.run("backup blog");
        let count = |text| venus.log()[start..].matches(text).count();
        until(OPERATION_TIMEOUT, "both are logged", || {
            count("frozen_ms=") >= 2
        });
        assert_eq!(count("frozen_ms=") - count("frozen_ms=0"), 1);

        // The pod writes all the time, so separate freezes would yield different files.
        let [mars, pluto] = ["mars", "pluto"].map(|node| {
            let target = tempfile::tempdir_in(hepto_tests::directory()).unwrap();
            let repository = cluster.copy_repository(DATA, node);
            let restored = repository.restore("latest", target.path()).unwrap();
            let mut files = Vec::from_iter(files_under(&restored));
            files.sort();
            Vec::from_iter(files.iter().map(|file| fs::read(file).unwrap()))
        });
        assert!(!mars.is_empty() && mars == pluto);
        cluster.stop();
    });
}

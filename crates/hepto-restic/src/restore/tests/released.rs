//! The restore baselines of earlier releases (`tests/released`) are read without loss. A baseline
//! that cannot be read is ignored, so no other test would notice.

use std::fs;

use hepto_tests::{assert_preserved, read_json, releases_with};

use crate::restore::baseline::Baseline;

const FILE: &str = "volumes/baseline.json";

#[test]
fn baseline_of_an_updated_standby_copy_stays_valid() {
    for release in releases_with(FILE) {
        let released = read_json(&release, FILE);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("baseline");
        fs::copy(release.join(FILE), &path).unwrap();
        // The second period is that of the update. The target has last changed at its end.
        let end = &released["periods"][1][1];
        let mut target = rustix::fs::stat(directory.path()).unwrap();
        target.st_ino = released["inode"].as_u64().unwrap();
        target.st_ctime = serde_json::from_value(end[0].clone()).unwrap();
        target.st_ctime_nsec = serde_json::from_value(end[1].clone()).unwrap();

        let baseline = Baseline::begin(&path, Some(&target), (i64::MAX, 0)).unwrap();
        let baseline = baseline.expect("the baseline is valid");
        assert_preserved(&released, &baseline);
        assert_eq!(released["version"], 2);
        assert_eq!(released["tree"], baseline.tree.to_hex());
        assert!(!baseline.needs_inspection(&target));
        target.st_ctime += 1;
        assert!(baseline.needs_inspection(&target));
    }
}

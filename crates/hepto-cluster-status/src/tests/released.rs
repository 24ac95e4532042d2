//! The summaries of earlier releases (`tests/released`) are read without loss.

use hepto_base::StateFile;
use hepto_tests::{assert_preserved, read_json, releases_with};

use crate::{Summaries, Summary};

const FILE: &str = "stored/cluster-status.json";

#[test]
fn stored_summaries_are_preserved() {
    for release in releases_with(FILE) {
        let summaries: Summaries = StateFile::new(release.join(FILE)).read().unwrap().unwrap();
        assert_preserved(&read_json(&release, FILE), &summaries);
        assert_eq!(
            summaries.keys().collect::<Vec<_>>(),
            ["mars", "pluto", "venus"]
        );

        let (_, master) = &summaries["mars"];
        assert!(master.ready);
        assert_eq!(master.problems[0].code, "W-VOLUME-DIVERGED");
        let inventory = master.inventory.as_ref().unwrap();
        assert_eq!(inventory.zones["venus"], "home-of-venus");
        let volume = &inventory.applications[0].volumes[0];
        assert_eq!(volume.name, "blog/data");
        assert_eq!(volume.primary, "pluto");
        assert_eq!(volume.backups.keys().collect::<Vec<_>>(), ["mars", "venus"]);
    }
}

/// Nodes send each other the same JSON that they store.
#[test]
fn received_summaries_are_preserved() {
    for release in releases_with(FILE) {
        for stored in read_json(&release, FILE).as_object().unwrap().values() {
            let summary = Summary::decode(&stored[1].to_string()).unwrap();
            assert_preserved(&stored[1], &summary);
        }
    }
}

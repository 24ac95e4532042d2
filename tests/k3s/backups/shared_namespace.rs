//! One application of a namespace is restored, while its neighbour keeps its writes and its pod.

use std::fs;

use hepto_tests::{isolated_for, minutes};
use serde_json::json;

use super::application::{DATA, POD, STATEFUL_SETS, claim_path, stateful_set};
use super::fixture::{Cluster, text};

const PAGES: &str = "blog/pages";
const NEIGHBOUR_POD: &str = "/api/v1/namespaces/blog/pods/wiki-0";
/// Each StatefulSet with its volume.
const APPLICATIONS: [(&str, &str); 2] = [("writer", DATA), ("wiki", PAGES)];

fn set_version(cluster: &Cluster, version: &str) {
    for (name, volume) in APPLICATIONS {
        let patch = json!({ "metadata": { "labels": { "app": name, "version": version } } });
        cluster
            .api("PATCH", &format!("{STATEFUL_SETS}/{name}"), &patch)
            .expect("patch");
        fs::write(cluster.directory(volume).join("version"), version).expect("write a file");
    }
}

/// Returns the versions of each application's StatefulSet and volume.
fn versions(cluster: &Cluster) -> [String; 2] {
    APPLICATIONS.map(|(name, volume)| {
        let set = cluster
            .get(&format!("{STATEFUL_SETS}/{name}"))
            .expect("get");
        let file = fs::read_to_string(cluster.directory(volume).join("version"));
        text(&set["metadata"]["labels"], "version").to_owned() + &file.expect("read a file")
    })
}

#[test]
fn neighbour_is_untouched_by_a_rollback_and_by_the_restore_of_a_deleted_application() {
    isolated_for(minutes(6), || {
        let cluster = Cluster::start();
        cluster.deploy(&json!({ "hepto-node/backup-interval": "7d" }), &["data"]);
        cluster.create_volume(PAGES, &json!({}));
        cluster
            .api("POST", STATEFUL_SETS, &stateful_set("wiki", &["pages"]))
            .unwrap();
        for (_, volume) in APPLICATIONS {
            cluster.wait_for_backups(volume, &["mars", "pluto"]);
        }
        set_version(&cluster, "1");
        cluster.run("backup blog");
        let uid = || cluster.get(NEIGHBOUR_POD).unwrap()["metadata"]["uid"].take();
        let before = uid();

        cluster.assert_refused(
            "restore blog --selector app=typo --yes",
            "E-OBJECTS-REFUSED",
        );
        for subject in [DATA, "blog --selector app=writer"] {
            set_version(&cluster, "2");
            let report = cluster.run(&format!("restore {subject} --objects --yes"));
            assert!(report["warnings"].to_string().contains(PAGES), "{report}");
            assert_eq!(versions(&cluster), ["11", "22"]);
        }

        for subject in [DATA, "blog --selector app=writer"] {
            cluster.wait_for_backups(DATA, &["mars", "pluto"]);
            cluster.run("backup blog");
            for path in [&format!("{STATEFUL_SETS}/writer"), POD, &claim_path(DATA)] {
                cluster.delete(path);
            }
            cluster.wait_for_state(DATA, "deleted");
            // The newest backup of the namespace no longer has the application.
            cluster.run("backup blog");
            fs::write(cluster.directory(PAGES).join("version"), subject).unwrap();
            cluster.run(&format!("restore {subject} --yes"));
            assert_eq!(versions(&cluster), ["11".into(), format!("2{subject}")]);
            cluster.wait_for_volume(DATA, "is back", |volume| volume["state"] != "deleted");
        }
        assert_eq!(uid(), before);
        cluster.stop();
    });
}

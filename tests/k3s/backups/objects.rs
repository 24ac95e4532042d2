//! An application's objects are restored with its volumes.

use std::fs;
use std::path::PathBuf;

use hepto_tests::{isolated_for, minutes, until};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, POD, claim_path, selected_node};
use super::fixture::{Cluster, text};

const NAMESPACE: &str = "/api/v1/namespaces/blog";
const SECRETS: &str = "/api/v1/namespaces/blog/secrets";
const SECRET: &str = "/api/v1/namespaces/blog/secrets/login";
const SET: &str = "/apis/apps/v1/namespaces/blog/statefulsets/writer";
const VOLUMES: [&str; 2] = ["blog/db", DATA];
const RECLAIM_POLICY: &str = "persistentVolumeReclaimPolicy";

/// Starts the application in version 1, and backs it up.
pub fn start() -> Cluster {
    let cluster = Cluster::start();
    cluster.deploy(&json!({ "owner": "club" }), &["db", "data"]);
    cluster
        .api("POST", SECRETS, &json!({ "metadata": { "name": "login" } }))
        .expect("an API response");
    for volume in VOLUMES {
        cluster.wait_for_backups(volume, &["mars", "pluto"]);
    }
    set_version(&cluster, "1");
    assert_eq!(cluster.run("backup blog")["warnings"], Value::Null);
    cluster
}

pub fn set_version(cluster: &Cluster, version: &str) {
    let template = json!({ "metadata": { "labels": { "version": version } } });
    cluster
        .api("PATCH", SET, &json!({ "spec": { "template": template } }))
        .expect("an API response");
    cluster
        .api("PATCH", SECRET, &json!({ "data": { "version": version } }))
        .expect("an API response");
    for volume in VOLUMES {
        fs::write(cluster.directory(volume).join("version"), version).expect("access the file");
    }
}

/// Returns the versions of the pod, the Secret and the two volumes.
pub fn versions(cluster: &Cluster) -> String {
    let pod = cluster.get(POD).expect("an API response");
    let secret = cluster.get(SECRET).expect("an API response");
    assert_eq!(pod["status"]["conditions"][0]["status"], "True");
    let files = VOLUMES.map(|volume| {
        fs::read_to_string(cluster.directory(volume).join("version")).expect("access the file")
    });
    [
        text(&pod["metadata"]["labels"], "version"),
        text(&secret["data"], "version"),
        &files.concat(),
    ]
    .concat()
}

/// Makes the PersistentVolume of [`DATA`] outlive its claim, and returns its name.
fn retain_volume(cluster: &Cluster) -> String {
    let name = text(&cluster.persistent_volume(DATA)["metadata"], "name").to_owned();
    let path = format!("/api/v1/persistentvolumes/{name}");
    let patch = json!({ "spec": { RECLAIM_POLICY: "Retain" } });
    cluster
        .api("PATCH", &path, &patch)
        .expect("an API response");
    until(OPERATION_TIMEOUT, "the record has the policy", || {
        cluster
            .record()
            .is_ok_and(|record| record.to_string().contains("Retain"))
    });
    name
}

fn newest_snapshot(cluster: &Cluster, kind: &str) -> String {
    let history = cluster.run("history blog/data");
    let entry = history
        .as_array()
        .expect("a list")
        .iter()
        .find(|entry| entry["kind"] == kind);
    text(entry.expect("an entry"), "snapshot").into()
}

pub fn exports(cluster: &Cluster, node: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let directories = VOLUMES.map(|volume| cluster.repository(volume, node).join("hepto/objects"));
    let entries = directories
        .iter()
        .flat_map(|directory| fs::read_dir(directory).expect("access the file"));
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths
        .map(|path| (path.clone(), fs::read(path).expect("access the file")))
        .collect()
}

#[test]
fn deleted_namespace_comes_back_unless_its_export_is_unusable() {
    isolated_for(minutes(6), || {
        let cluster = start();
        let first = newest_snapshot(&cluster, "regular");
        let hold = |finalizers: Value| {
            cluster
                .api(
                    "PATCH",
                    NAMESPACE,
                    &json!({ "metadata": { "finalizers": finalizers } }),
                )
                .unwrap()
        };
        hold(json!(["hepto.test/hold"]));
        cluster.api("DELETE", NAMESPACE, &Value::Null).unwrap();
        cluster.assert_refused("restore blog --yes", "E-OBJECTS-REFUSED");
        hold(json!([]));
        cluster.wait_until_gone(NAMESPACE);

        let [on_mars, on_pluto] = ["mars", "pluto"].map(|node| exports(&cluster, node));
        for (path, file) in on_mars.iter().chain(&on_pluto) {
            assert!(!String::from_utf8_lossy(file).contains("login"));
            fs::write(path, &file[1..]).unwrap();
        }
        cluster.assert_refused("restore blog --yes", "E-OBJECTS-DAMAGED");
        assert!(cluster.get(NAMESPACE).is_err());
        for (path, file) in on_pluto {
            fs::write(path, file).unwrap();
        }
        assert_eq!(cluster.run("restore blog --yes")["warnings"], Value::Null);
        assert_eq!(versions(&cluster), "1111");
        assert_eq!(
            cluster.get(NAMESPACE).unwrap()["metadata"]["annotations"]["owner"],
            "club"
        );
        cluster.wait_for_write("venus");

        // Two generations of claims now have the same names.
        for volume in VOLUMES {
            cluster.wait_for_backups(volume, &["mars", "pluto"]);
        }
        set_version(&cluster, "2");
        cluster.run("backup blog");
        let earlier = format!("restore blog --snapshot {first} --yes");
        cluster.run(&earlier.replace("--yes", "--objects --yes"));
        assert_eq!(versions(&cluster), "1111");
        set_version(&cluster, "2");
        cluster.run("backup blog");
        let retained = retain_volume(&cluster);
        cluster.delete(NAMESPACE);
        let warnings = cluster.run("restore blog --to pluto --yes")["warnings"].to_string();
        assert!(warnings.contains(&retained), "{warnings}");
        let policy = |claim| cluster.persistent_volume(claim)["spec"][RECLAIM_POLICY].clone();
        assert_eq!(VOLUMES.map(policy), ["Delete", "Retain"]);
        assert_eq!(versions(&cluster), "2222");
        assert_eq!(selected_node(&cluster.persistent_volume(DATA)), "pluto");
        cluster.delete(NAMESPACE);
        cluster.run(&earlier);
        assert_eq!(versions(&cluster), "1111");
        cluster.stop();
    });
}

#[test]
fn upgrade_is_undone_and_redone_with_its_objects() {
    isolated_for(minutes(5), || {
        let mut cluster = start();
        let added = format!("{SECRETS}/added");
        set_version(&cluster, "2");
        cluster
            .api("POST", SECRETS, &json!({ "metadata": { "name": "added" } }))
            .unwrap();
        cluster.assert_refused("restore blog/data --to pluto --yes", "E-OBJECTS-REFUSED");
        let report = cluster.run("restore blog --objects --yes");
        assert_eq!(versions(&cluster), "1111");
        assert!(cluster.get(&added).is_err());

        // The operation outlives the command and the leader.
        cluster.run_printed(&format!("{} --no-wait", text(&report, "undo")));
        cluster.node_mut("mars").power_off();
        cluster.restart("mars");
        cluster.wait_until_ready();
        cluster.wait_for_operations();
        assert_eq!(versions(&cluster), "2222");
        assert!(cluster.get(&added).is_ok());

        // As `helm uninstall` does, this leaves one of the claims.
        for path in [SET, POD, &claim_path(DATA)] {
            cluster.delete(path);
        }
        let report = cluster.run("restore blog --yes");
        assert_eq!(versions(&cluster), "1211");
        assert!(
            report["warnings"]
                .to_string()
                .contains("Secret/added, Secret/login"),
            "{report}"
        );
        cluster.stop();
    });
}

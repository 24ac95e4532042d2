//! A cluster continues from the repositories, node state, record and volume image of an earlier
//! release.

use std::fs;
use std::path::Path;

use hepto_tests::{
    Lab, Node, NodeSpec, isolated_for, minutes, read_json, releases_with, unpack, unpack_storage,
    within,
};
use serde_json::{Value, json};

use super::assert_files;
use super::files::shell;
use crate::backups::OPERATION_TIMEOUT;
use crate::backups::application::DATA;
use crate::backups::fixture::{Cluster, text};
use crate::k3s_node::{node_path, with_k3s};
use crate::{PROGRAM, start_ready};

const BACKUP_NODES: [&str; 2] = ["mars", "venus"];

fn read_array(fixture: &Path, name: &str) -> Vec<Value> {
    serde_json::from_value(read_json(fixture, name)).expect("a JSON array")
}

/// Writes objects to a stopped stand-in's datastore. The API would assign new UIDs, from which the
/// IDs of volumes derive.
fn import_objects(master: &Node, objects: &[Value]) {
    let entry = |object: &Value| {
        let metadata = &object["metadata"];
        let namespace = metadata["namespace"].as_str().unwrap_or_default();
        let key = [text(object, "kind"), namespace, text(metadata, "name")].join("/");
        let mut object = object.clone();
        object["metadata"]["resourceVersion"] = "1".into();
        (key, json!([1, object]))
    };
    let registry: Value = objects.iter().map(entry).collect();
    let store = rusqlite::Connection::open(node_path(master, "rancher/server/db/state.db"));
    let statement = "REPLACE INTO registry (id, objects) VALUES (1, ?1)";
    store
        .and_then(|store| store.execute(statement, [registry.to_string()]))
        .expect("write the datastore");
}

/// Restarts the cluster with the fixture's state in place of its own.
fn load(cluster: &mut Cluster, fixture: &Path) {
    for node in cluster.nodes.iter_mut().rev() {
        node.shut_down();
        let directories =
            ["volumes", "backups", "rancher/storage"].map(|name| node_path(node, name));
        for directory in directories.iter().filter(|path| path.exists()) {
            fs::remove_dir_all(directory).expect("remove the state");
        }
        unpack_storage(fixture, node.name(), &node.spec.storage);
    }
    import_objects(cluster.master(), &read_array(fixture, "objects.json"));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
}

/// Returns the entries of a history without what depends on today's date: the times, which are
/// corrected if they are in the future, and the snapshots of a former backup node, which expire.
fn summarize(history: &[Value]) -> Vec<Value> {
    let keys = [
        "snapshot",
        "node",
        "kind",
        "epoch",
        "primary",
        "consistent",
        "size",
        "files",
    ];
    let kept = history
        .iter()
        .filter(|entry| BACKUP_NODES.contains(&text(entry, "node")));
    let select_keys = |entry: &Value| -> Value {
        keys.into_iter()
            .map(|key| (key, entry[key].clone()))
            .collect()
    };
    kept.map(select_keys).collect()
}

fn check_snapshots(cluster: &Cluster, fixture: &Path) {
    let expected = summarize(&read_array(fixture, "history.json"));
    within(OPERATION_TIMEOUT, "the history is complete", || {
        let found = summarize(&cluster.master().volume_history(DATA)?);
        let missing = expected.iter().find(|entry| !found.contains(entry));
        missing.map_or(Ok(()), |entry| Err(format!("{entry} is not in {found:?}")))
    });
    let files = fs::read_to_string(fixture.join("files.txt")).expect("the list of files");
    for kind in ["regular", "safety", "diverged"] {
        let oldest = expected.iter().rfind(|entry| entry["kind"] == kind);
        let snapshot = text(oldest.expect(kind), "snapshot");
        cluster.run(&format!(
            "restore {DATA} --snapshot {snapshot} --into {kind}"
        ));
        let directory = cluster.directory(&format!("blog/{kind}"));
        assert_files(&directory, &files);
        assert_eq!(
            fs::read_to_string(directory.join("note")).expect("the note"),
            kind
        );
    }
}

/// Older releases have neither a retention nor named backups.
fn check_retention(cluster: &Cluster, fixture: &Path) {
    if !fixture.join("retention.json").exists() {
        return;
    }
    let released = read_json(fixture, "retention.json");
    let current = cluster.run("retention blog");
    for key in ["days", "months"] {
        assert_eq!(current[key], released[key], "{key}");
    }
    // The other copy is on a former backup node.
    assert_eq!(current["named_backups"]["before-failover"][0], "mars");
    cluster.run(&format!(
        "restore {DATA} --snapshot before-failover --into named"
    ));
    let files = fs::read_to_string(fixture.join("files.txt")).expect("the list of files");
    assert_files(&cluster.directory("blog/named"), &files);
}

#[test]
fn backups_of_a_release_are_restored_and_continued() {
    isolated_for(minutes(10), || {
        let mut cluster = Cluster::start();
        for release in releases_with("volumes") {
            let fixture = release.join("volumes");
            load(&mut cluster, &fixture);
            cluster.wait_for_backups(DATA, &BACKUP_NODES);
            cluster.run_with_retries("backup blog");
            let volume = cluster.wait_for_state(DATA, "protected");
            assert_eq!(volume["primary"], "pluto");
            assert_eq!(volume["diverged"], json!(["venus"]));
            check_snapshots(&cluster, &fixture);
            check_retention(&cluster, &fixture);
            for node in BACKUP_NODES {
                assert_eq!(cluster.copy_repository(DATA, node).check(), Ok(()));
            }
        }
        cluster.stop();
    });
}

#[test]
fn volume_image_of_a_release_keeps_its_files_and_reflinks() {
    const ARCHIVE: &str = "volumes/image.tar.gz";
    isolated_for(minutes(3), || {
        for (number, release) in (1..).zip(releases_with(ARCHIVE)) {
            let lab = Lab::new(PROGRAM);
            let spec = NodeSpec {
                cluster: "labo".to_owned(),
                ..lab.spec(number, "mars").with_master("mars")
            };
            let spec = with_k3s(spec).with("node", "volume_image = true");
            let mut node = lab.node(&lab.home(number), spec);
            unpack(&release.join(ARCHIVE), &node.spec.storage);
            let files = fs::read_to_string(release.join("volumes/image.txt")).unwrap();
            // The first start also grows the image to the size of this disk.
            for clone in ["first", "second"] {
                start_ready(&mut node);
                let volume = node
                    .host_path("/var/lib/rancher/k3s/storage/pvc-1")
                    .unwrap();
                assert_files(&volume, &files);
                shell(&volume, &format!("cp --reflink=always files/clone {clone}"));
                assert_eq!(node.problems_about("volumes.img"), Ok(Vec::new()));
                node.shut_down();
            }
            // The next release's node has the same config file, and another identity.
            fs::remove_file(node.config.with_extension("toml.identity")).unwrap();
        }
    });
}

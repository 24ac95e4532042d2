//! A master's snapshots are copied to agents of the other version, and restored from there.

use std::fs;
use std::path::Path;

use hepto_tests::{ensure, isolated_for, sha256, within};
use serde_json::json;

use crate::OPERATION_TIMEOUT;
use crate::cluster::Version::{self, Current, Released};
use crate::fixture::Cluster;
use crate::k3s_node::node_path;

fn check_copy_and_restore(master: Version, agents: Version) {
    let mut cluster = Cluster::start_mixed([master, agents, agents], |spec| spec);
    cluster.create_namespace("kept", &json!({}));
    let original = cluster.with_installed("mars", master, || {
        cluster.master().run(&["snapshot", "now"]).success()
    });
    let original = Path::new(original.trim());
    within(OPERATION_TIMEOUT, "both agents have the snapshot", || {
        let status = cluster.master().status()?["snapshot"].take();
        ensure(status["on"] == json!(["pluto", "venus"]), &status)
    });
    let name = original.file_name().expect("a file name");
    let on_agent = node_path(cluster.node("venus"), "snapshots").join(name);
    // The agent's disk is not mounted in the master's home.
    let copy = cluster.lab.directory.join(name);
    fs::copy(on_agent, &copy).expect("copy the snapshot");
    assert_eq!(sha256(&copy), sha256(original));

    assert!(cluster.node_mut("mars").stop(OPERATION_TIMEOUT).success());
    fs::remove_dir_all(node_path(cluster.master(), "")).expect("remove the master's storage");
    let [copy, key] = [&copy, &cluster.key].map(|path| path.to_str().expect("UTF-8"));
    cluster
        .master()
        .run(&["restore", "--from", copy, "--identity", key])
        .success();
    cluster.restart_as("mars", Current);
    cluster
        .get("/api/v1/namespaces/kept")
        .expect("the namespace is restored");
    cluster.stop();
}

#[test]
fn current_agents_store_the_snapshot_of_a_released_master() {
    isolated_for(4 * OPERATION_TIMEOUT, || {
        check_copy_and_restore(Released, Current)
    });
}

#[test]
fn released_agents_store_the_snapshot_of_a_current_master() {
    isolated_for(4 * OPERATION_TIMEOUT, || {
        check_copy_and_restore(Current, Released)
    });
}

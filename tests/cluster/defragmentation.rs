//! The datastore's file and the snapshots shrink after many objects were deleted.

use std::fs::{self, File};
use std::io::Read;

use hepto_tests::{Node, ensure};
use serde_json::json;

use crate::check::{time_until, verdict};
use crate::cluster::Cluster;
use crate::node::{data_dir, generate_operator_key, k3s_pids, take_master_snapshot};
use crate::pods;
use crate::report::Report;

const LARGE_OBJECTS: usize = 80;
const OBJECT_BYTES: usize = 500_000;
/// kine never compacts its last 1,000 revisions.
const SMALL_OBJECTS: usize = 1_100;
/// Above the live data of an empty cluster, and below half of the large objects.
const MAX_FINAL_BYTES: u64 = 16_000_000;

/// With one master, the datastore is SQLite; with several, it is etcd.
pub fn check(masters: &[&str], report: &mut Report) {
    let recipient = generate_operator_key();
    let listed = if masters.len() > 1 { masters } else { &[] };
    let mut cluster = Cluster::with_masters(masters, listed, |spec| {
        let args = r#"args = ["--kube-apiserver-arg=etcd-compaction-interval=5s"]"#;
        spec.with("k3s", args)
            .with("snapshot", &recipient)
            .with("snapshot", "every = \"never\"")
    });
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let master = cluster.master();
    let pids = k3s_pids(&cluster.nodes);
    report.check("large objects fill a snapshot", || {
        create_objects(master, "large", LARGE_OBJECTS, OBJECT_BYTES)?;
        let bytes = snapshot_bytes(master)?;
        verdict(bytes > MAX_FINAL_BYTES, format!("{bytes} bytes"))
    });
    report.check("after their deletion, every master's file shrinks", || {
        master.kubectl(&["delete", "configmaps", "--selector=size=large"])?;
        create_objects(master, "small", SMALL_OBJECTS, 0)?;
        time_until(|| cluster.nodes.iter().try_for_each(check_shrunk))
    });
    report.check("the snapshot is smaller than that file", || {
        let bytes = snapshot_bytes(master)?;
        let file = datastore_bytes(master)?;
        verdict(bytes <= file, format!("{bytes} and {file} bytes"))
    });
    report.check("k3s has kept running, and accepts writes", || {
        ensure(k3s_pids(&cluster.nodes) == pids, "k3s has restarted")?;
        master.kubectl(&["create", "configmap", "after"])
    });
    cluster.stop(report);
}

/// Creates ConfigMaps with random content, which compresses to half of its size.
fn create_objects(master: &Node, size: &str, count: usize, bytes: usize) -> Result<(), String> {
    let mut random = File::open("/dev/urandom").map_err(|error| error.to_string())?;
    let mut items = Vec::new();
    for index in 0..count {
        let mut content = vec![0; bytes / 2];
        let read = random.read_exact(&mut content);
        read.map_err(|error| error.to_string())?;
        items.push(json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": format!("{size}-{index}"), "labels": { "size": size } },
            "data": { "content": hex::encode(content) },
        }));
    }
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    let file = pods::write_file(master, "objects.json", &list.to_string())?;
    master.kubectl(&["create", "--filename", &file]).map(drop)
}

fn snapshot_bytes(master: &Node) -> Result<u64, String> {
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let path = directory.path().join("snapshot.age");
    take_master_snapshot(master, &path)?;
    let file = fs::metadata(path).map_err(|error| error.to_string())?;
    Ok(file.len())
}

fn datastore_bytes(master: &Node) -> Result<u64, String> {
    let files = ["etcd/member/snap/db", "state.db"];
    let directory = data_dir(master).join("server/db");
    let mut found = files
        .iter()
        .flat_map(|file| directory.join(file).metadata());
    let file = found.next().ok_or("there is no datastore")?;
    Ok(file.len())
}

fn check_shrunk(master: &Node) -> Result<(), String> {
    let bytes = datastore_bytes(master)?;
    let name = master.name();
    ensure(bytes < MAX_FINAL_BYTES, format!("{name}: {bytes} bytes"))
}

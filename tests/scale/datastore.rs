//! Snapshot and restore of a large datastore.

use std::fs;
use std::path::Path;
use std::process::Command;

use hepto_tests::{Lab, Node, isolated_for, stand_in, until};
use rusqlite::Connection;

use crate::{TIMEOUT, cost, program};

/// Adds `size` MiB of data that resembles Kubernetes objects: half repetitive, half random.
fn fill(datastore: &Path, size: usize) {
    let mut store = Connection::open(datastore).expect("the datastore");
    let transaction = store.transaction().expect("begin a transaction");
    transaction
        .execute_batch("CREATE TABLE IF NOT EXISTS filler (value BLOB)")
        .expect("a table");
    for _ in 0..size * 64 {
        let row = "INSERT INTO filler VALUES (CAST(hex(randomblob(4096)) || hex(zeroblob(4096)) AS BLOB))";
        transaction.execute(row, []).expect("a row");
    }
    transaction.commit().expect("commit");
}

#[test]
fn datastore() {
    isolated_for(4 * TIMEOUT, || {
        let lab = Lab::new(&program());
        let key = lab.directory.join("operator.key");
        let output = Command::new(program())
            .args(["keys", "generate", "operator", "--out"])
            .arg(&key)
            .output();
        let recipient = String::from_utf8(output.expect("spawn").stdout).expect("UTF-8");
        let k3s = stand_in(env!("CARGO_BIN_EXE_hepto-node"));
        let spec = lab.spec(1, "mars").without("k3s");
        let spec = spec.with("k3s", &format!("binary = {k3s:?}"));
        let mut node = lab.node(&lab.home(1), spec.with("snapshot", recipient.trim()));
        node.start();
        until(TIMEOUT, "k3s is ready", || {
            node.status()
                .is_ok_and(|status| status["k3s"]["ready"] == true)
        });
        assert!(node.stop(TIMEOUT).success(), "{}", node.log());
        let database = node.spec.storage.join("mars/rancher/server/db/state.db");
        let with_config = |args: &[&str], node: &Node| {
            let mut command = node.command(args);
            command.arg("--config").arg(&node.config);
            cost::measure(Some(node), &mut command)
        };
        let round_trip = |size: usize| {
            fill(&database, size);
            let file = lab.directory.join(format!("{size}.age"));
            let file = file.display().to_string();
            let snapshot = with_config(&["snapshot", "now", "--out", &file], &node);
            let key = key.display().to_string();
            let args = ["restore", "--from", &file, "--identity", &key, "--force"];
            let restore = with_config(&args, &node);
            // Remove the directory that the restore archived.
            let entries = fs::read_dir(&node.spec.storage)
                .expect("the storage")
                .flatten();
            for dir in entries.filter(|entry| entry.file_name() != "mars") {
                if dir.file_name().to_string_lossy().starts_with("mars") {
                    fs::remove_dir_all(dir.path()).expect("remove the archived directory");
                }
            }
            (snapshot, restore)
        };
        let typical = round_trip(100);
        let large = round_trip(900);
        let sizes = ["a datastore of 100 MiB", "of 1,000 MiB"];
        cost::row("`snapshot now`", (sizes[0], typical.0), (sizes[1], large.0));
        cost::row("`restore`", (sizes[0], typical.1), (sizes[1], large.1));
    });
}

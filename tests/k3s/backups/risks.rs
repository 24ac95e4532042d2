//! Warnings that precede a loss of data. `tests/cluster` has those that need evictions or HelmCharts.

use std::fs;

use hepto_tests::{Node, assert_contains, assert_lacks, isolated_for, minutes, within};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::{Cluster, FullDisk, NODES, text};
use crate::PAIR;

fn wait_for_code(node: &Node, code: &str) -> Value {
    let poll = || {
        let status = node.status()?;
        let mut problems = status["problems"].as_array().into_iter().flatten();
        let found = problems.find(|problem| problem["code"] == code);
        found.cloned().ok_or_else(|| status["problems"].to_string())
    };
    within(OPERATION_TIMEOUT, code, poll).0
}

#[test]
fn large_claims_and_imports_are_named() {
    isolated_for(minutes(5), || {
        let cluster = Cluster::start_with(&PAIR, |spec| match spec.name.as_str() {
            "mars" => spec.with("backup", "space = \"100M\""),
            _ => spec,
        });
        let master = cluster.master();
        let annotations = json!({ "hepto-node/expected-size": "1Mi" });
        cluster.deploy(&annotations, &["data"]);
        cluster.wait_for_backups(DATA, &["mars"]);
        fs::write(cluster.directory(DATA).join("log"), vec![1; 2 << 20]).expect("write a file");
        cluster.run("backup blog");
        let problem = wait_for_code(master, "W-VOLUME-OVERSIZE");
        assert_contains(text(&problem, "what"), &[DATA, "3 MiB"]);
        cluster.annotate(DATA, "hepto-node/expected-size", "1Gi");
        cluster.wait_for_problem("larger than expected", false);

        let source = tempfile::tempdir().expect("a temporary directory");
        let warnings = |volume: &str, mib: usize| {
            fs::write(source.path().join("file"), vec![1; mib << 20]).expect("write a file");
            let source = source.path().display();
            cluster.run(&format!("import {volume} {source} --dry-run"))["warnings"].to_string()
        };
        cluster.create_namespace("cache", &json!({ "hepto-node/backup": "false" }));
        assert_eq!(warnings("blog/new", 50), "null");
        assert_eq!(warnings("cache/new", 99), "null");
        for volume in ["blog/new", DATA] {
            assert_contains(warnings(volume, 99), &["W-IMPORT-NO-BACKUP", volume]);
        }

        // No backup knows this claim's size.
        let cache = cluster.create_volume("cache/tiles", &json!({}));
        fs::write(cache.join("tile"), vec![1; 200 << 20]).expect("write a file");
        let disk = FullDisk::new(cluster.node("venus"));
        let problem = wait_for_code(cluster.node("venus"), "W-LIMITS-DISK-CLAIM");
        assert_contains(text(&problem, "what"), &["cache/tiles", "200.0 MiB"]);
        assert_lacks(text(&problem, "what"), &[DATA]);
        drop(disk);
        cluster.stop();
    });
}

#[test]
fn postgresql_files_are_named_before_they_change_architecture() {
    isolated_for(minutes(5), || {
        let cluster = Cluster::start();
        for node in NODES {
            let architecture = if node == "venus" { "arm64" } else { "amd64" };
            let patch = json!({ "metadata": { "labels": { "kubernetes.io/arch": architecture } } });
            let path = format!("/api/v1/nodes/{node}");
            cluster.api("PATCH", &path, &patch).expect("label the node");
        }
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let master = cluster.master();
        let plan = || master.run(&["volume", "move", "blog", "pluto"]);
        assert_lacks(
            &plan().assert(2, &["E-VOLUME-CONFIRM"]).text,
            &["PostgreSQL"],
        );

        let directory = cluster.directory(DATA).join("pgdata");
        fs::create_dir_all(directory.join("global")).expect("create a directory");
        for file in ["PG_VERSION", "global/pg_control"] {
            fs::write(directory.join(file), "17").expect("write a file");
        }
        cluster.run("backup blog");
        let problem = wait_for_code(master, "W-VOLUME-ARCHITECTURE");
        assert_contains(text(&problem, "what"), &[DATA, "from arm64", "is amd64"]);
        plan().assert(2, &["W-VOLUME-ARCHITECTURE", "pluto is amd64"]);
        cluster.annotate(DATA, "hepto-node/failover", "automatic");
        wait_for_code(master, "W-DATABASE-ARCHITECTURE");

        let outcome = master.run(&["volume", "move", "blog", "pluto", "--yes"]);
        assert_eq!(outcome.code, 0, "{}", outcome.text);
        // Before the change, and again in its result.
        assert_eq!(outcome.stderr.matches("W-VOLUME-ARCHITECTURE").count(), 2);
        cluster.assert_nothing_lost("pluto");
        // Now mars is a target with the same architecture.
        cluster.wait_for_problem("PostgreSQL", false);
        cluster.stop();
    });
}

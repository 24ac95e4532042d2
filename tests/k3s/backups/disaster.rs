//! Recovery without the cluster, and with a master that has lost its recent state.

use std::fs;
use std::path::Path;
use std::process::Command;

use hepto_tests::isolated_for;
use serde_json::json;

use super::TEST_TIMEOUT;
use super::application::{DATA, assert_consistent};
use super::fixture::{Cluster, NODES, OFFER, random_bytes, text};
use crate::master_snapshot::restore;

const GUIDE: &str = include_str!("../../../docs/guide/volumes.md");

#[test]
fn restored_master_and_stock_restic_find_the_backups() {
    isolated_for(TEST_TIMEOUT, || {
        let names = [&NODES[..], &["ceres"]].concat();
        let mut cluster = Cluster::start_with(&names, |spec| match spec.name.as_str() {
            "pluto" | "ceres" => spec.with("backup", OFFER),
            _ => spec,
        });
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["pluto", "ceres"]);
        let archive = cluster.lab.directory.join("master.age");
        let save = ["snapshot", "now", "--out", archive.to_str().unwrap()];
        cluster.master().run(&save).success();

        // The master snapshot has neither this volume nor the next backup of the other one.
        cluster.create_namespace("wiki", &json!({ "hepto-node/backup-interval": "1h" }));
        let page = random_bytes(100_000);
        fs::write(
            cluster.create_volume("wiki/pages", &json!({})).join("home"),
            &page,
        )
        .unwrap();
        cluster.wait_for_backups("wiki/pages", &["pluto", "ceres"]);
        let acknowledged = cluster.acknowledged();
        cluster.run("backup wiki");
        cluster.run("backup blog");
        let newest = cluster.master().volume_history(DATA).unwrap().remove(0);

        cluster.nodes[0].shut_down();
        restore(cluster.master(), &archive, &cluster.key, &["--force"]).success();
        cluster.nodes[0].start();
        cluster.wait_until_ready();
        cluster.wait_for_backups(DATA, &["pluto", "ceres"]);
        let newest = text(&newest, "snapshot");
        cluster.run_with_retries(&format!("restore {DATA} --snapshot {newest} --into found"));
        let found = assert_consistent(&cluster.directory("blog/found"));
        assert_eq!(found.check_contains(&acknowledged), Ok(()));
        cluster.create_namespace("wiki", &json!({}));
        cluster.run_with_retries("restore wiki/pages --into found");
        assert!(fs::read(cluster.directory("wiki/found").join("home")).unwrap() == page);
        cluster.run("backup blog");
        cluster.assert_nothing_lost("venus");

        // The copy is made while backups continue. Then only it and the operator key remain.
        let directory = hepto_tests::directory().join("recovery");
        fs::create_dir_all(directory.join("offline")).unwrap();
        fs::copy(&cluster.key, directory.join("operator.key")).unwrap();
        let backups = cluster.node("pluto").backup_directory();
        let copy = recipe("flock")
            .replace("/media/offline", path_text(&directory.join("offline")))
            .replace("/srv/happy/backups", path_text(&backups));
        run_recipe(&copy, &directory);
        cluster.stop();

        let find = recipe("grep -l").replace("/media/disk/backups", "offline/*");
        let found = run_recipe(&find, &directory);
        let repository = found.trim().strip_suffix("/hepto/volume.json").unwrap();
        let recover = recipe("restore latest").replace("/media/disk/backups/VOLUME_ID", repository);
        let check = "restic --no-lock check --read-data";
        run_recipe(&format!("{} && {check}", recover.trim_end()), &directory);
        let restored = assert_consistent(&directory.join("restored/volume"));
        assert_eq!(restored.check_contains(&acknowledged), Ok(()));
    });
}

/// Returns the guide's only code block that contains `marker`.
fn recipe(marker: &str) -> &'static str {
    let blocks = GUIDE.split("```").skip(1).step_by(2);
    let found: Vec<&str> = blocks.filter(|block| block.contains(marker)).collect();
    assert_eq!(found.len(), 1, "blocks with {marker:?}");
    found[0]
}

/// Runs a script in `directory`, and returns its standard output.
fn run_recipe(script: &str, directory: &Path) -> String {
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).current_dir(directory);
    bash.env("RESTIC_CACHE_DIR", directory.join("cache"));
    hepto_tests::stdout(&mut bash).unwrap_or_else(|error| panic!("{script}\n{error}"))
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

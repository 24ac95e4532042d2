//! Recovery without the cluster, and with a master that has lost its recent state.

use std::fs;
use std::path::Path;
use std::process::Command;

use hepto_lab::LAN;
use hepto_tests::{Machine, Node, NodeSpec, Outcome, guide, isolated_for, minutes, shell};
use serde_json::json;

use super::TEST_TIMEOUT;
use super::application::{DATA, assert_consistent, journal};
use super::fixture::{Cluster, NODES, OFFER, offer_space, random_bytes, text};
use crate::master_snapshot::{create_master_snapshot, restore};

#[test]
fn restored_master_and_stock_restic_find_the_backups() {
    isolated_for(minutes(13), || {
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
        cluster.create_namespace("kube-system", &json!({}));
        create_master_snapshot(cluster.master());
        // A pull is incomplete while a claim lacks its first backup.
        for name in ["blog/found", "wiki/found"] {
            cluster.wait_for_volume(name, "has a backup", |volume| {
                volume["backups"][0]["snapshot"].is_string()
            });
        }
        pull(cluster.master(), &directory.join("offline")).assert(0, &[": complete"]);
        assert!(cluster.run("list")["last_pull_age_s"].is_u64());
        cluster.stop();

        let [find, recover] = guide::blocks("backups/restore.md#restore-without-a-cluster");
        let find = find.replace("/media/disk/backups", "offline/*");
        let found = run_recipe(&find, &directory);
        let repository = found.trim().strip_suffix("/hepto/volume.json").unwrap();
        let recover = recover.replace("/media/disk/backups/VOLUME_ID", repository);
        let check = "restic --no-lock check --read-data";
        run_recipe(&format!("{} && {check}", recover.trim_end()), &directory);
        let restored = assert_consistent(&directory.join("restored/volume"));
        assert_eq!(restored.check_contains(&acknowledged), Ok(()));
    });
}

#[test]
#[ignore = "waits for the lost nodes: make test-slow"]
fn pulled_copies_rebuild_a_cluster_with_one_master() {
    isolated_for(TEST_TIMEOUT, || rebuild(Cluster::start(), "mars", &[]));
}

#[test]
#[ignore = "waits for the lost nodes: make test-slow"]
fn pulled_copies_rebuild_a_cluster_with_new_keys() {
    isolated_for(TEST_TIMEOUT, || {
        rebuild(Cluster::start(), "mars", &["--new-keys"])
    });
}

#[test]
#[ignore = "waits for the lost nodes: make test-slow"]
fn pulled_copies_rebuild_a_cluster_with_three_masters() {
    isolated_for(TEST_TIMEOUT, || {
        let cluster = Cluster::start_with(&NODES, |spec| {
            let masters = NODES.map(str::to_owned).to_vec();
            NodeSpec { masters, ..spec }.with("backup", OFFER)
        });
        // In its snapshot, mars holds the controllers' Lease.
        rebuild(cluster, "pluto", &[]);
    });
}

#[test]
#[ignore = "waits for the lost nodes: make test-slow"]
fn pulled_copies_rebuild_a_cluster_from_a_snapshot_without_backup_space() {
    isolated_for(TEST_TIMEOUT, || {
        let mut cluster = Cluster::start_with(&["mars", "venus"], |spec| spec);
        cluster.lab.serve_dns_roots();
        cluster.create_namespace("kube-system", &json!({}));
        cluster.deploy(&json!({}), &["data"]);
        create_master_snapshot(cluster.master());

        offer_space(cluster.master());
        cluster.wait_for_backups(DATA, &["mars"]);
        let acknowledged = cluster.acknowledged();
        cluster.run("backup blog");
        let copies = &cluster.lab.directory.join("copies");
        fs::create_dir(copies).unwrap();
        pull(cluster.master(), copies).success();
        cluster.nodes.iter_mut().for_each(Node::destroy);

        let machine = replace_all_homes(&cluster);
        let master = machine.node("mars");
        take_over(&master, copies, &cluster.key, &[]).assert(0, &["blog: restored"]);
        cluster.nodes = vec![master];
        cluster.wait_for_write("mars");
        let restored = journal(&cluster.directory(DATA));
        assert_eq!(restored.check_contains(&acknowledged), Ok(()));
        cluster.master().run(&["stop"]).success();
    });
}

/// The master `name` serves the pulls, and is restored.
fn rebuild(mut cluster: Cluster, name: &str, options: &[&str]) {
    cluster.lab.serve_dns_roots();
    cluster.create_namespace("kube-system", &json!({}));
    let copies = &cluster.lab.directory.join("copies");
    fs::create_dir(copies).expect("a directory");
    cluster.deploy(&json!({ "hepto-node/failover": "automatic" }), &["data"]);
    cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    pull(cluster.node(name), copies).assert(0, &["W-PULL-NO-SNAPSHOT", "snapshot now"]);
    let snapshot = create_master_snapshot(cluster.node(name));

    // The master snapshot lacks this application.
    cluster.create_namespace("wiki", &json!({}));
    fs::write(
        cluster.create_volume("wiki/pages", &json!({})).join("home"),
        "text",
    )
    .expect("a file");
    cluster.wait_for_backups("wiki/pages", &["mars", "pluto"]);
    let acknowledged = cluster.acknowledged();
    cluster.run("backup wiki");
    cluster.run("backup blog");
    cluster
        .node(name)
        .run(&["volume", "pull", path_text(copies), "--warn-after=1s"])
        .success();
    cluster.wait_for_problem("last complete pull", true);
    pull(cluster.node(name), copies).success();
    cluster.wait_for_problem("last complete pull", false);

    pull_onto_a_full_disk(cluster.node(name));

    fs::write(snapshot, "garbage").expect("a file");
    cluster.node_mut("venus").destroy();
    for node in ["mars", "pluto"] {
        fs::remove_dir_all(cluster.repository(DATA, node).join("snapshots")).expect("a directory");
    }
    pull(cluster.node(name), copies).assert(1, &["blog/data was not copied"]);
    for node in ["mars", "pluto"] {
        cluster.node_mut(node).destroy();
    }

    let machine = replace_all_homes(&cluster);
    let master = machine.node(name);
    for _ in 0..2 {
        let outcome = take_over(&master, copies, &cluster.key, options);
        outcome.assert(
            0,
            &[
                "W-PULL-SKIPPED",
                "blog: restored",
                "W-VOLUME-ORPHANED",
                "left to do",
            ],
        );
        assert_eq!(outcome.text.matches("W-VOLUME-").count(), 1);
    }
    let config = hepto_config::read_table(&master.config).expect("the config");
    assert_eq!(config["cluster"].get("anchors"), None, "all were lost");
    cluster.nodes = vec![master];
    cluster.wait_for_write(name);
    assert_eq!(
        journal(&cluster.directory(DATA)).check_contains(&acknowledged),
        Ok(())
    );
    cluster.run("restore wiki --yes");
    assert_eq!(
        fs::read(cluster.directory("wiki/pages").join("home")).expect("a file"),
        b"text"
    );
    cluster.master().run(&["stop"]).success();
}

/// Returns a machine in a new home. The destroyed nodes' network namespaces still have their
/// addresses, so their homes are disconnected.
fn replace_all_homes(cluster: &Cluster) -> Machine<'_> {
    for node in &cluster.nodes {
        cluster.lab.internet.cut(node.home()).expect("disconnect");
    }
    let machine = Machine::new(&cluster.lab, "new", cluster.lab.home(4));
    machine.run(&format!(
        "ip route replace default via 192.168.77.254 dev {LAN}"
    ));
    machine
}

fn pull_onto_a_full_disk(master: &Node) {
    let run = |script: &str| shell(master.home().space(), script);
    let copies = Path::new("/run/disk/copies");
    run("mkdir /run/disk && mount -t tmpfs -o size=128m disk /run/disk && mkdir /run/disk/copies");
    pull(master, copies).success();
    let checksums = || run("find /run/disk/copies/2* -type f | sort | xargs sha256sum");
    let before = checksums();
    run("! cat /dev/zero >/run/disk/filler");
    pull(master, copies).assert(1, &["E-PULL-DIRECTORY", "nearly full"]);
    assert_eq!(checksums(), before);
    run("rm /run/disk/filler");
    pull(master, copies).assert(0, &[": complete"]);
    run("umount /run/disk");
}

fn take_over(master: &Node, copies: &Path, key: &Path, options: &[&str]) -> Outcome {
    let mut command = master.command(&[
        "takeover",
        "--unproved",
        "--yes",
        "--from",
        path_text(copies),
        "--identity",
        path_text(key),
    ]);
    command
        .args(options)
        .arg("--out")
        .arg(master.config.with_file_name(""))
        .arg("--storage")
        .arg(&master.spec.storage);
    let outcome = Outcome::in_space(master.home().space(), &mut command);
    println!("{}", outcome.text);
    outcome
}

fn pull(master: &Node, directory: &Path) -> Outcome {
    master.run(&["volume", "pull", path_text(directory)])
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

//! Which volumes are backed up to which nodes, and how that is reported.

use std::fs;

use hepto_tests::{Node, ensure, files_under, isolated, isolated_for, minutes, until, within};
use serde_json::{Value, json};

use super::application::{DATA, assert_consistent};
use super::fixture::{Cluster, NODES, OFFER, offer_space, text};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};
use crate::homes::set_zone;
use crate::{METRICS, TIMEOUT, fetch, k3s_log};

const MARKER: &str = "a line that only the volume has in plain text";
const ONLY_COPY: &str = "has the only copy of these volumes";

#[test]
fn volumes_are_backed_up_to_two_other_homes_that_offer_space() {
    isolated_for(minutes(4), || {
        let listen = format!("listen = {METRICS:?}");
        let names = ["mars", "venus", "pluto", "ceres"];
        let cluster = Cluster::start_with(&names, |spec| spec.with("metrics", &listen));
        set_zone(cluster.master(), cluster.node("ceres"), "home-of-venus");
        cluster.deploy(&json!({ "hepto-node/backup-interval": "5s" }), &["data"]);
        fs::write(cluster.directory(DATA).join("post"), MARKER).unwrap();
        cluster.create_volume("blog/cache", &json!({ "hepto-node/backup": "false" }));
        check_nothing_is_offered_by_default(&cluster);

        cluster.nodes.iter().for_each(offer_space);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        check_history_grows(&cluster);
        check_repositories(&cluster);
        check_reports(&cluster);
        check_invalid_annotation_is_reported(&cluster);

        // In another home, ceres can replace a backup node that withdraws its offer.
        set_zone(cluster.master(), cluster.node("ceres"), "home-of-ceres");
        let pluto = cluster.node("pluto");
        pluto.edit_config(OFFER, "space = \"0\"");
        pluto.reload();
        cluster.wait_for_backups(DATA, &["mars", "ceres"]);
        cluster.assert_nothing_lost("venus");
        cluster.stop();
    });
}

#[test]
#[ignore = "starts five nodes: make test-slow"]
fn lost_backup_node_is_replaced() {
    isolated_for(TEST_TIMEOUT, || {
        let names = ["mars", "venus", "pluto", "ceres", "vesta"];
        let mut cluster = Cluster::start_with(&names, |spec| match spec.name.as_str() {
            "mars" | "venus" => spec,
            _ => spec.with("backup", OFFER),
        });
        cluster.deploy(&json!({ "hepto-node/backup-interval": "5s" }), &["data"]);
        let volume = cluster.wait_for_volume(DATA, "has two backups", |volume| {
            volume["state"] == "protected" && volume["backups"][1]["snapshot"].is_string()
        });
        let lost = text(&volume["backups"][0], "node");
        cluster.node_mut(lost).power_off();
        until(OPERATION_TIMEOUT, "the node is forgotten", || {
            let forget = ["node", "forget", lost, "--yes"];
            cluster.master().run(&forget).code == 0
        });
        let mut remaining = names[2..].to_vec();
        remaining.retain(|name| *name != lost);
        cluster.wait_for_backups(DATA, &remaining);
        // Only a running node can remove its cgroups.
        cluster.restart(lost);
        cluster.stop();
    });
}

#[test]
fn included_directory_is_backed_up_and_restored() {
    isolated(|| {
        // The test's own directory has keys, so `node.data` must not be inside it.
        let data = tempfile::tempdir().unwrap();
        let [included, other] = ["photos", "scratch"].map(|name| data.path().join(name));
        for directory in [&included, &other] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("album"), MARKER).unwrap();
        }
        let cluster = Cluster::start_with(&NODES, |spec| match spec.name.as_str() {
            "venus" => spec
                .with("node", &format!("data = [{included:?}, {other:?}]"))
                .with("backup", &format!("include = [{included:?}]")),
            _ => spec.with("backup", OFFER),
        });
        let name = format!("venus:{}", included.display());
        cluster.wait_for_backups(&name, &["mars", "pluto"]);
        let list = cluster.run("list");
        assert_eq!(list["volumes"].as_array().unwrap().len(), 1, "{list}");
        fs::remove_file(included.join("album")).unwrap();
        cluster.run(&format!("restore {name} --path album --yes"));
        assert_eq!(fs::read_to_string(included.join("album")).unwrap(), MARKER);
        cluster.stop();
    });
}

fn check_nothing_is_offered_by_default(cluster: &Cluster) {
    cluster.wait_for_state(DATA, "unprotected");
    cluster.wait_for_state("blog/cache", "excluded");
    cluster.wait_for_problem(DATA, true);
    for node in &cluster.nodes {
        assert_eq!(node.volume("list").expect("list")["store"], Value::Null);
        assert!(files_under(&node.backup_directory()).is_empty());
    }
    let warning = purge_warning(cluster.node("venus"));
    assert!(only_copies(&warning).contains(DATA), "{warning}");
}

fn check_history_grows(cluster: &Cluster) {
    let poll = || {
        let history = cluster.master().volume_history(DATA)?;
        let count = |node: &str| {
            history
                .iter()
                .filter(|backup| backup["node"] == node)
                .count()
        };
        match count("mars").min(count("pluto")) {
            0..3 => Err(format!("{history:?}")),
            _ => Ok(history),
        }
    };
    let (history, _) = within(OPERATION_TIMEOUT, "three backups per node", poll);
    assert!(history.is_sorted_by(|a, b| text(a, "time") >= text(b, "time")));
    let is_regular = |backup: &Value| backup["kind"] == "regular" && backup["primary"] == "venus";
    assert!(history.iter().all(is_regular), "{history:?}");
    assert!(history.iter().any(|backup| backup["consistent"] == true));
}

fn check_repositories(cluster: &Cluster) {
    for node in ["mars", "pluto"] {
        let copy = cluster.copy_repository(DATA, node);
        let target = cluster.lab.directory.join(format!("restored-from-{node}"));
        let restored = copy.restore("latest", &target).expect("restic restores");
        assert_consistent(&restored);
        for file in files_under(&cluster.node(node).backup_directory()) {
            let bytes = fs::read(&file).unwrap_or_default();
            let content = String::from_utf8_lossy(&bytes);
            let is_secret = content.contains(MARKER) || content.contains(copy.password());
            assert!(!is_secret, "{} is not encrypted", file.display());
        }
        let store = cluster.node(node).volume("list").expect("list")["store"].take();
        assert_eq!(store["repositories"], json!([DATA]), "{store}");
        assert_eq!(store["offered"], 1 << 30);
    }
    // They are in the primary's home.
    for node in ["venus", "ceres"] {
        let files = files_under(&cluster.node(node).backup_directory());
        assert!(
            !files.iter().any(|file| file.ends_with("config")),
            "{files:?}"
        );
    }
}

fn check_reports(cluster: &Cluster) {
    let master = cluster.master();
    cluster.wait_for_state(DATA, "protected");
    cluster.wait_for_problem(DATA, false);
    let status = master.status().expect("status")["volumes"].to_string();
    assert!(status.contains(DATA), "{status}");
    let status = String::from_utf8(master.cli(&["status"]).stdout).expect("UTF-8");
    assert!(status.contains("\n  volumes  "), "{status}");
    let samples = [
        "hepto_volume_backups{volume=\"blog/data\"} 2\n",
        "hepto_volume_last_backup_age_seconds{volume=\"blog/data\"} ",
        "hepto_backup_space_offered_bytes 1073741824\n",
    ];
    within(TIMEOUT, "the metrics have the volume", || {
        let metrics = fetch(master, "/metrics");
        let has_all = samples.iter().all(|sample| metrics.contains(sample));
        if has_all { Ok(()) } else { Err(metrics) }
    });
    let page = fetch(master, "/").replace("&#x2f;", "/");
    assert!(page.contains(DATA), "{page}");
    within(OPERATION_TIMEOUT, "only the cache has no backup", || {
        let warning = purge_warning(cluster.node("venus"));
        let listed = only_copies(&warning);
        ensure(
            listed.contains("blog/cache") && !listed.contains(DATA),
            warning,
        )
    });
}

fn check_invalid_annotation_is_reported(cluster: &Cluster) {
    let annotate = |value: Value| cluster.annotate(DATA, "hepto-node/failover", value);
    let events = || k3s_log(cluster.master()).matches(" for data\n").count();
    let before = events();
    annotate(json!("sometimes"));
    cluster.wait_for_problem("sometimes", true);
    until(TIMEOUT, "the claim has an Event", || events() > before);
    annotate(Value::Null);
    cluster.wait_for_problem("sometimes", false);
}

fn purge_warning(node: &Node) -> String {
    node.run(&["uninstall", "--purge", "--dry-run"]).text
}

/// Returns the indented lines that follow [`ONLY_COPY`].
fn only_copies(warning: &str) -> String {
    let lines = warning.lines().skip_while(|line| !line.contains(ONLY_COPY));
    lines
        .skip(1)
        .take_while(|line| line.starts_with(' '))
        .collect()
}

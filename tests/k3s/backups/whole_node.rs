//! `--all-from` and `volume failback`.

use std::fs;

use hepto_tests::{Laptop, isolated_for, minutes, until};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, selected_node};
use super::fixture::{Cluster, text};
use crate::volumes::run_on_terminal;

const WIKI: &str = "wiki/data";

/// Runs the blog on venus, beside a wiki without pods.
fn start() -> Cluster {
    let cluster = Cluster::start();
    cluster.create_namespace("wiki", &json!({}));
    let wiki = cluster.create_volume(WIKI, &json!({}));
    fs::write(wiki.join("page"), "saved").expect("write a file");
    cluster.deploy(&json!({}), &["media", "data"]);
    for name in [DATA, WIKI] {
        cluster.wait_for_backups(name, &["mars", "pluto"]);
        cluster.run_with_retries(&format!("backup {name}"));
    }
    cluster
}

/// Returns `NAMESPACE STATE` for each application, sorted.
fn states(report: &Value) -> Vec<String> {
    let entries = report["applications"].as_array().expect("a list").iter();
    let mut states: Vec<_> = entries
        .map(|entry| format!("{} {}", text(entry, "namespace"), text(entry, "state")))
        .collect();
    states.sort();
    states
}

#[test]
fn lost_home_takes_one_command_and_its_return_two() {
    isolated_for(minutes(8), || {
        let mut cluster = start();
        cluster.create_namespace("cache", &json!({ "hepto-node/backup": "false" }));
        cluster.create_volume("cache/data", &json!({}));
        let wiki = cluster.directory(WIKI);
        cluster.node_mut("venus").power_off();
        fs::write(wiki.join("page"), "diverged").unwrap();
        let plan = cluster.run_with_retries("failover --all-from venus --except cache --dry-run");
        assert_eq!(states(&plan), ["blog planned", "wiki planned"]);
        cluster.assert_refused("failover --all-from venus", "E-VOLUME-CONFIRM");
        cluster.assert_refused("failover --all-from vesuv --yes", "E-VOLUME-UNKNOWN");
        assert!(cluster.record().unwrap()["operation"].is_null());

        let outcome = cluster
            .master()
            .run(&["volume", "failover", "--all-from=venus", "--yes"]);
        println!("{}", outcome.text);
        outcome.assert(1, &["2 done, 1 BLOCKED", "BLOCKED: cache"]);
        cluster.wait_for_write(selected_node(&cluster.persistent_volume(DATA)));
        assert!(states(&cluster.run("failover --all-from venus --except cache")).is_empty());
        fs::write(cluster.directory(WIKI).join("page"), "newer").unwrap();

        cluster.node_mut("venus").start();
        cluster.run_with_retries("failback venus --dry-run");
        assert_eq!(
            states(&cluster.run("failback venus --yes")),
            ["blog done", "wiki done"]
        );
        cluster.wait_for_write("venus");
        assert_eq!(fs::read_to_string(wiki.join("page")).unwrap(), "newer");
        for name in [DATA, WIKI] {
            cluster.wait_for_volume(name, "has diverged", |volume| {
                volume["diverged"] == json!(["venus"])
            });
        }
        assert_eq!(
            states(&cluster.run("discard --all-from venus --yes")),
            ["blog done", "wiki done"]
        );
        assert_eq!(
            cluster.master().volume_status(WIKI).unwrap()["diverged"],
            json!([])
        );
        cluster.stop();
    });
}

#[test]
fn laptop_continues_the_move_of_a_node_and_reverses_it() {
    isolated_for(minutes(6), || {
        let cluster = start();
        let laptop = Laptop::new(&cluster.lab, 8);
        laptop.enroll(
            cluster.master(),
            &["alice", "--gateway=venus=192.168.77.102:51820"],
        );
        let started = cluster.run("move --all-from venus --to mars --except wiki --yes --no-wait");
        assert_eq!(states(&started), ["blog started"]);
        let moved = laptop.run(&["volume", "move", "--all-from=venus", "--yes"]);
        println!("{}", moved.text);
        moved.assert(0, &["volume failback venus"]);
        cluster.assert_nothing_lost("mars");

        cluster.wait_for_backups(DATA, &["pluto", "venus"]);
        until(OPERATION_TIMEOUT, "a master's drain shows the plan", || {
            run_on_terminal(cluster.master(), "drain", "n\n")
                .text
                .contains("planned")
        });
        laptop
            .run(&["volume", "failback", "venus", "--yes"])
            .assert(0, &["2 done"]);
        cluster.assert_nothing_lost("venus");
        laptop
            .run(&["volume", "failback", "venus"])
            .assert(0, &["nothing to do"]);
        cluster.stop();
    });
}

#[test]
fn drain_of_a_master_moves_its_volumes_on_request() {
    isolated_for(minutes(6), || {
        let cluster = start();
        cluster.run("move --all-from venus --to mars --except wiki --yes");
        cluster.wait_for_backups(DATA, &["pluto", "venus"]);
        until(OPERATION_TIMEOUT, "the move can be planned", || {
            let declined = run_on_terminal(cluster.master(), "drain --move-volumes", "n\n");
            declined.text.contains("planned")
        });
        cluster.assert_nothing_lost("mars");
        run_on_terminal(cluster.master(), "drain --move-volumes", "y\n")
            .assert(0, &["1 done", "is drained"]);
        let volume = cluster.master().volume_status(DATA).unwrap();
        assert_ne!(volume["primary"], "mars");
        cluster.stop();
    });
}

//! Which backup a restore or failover uses: after other restores, and with wrong clocks.

use std::fs;
use std::path::Path;
use std::process::Command;

use hepto_tests::{isolated_for, minutes, stdout, until};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::{Cluster, text};

const MEDIA: &str = "blog/media";
const BACKUP_NODES: [&str; 2] = ["mars", "pluto"];
const FIVE_YEARS: u64 = 5 * 365 * 24 * 3600;

#[test]
fn consecutive_restores_use_the_same_backup() {
    isolated_for(minutes(6), || {
        let cluster = start(&["media", "data"]);
        let files = [(DATA, "one"), (DATA, "two"), (MEDIA, "three")];
        let write_all = |contents| {
            for (volume, file) in files {
                write(&cluster, volume, file, contents);
            }
        };
        write_all("good");
        cluster.run("backup blog");
        write_all("damaged");

        cluster.run("restore blog/data --into copy");
        for (volume, file) in files {
            // Its newest backup now holds the damage.
            wait_for_triggered_backup(&cluster, volume);
            assert_eq!(read(&cluster, volume, file), "damaged");
            cluster.run(&format!("restore {volume} --path {file} --yes"));
            assert_eq!(read(&cluster, volume, file), "good", "{file}");
        }

        write_all("better");
        cluster.run("backup blog");
        write_all("damaged");
        cluster.run("restore blog --yes");
        for (volume, file) in files {
            assert_eq!(read(&cluster, volume, file), "better", "{file}");
        }
        cluster.stop();
    });
}

#[test]
fn printed_command_undoes_the_restore_of_a_deleted_file() {
    isolated_for(minutes(5), || {
        let cluster = start(&["data"]);
        fs::create_dir(cluster.directory(DATA).join("album")).unwrap();
        let exists = |file| cluster.directory(DATA).join(file).exists();
        write(&cluster, DATA, "album/photo", "good");
        cluster.run("backup blog");
        fs::remove_file(cluster.directory(DATA).join("album/photo")).unwrap();
        for (later, option) in [("first", ""), ("second", "--no-wait")] {
            let report = cluster.run(&format!("restore {DATA} --path album/photo --yes {option}"));
            cluster.wait_for_operations();
            assert!(exists("album/photo"));
            write(&cluster, DATA, later, "");
            cluster.run_printed(text(&report, "undo"));
            assert!(!exists("album/photo") && exists(later), "{report}");
        }
        cluster.stop();
    });
}

#[test]
fn backup_dated_five_years_ahead_is_not_the_newest() {
    isolated_for(minutes(4), || {
        let mut cluster = start(&["data"]);
        write(&cluster, DATA, "day", "Monday");
        cluster.run("backup blog");
        // This is what a node without the cluster time has recorded.
        let catalog = cluster
            .repository(DATA, "pluto")
            .join("hepto/catalog.jsonl");
        let lines = fs::read_to_string(&catalog).unwrap();
        let last = lines.lines().last().unwrap();
        let mut monday: Value = serde_json::from_str(last).unwrap();
        monday["time"] = json!(monday["time"].as_u64().unwrap() + FIVE_YEARS);
        fs::write(&catalog, lines.replace(last, &monday.to_string())).unwrap();

        write(&cluster, DATA, "day", "Friday");
        cluster.run("backup blog");
        check_dates(&cluster);
        cluster.node_mut("venus").power_off();
        cluster.run_with_retries("failover blog --to pluto --yes");
        cluster.wait_for_write("pluto");
        assert_eq!(read(&cluster, DATA, "day"), "Friday");
        wait_for_triggered_backup(&cluster, DATA);
        cluster.restart("venus");
        write(&cluster, DATA, "day", "damaged");
        cluster.run("restore blog/data --yes");
        assert_eq!(read(&cluster, DATA, "day"), "Friday");
        cluster.stop();
    });
}

#[test]
fn node_with_a_wrong_clock_uses_the_cluster_time() {
    isolated_for(minutes(6), || {
        let mut cluster = start(&["data"]);
        for (name, offset) in [("pluto", "+5y"), ("venus", "-3d"), ("mars", "+40d")] {
            restart_with_clock(&mut cluster, name, offset);
            write(&cluster, DATA, "day", name);
            cluster.run_with_retries("backup blog");
            write(&cluster, DATA, "day", "damaged");
            cluster.run("restore blog/data --yes");
            assert_eq!(read(&cluster, DATA, "day"), name);
            check_dates(&cluster);
            let node = cluster.node(name);
            assert_eq!(node.problems_about("the clock of").unwrap().len(), 1);
            until(OPERATION_TIMEOUT, "no backup seems late", || {
                node.status()
                    .is_ok_and(|status| status["volumes"]["volumes"][0]["state"] == "protected")
            });
            restart_with_clock(&mut cluster, name, "+0");
            cluster.run_with_retries("backup blog");
            cluster.wait_for_problem("the clock of", false);
        }
        cluster.stop();
    });
}

fn start(claims: &[&str]) -> Cluster {
    let cluster = Cluster::start();
    cluster.deploy(&json!({}), claims);
    for claim in claims {
        cluster.wait_for_backups(&format!("blog/{claim}"), &BACKUP_NODES);
    }
    cluster
}

/// Restarts only the supervisor, so k3s and the pods keep the real clock.
fn restart_with_clock(cluster: &mut Cluster, name: &str, offset: &str) {
    let library = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    );
    assert!(Path::new(&library).exists(), "install libfaketime");
    let environment = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME", offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ];
    let node = cluster.node_mut(name);
    node.crash();
    node.environment = environment
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    cluster.restart(name);
}

/// Checks that no backup has the date of a wrong clock. Those are at least a day off.
fn check_dates(cluster: &Cluster) {
    let date = |time: &str| {
        let mut command = Command::new("date");
        stdout(command.args(["-u", "+%FT%T", "-d", time])).expect("date")
    };
    let range = date("12 hours ago")..date("12 hours");
    for entry in cluster.master().volume_history(DATA).expect("history") {
        assert!(range.contains(&text(&entry, "time").to_owned()), "{entry}");
    }
}

fn wait_for_triggered_backup(cluster: &Cluster, volume: &str) {
    until(OPERATION_TIMEOUT, "the newest backup is triggered", || {
        let history = cluster.master().volume_history(volume).unwrap_or_default();
        history
            .first()
            .is_some_and(|newest| newest["triggered"] == true && newest["kind"] == "regular")
    });
}

fn write(cluster: &Cluster, volume: &str, file: &str, contents: &str) {
    fs::write(cluster.directory(volume).join(file), contents).expect("write the file");
}

fn read(cluster: &Cluster, volume: &str, file: &str) -> String {
    fs::read_to_string(cluster.directory(volume).join(file)).expect("read the file")
}

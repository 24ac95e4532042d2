//! An operation covers what it was given, changes nothing else, and names what it leaves out.

use std::fs;
use std::process::Command;

use hepto_tests::{isolated, isolated_for, minutes, stdout, until};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, POD};
use super::fixture::{Cluster, text};

const DB: &str = "blog/db";

fn write(cluster: &Cluster, volume: &str, content: &str) {
    fs::write(cluster.directory(volume).join("note"), content).expect("write the note");
}

fn read(cluster: &Cluster, volume: &str) -> String {
    fs::read_to_string(cluster.directory(volume).join("note")).expect("read the note")
}

#[test]
fn application_in_two_homes_is_restored_together_or_warned_about() {
    isolated_for(minutes(6), || {
        let mut cluster = Cluster::start();
        cluster.deploy(&json!({}), &["data"]);
        // No pod uses this claim.
        cluster.create_volume_on("pluto", DB, &json!({}));
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        cluster.wait_for_backups(DB, &["mars", "venus"]);
        let write_both = |content| [DATA, DB].map(|volume| write(&cluster, volume, content));
        let read_both = || [DATA, DB].map(|volume| read(&cluster, volume));
        write_both("saved");
        cluster.run("backup blog");
        write_both("damaged");

        let pod = || cluster.get(POD).expect("the pod");
        let uid = pod()["metadata"]["uid"].take();
        cluster.assert_refused("restore blog --path note --yes", "E-VOLUME-REFUSED");
        cluster.assert_refused("restore blog/data --path ntoe --yes", "E-BACKUP-RESTORE");
        assert_eq!(pod()["metadata"]["uid"], uid);
        assert_eq!(cluster.run("restore blog --yes")["warnings"], Value::Null);
        assert_eq!(pod()["status"]["conditions"][0]["status"], "True");
        assert_eq!(read_both(), ["saved", "saved"]);

        write_both("later");
        fs::remove_dir_all(cluster.directory(DATA)).unwrap();
        let report = cluster.run("restore blog/data --yes");
        assert!(report["warnings"].to_string().contains(DB), "{report}");
        assert_eq!(read_both(), ["saved", "later"]);

        cluster.node_mut("venus").power_off();
        let report = cluster.run_with_retries("failover blog --to mars --yes");
        let warning = report["warnings"][0].as_str().unwrap();
        assert!(warning.contains(DB), "{warning}");
        assert_eq!(read(&cluster, DB), "later");
        let (_, command) = warning.split_once("hepto-node volume ").unwrap();
        cluster.run(&format!("{command} --yes"));
        assert_eq!(read(&cluster, DB), "saved");
        cluster.restart("venus");
        cluster.stop();
    });
}

#[test]
fn backups_follow_a_repointed_persistent_volume() {
    isolated(|| {
        let cluster = Cluster::start();
        cluster.create_namespace("blog", &json!({}));
        let old = cluster.create_volume(DATA, &json!({}));
        write(&cluster, DATA, "old");
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let annotate = |value: &str, state: &str| {
            cluster.annotate(DATA, "hepto-node/backup", value);
            cluster.wait_for_state(DATA, state);
        };
        annotate("false", "excluded");

        let mut volume = cluster.persistent_volume(DATA);
        let name = text(&volume["metadata"], "name").to_owned();
        let path = format!("/api/v1/persistentvolumes/{name}");
        cluster.api("DELETE", &path, &Value::Null).unwrap();
        cluster
            .api(
                "PATCH",
                &path,
                &json!({ "metadata": { "finalizers": null } }),
            )
            .unwrap();
        until(OPERATION_TIMEOUT, "it is deleted", || {
            cluster.get(&path).is_err()
        });
        volume["metadata"] =
            json!({ "name": name, "annotations": volume["metadata"]["annotations"] });
        let source = &mut volume["spec"]["local"];
        source["path"] = format!("{}-copy", text(source, "path")).into();
        let new = cluster.node("venus").volume_directory(&volume);
        stdout(Command::new("cp").arg("-a").args([&old, &new])).unwrap();
        cluster
            .api("POST", "/api/v1/persistentvolumes", &volume)
            .unwrap();
        annotate("true", "protected");

        write(&cluster, DATA, "new");
        cluster.run("backup blog");
        let claim = "a-long-name.".repeat(21) + "x";
        cluster.run(&format!("restore blog/data --into {claim}"));
        assert_eq!(read(&cluster, &format!("blog/{claim}")), "new");
        assert_eq!(fs::read_to_string(old.join("note")).unwrap(), "old");
        cluster.stop();
    });
}

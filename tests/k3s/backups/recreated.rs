//! A controller has recreated deleted claims, empty. Their earlier data goes into the new claims.

use std::fs;

use hepto_tests::{isolated_for, minutes};
use serde_json::{Value, json};

use super::application::{DATA, STATEFUL_SETS};
use super::fixture::{Cluster, text};

const NAMESPACE: &str = "/api/v1/namespaces/blog";
const SECRETS: &str = "/api/v1/namespaces/blog/secrets";
const DATABASE: &str = "blog/db";
const WARNING: &str = "blog/data was deleted and recreated empty";

/// Installs the application as a chart does, with a password of this installation.
fn install(cluster: &Cluster, node: &str, password: &str) {
    let annotations = json!({ "hepto-node/backup-interval": "7d" });
    cluster.deploy_on(node, &annotations, &["db", "data"]);
    for name in ["database", "unused"] {
        let secret = json!({ "metadata": { "name": name }, "data": { "password": password } });
        cluster.api("POST", SECRETS, &secret).expect("create");
    }
    let path = format!("{STATEFUL_SETS}/writer");
    let mut containers =
        cluster.get(&path).expect("get")["spec"]["template"]["spec"]["containers"].take();
    containers[0]["envFrom"] = json!([{ "secretRef": { "name": "database" } }]);
    let patch = json!({ "spec": { "template": { "spec": { "containers": containers } } } });
    cluster.api("PATCH", &path, &patch).expect("patch");
    for name in [DATABASE, DATA] {
        let is_new = |volume: &Value| volume["state"] != "deleted" && volume["size"].is_u64();
        cluster.wait_for_volume(name, "has a backup", is_new);
        fs::write(cluster.directory(name).join("post"), password).expect("write a file");
    }
    cluster.run("backup blog");
}

/// Returns which installation the two volumes and the two Secrets are from.
fn state(cluster: &Cluster) -> String {
    let files = [DATABASE, DATA]
        .map(|name| fs::read_to_string(cluster.directory(name).join("post")).expect("read a file"));
    let secrets = ["database", "unused"].map(|name| {
        let secret = cluster.get(&format!("{SECRETS}/{name}")).expect("get");
        text(&secret["data"], "password").to_owned()
    });
    [files, secrets].concat().join(" ")
}

#[test]
fn earlier_data_and_its_password_go_into_recreated_claims() {
    isolated_for(minutes(7), || {
        let cluster = Cluster::start();
        install(&cluster, "venus", "old");
        cluster.assert_refused("restore blog --before-deletion --yes", "E-VOLUME-REFUSED");
        let last = cluster.run("history blog/data")[0].take();
        let time = text(&last, "time");
        cluster.delete(NAMESPACE);
        for claim in ["db", "data"] {
            cluster.wait_until_gone(&format!("/api/v1/persistentvolumes/pvc-blog-{claim}"));
        }
        // Its new node has been neither the primary nor a source of the password.
        install(&cluster, "pluto", "new");
        cluster.wait_for_problem(WARNING, true);
        for name in ["blog", DATA] {
            cluster.assert_refused(&format!("restore {name} --yes"), "E-VOLUME-AMBIGUOUS");
        }
        let history = cluster.master().volume_history(DATA).expect("the history");
        let is_earlier = |entry: &Value| entry["earlier_claim"].is_string();
        assert!(history.is_sorted_by_key(is_earlier), "{history:?}");
        let earlier = history
            .iter()
            .find(|entry| is_earlier(entry))
            .expect("an entry");
        assert_eq!(earlier["snapshot"], last["snapshot"]);
        assert!(!is_earlier(&history[0]));
        let files = cluster.run(&format!("files blog/data post --at {time}"));
        assert_eq!(files[0]["path"], "post");

        cluster.run(&format!("restore blog/data --at {time} --path post --yes"));
        assert_eq!(state(&cluster), "new old new new");
        cluster.wait_for_problem(WARNING, true);
        let report = cluster.run("restore blog/data --before-deletion --yes");
        assert_eq!(state(&cluster), "old old old new");
        cluster.wait_for_write("pluto");
        cluster.wait_for_problem("recreated empty", false);

        let report = cluster.run_printed(text(&report, "undo"));
        assert_eq!(state(&cluster), "new old new new");
        cluster.wait_for_problem(WARNING, true);
        cluster.run_printed(text(&report, "undo"));
        assert_eq!(state(&cluster), "old old old new");
        cluster.wait_for_problem("recreated empty", false);

        // The backups of the new installation are never the default again.
        for name in [DATABASE, DATA] {
            cluster.wait_for_state(name, "protected");
        }
        cluster.run("restore blog --yes");
        assert_eq!(state(&cluster), "old old old new");
        cluster.stop();
    });
}

//! Commands list the volumes that exist only on a node before they act on it.

use std::fs;
use std::process::Command;

use hepto_tests::{Node, Outcome, assert_lacks, isolated};
use serde_json::json;

use crate::{
    PAIR, PROGRAM, TIMEOUT, add_setting, cluster, node_path, server, start_all, start_ready,
    stop_node, wait_for_problem_with, write_objects,
};

const WARNING: &str = "has the only copy of these volumes:\n  blog/data\n";

fn create_volume(node: &Node) {
    let directory = "/var/lib/rancher/k3s/storage/pvc-1_blog_data";
    node.exec(&["mkdir", "-p", directory]).expect("a volume");
}

/// Adds a PersistentVolume that is bound to `node`.
fn bind_volume(master: &Node, node: &str) {
    let hostname = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let volume = json!({ "kind": "PersistentVolume", "metadata": { "name": "pvc-1" }, "spec": {
        "claimRef": { "namespace": "blog", "name": "data" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [hostname] }] } },
    }});
    write_objects(master, &json!([volume]));
}

pub fn run_on_terminal(node: &Node, arguments: &str, input: &str) -> Outcome {
    let line = format!("{PROGRAM} {arguments} --config {}", node.config.display());
    let mut script = Command::new("sh");
    script.args(["-c", r#"printf %s "$0" | script -qec "$1" /dev/null"#]);
    let mut outcome = Outcome::in_space(node.home().space(), script.args([input, &line]));
    outcome.text = outcome.text.replace('\r', "");
    outcome
}

#[test]
fn drain_and_pause_prompt_only_on_a_terminal() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        assert_lacks(run_on_terminal(&node, "drain", "").success(), &["volume"]);
        node.run(&["uncordon"]).success();

        // Only the API server knows this volume.
        bind_volume(&node, "mars");
        let output = run_on_terminal(&node, "drain", "n\n").text;
        assert!(output.contains(WARNING), "{output}");
        write_objects(&node, &json!([]));

        create_volume(&node);
        for verb in ["drain", "pause"] {
            run_on_terminal(&node, verb, "\n").assert_fails(&[WARNING]);
        }
        assert_eq!(node.problem("W-NODE-DRAINED"), None);
        assert_eq!(node.field("/k3s/state"), "ready");
        for outcome in [
            run_on_terminal(&node, "drain", "y\n"),
            run_on_terminal(&node, "drain --yes", ""),
            node.run(&["drain"]),
            node.run(&["pause"]),
            node.run(&["uninstall", "--dry-run"]),
            node.run(&["stop"]),
        ] {
            outcome.assert(0, &[WARNING]);
        }
        assert!(node.wait_for_exit(TIMEOUT).success());
    });
}

#[test]
fn purge_names_volumes_in_the_image_of_a_stopped_node() {
    isolated(|| {
        let (_lab, mut node) = server();
        add_setting(&node, "limits", "disk = \"2G\"");
        start_ready(&mut node);
        create_volume(&node);
        let purge = ["uninstall", "--purge", "--dry-run"];
        let deleted = format!("{WARNING}Their data is DELETED");
        let output = node.run(&purge).text;
        assert!(output.contains(&deleted), "{output}");

        node.shut_down();
        let output = node.run(&purge).text;
        assert!(output.contains(&deleted), "{output}");
        let suggested = output.rsplit("--keep-data ").next().expect("a path");
        let suggested = suggested.lines().next().expect("a path");
        let output = node
            .run(&[&purge[..], &["--keep-data", suggested]].concat())
            .text;
        assert!(
            output.contains(&format!("{WARNING}Their data stays")),
            "{output}"
        );

        fs::write(node_path(&node, "disk.img"), "damaged").expect("the image");
        node.run(&purge).assert(0, &["Cannot check"]);
    });
}

#[test]
fn master_knows_the_volumes_and_the_pause_of_an_agent() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        bind_volume(&nodes[0], "venus");
        for verb in ["forget", "revoke"] {
            let output = nodes[0].run(&["node", verb, "venus"]).text;
            assert!(output.contains(&format!("venus {WARNING}")), "{output}");
        }

        nodes[1].run(&["pause"]).success();
        wait_for_problem_with(&nodes[0], "W-NODE-PEER-PAUSED", "what", &["venus"]);
        nodes[0].run(&["status", "--check"]).success();
        nodes[1].run(&["resume"]).success();
        nodes[0].wait_for_no_problem("W-NODE-PEER-PAUSED", TIMEOUT);

        nodes[0].run(&["pause"]).success();
        let output = nodes[0].run(&["node", "forget", "venus"]).text;
        assert!(output.contains("Cannot check whether venus"), "{output}");
        nodes.into_iter().for_each(stop_node);
    });
}

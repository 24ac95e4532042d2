//! Nodes with different overlay keys.

use hepto_base::name::ClusterName;
use hepto_mesh::key_derivation::OverlayKey;
use hepto_tests::{Lab, NodeSpec, TIMEOUT, isolated, until, wait_for_mesh};
use serde_json::Value;

use crate::start_cluster;

#[test]
fn node_with_wrong_key_is_rejected_and_reports_it() {
    isolated(|| assert_wrong_key_is_rejected(false));
}

#[test]
fn node_with_wrong_key_of_same_id_is_rejected_and_reports_it() {
    isolated(|| assert_wrong_key_is_rejected(true));
}

fn assert_wrong_key_is_rejected(same_id: bool) {
    let (lab, nodes) = start_cluster(&["mars", "venus"]);
    let pids = [nodes[0].pid(), nodes[1].pid()];
    let overlay_key = lab.secret("outsider.key", &other_key(&lab, same_id));
    let spec = NodeSpec {
        overlay_key,
        master: "mars".to_owned(),
        ..lab.spec(3, "outsider")
    };
    let mut outsider = lab.node(&lab.home(3), spec);
    outsider.start();

    let problem = outsider.wait_for_problem("E-MESH-ANCHORS", TIMEOUT);
    let fix = problem["fix"].as_str().unwrap_or_default();
    assert!(
        fix.contains("overlay_key_file"),
        "the fix names the likely causes: {problem}"
    );
    let refused = || total(&nodes[0].field("/mesh/refused"));
    until(TIMEOUT, "the anchor counts the rejection", || refused() > 0);
    // Retries are counted but not logged again.
    let counted = refused();
    until(TIMEOUT, "the anchor counts another rejection", || {
        refused() > counted
    });
    let lines = nodes[0]
        .log()
        .lines()
        .filter(|line| line.contains("192.168.77.103"))
        .count();
    assert!(lines <= 1, "logged {lines} times:\n{}", nodes[0].log());

    assert!(
        nodes[0]
            .peers()
            .expect("the node is running")
            .iter()
            .all(|peer| peer["name"] == "venus")
    );
    assert!(outsider.peers().expect("the node is running").is_empty());
    assert_eq!([nodes[0].pid(), nodes[1].pid()], pids);
    wait_for_mesh([&nodes[0], &nodes[1]]);
}

/// The Ansible playbook and the guide's key change procedure rely on this.
#[test]
fn reload_applies_a_new_overlay_key() {
    isolated(|| {
        let (lab, nodes) = start_cluster(&["mars", "venus"]);
        let pids = [nodes[0].pid(), nodes[1].pid()];
        lab.secret("overlay.key", &other_key(&lab, false));

        nodes[0].run(&["reload"]).success();
        nodes[0].wait_for_log("W-MESH-FOREIGN-KEY", TIMEOUT);
        nodes[1].run(&["reload"]).success();
        wait_for_mesh([&nodes[0], &nodes[1]]);
        assert_eq!([nodes[0].pid(), nodes[1].pid()], pids);
    });
}

/// Sums a map of counters.
fn total(counters: &Value) -> u64 {
    counters
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(_, count)| count.as_u64())
        .sum()
}

/// Returns a key other than the lab's, with the same or a different one-byte key id.
fn other_key(lab: &Lab, same_id: bool) -> String {
    let cluster: ClusterName = lab.cluster.parse().expect("a cluster name");
    let id = |text: &str| {
        text.parse::<OverlayKey>()
            .expect("a key")
            .derive(&cluster)
            .key_id
    };
    let lab_key =
        std::fs::read_to_string(lab.directory.join("overlay.key")).expect("the lab's key");
    let mut candidates =
        (0..100_000).map(|number| format!("Strang3rKeyStrang3rKeyStra{number:06}"));
    candidates
        .find(|key| (id(key) == id(&lab_key)) == same_id)
        .expect("one key in 256 has the id")
}

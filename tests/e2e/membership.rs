//! Membership management: revocation, admission, locking and join tokens.

use std::fs;
use std::process::Command;

use hepto_tests::{
    Lab, Node, NodeSpec, Outcome, TIMEOUT, assert_contains, isolated, start_mesh, until,
    wait_for_mesh,
};
use serde_json::Value;

use crate::{PROGRAM, new_lab, start_cluster};

pub fn admin_ok(node: &Node, args: &[&str]) {
    println!("{}", node.run(&[args, &["--yes"]].concat()).success());
}

/// Returns the output of `node list --json`.
pub fn node_list(node: &Node) -> Value {
    let list = node.run(&["node", "list", "--json"]);
    list.assert(0, &[]).json("node-list")
}

/// Waits until `node` lists `name` as requesting admission.
pub fn wait_for_applicant(node: &Node, name: &str) {
    node.wait_until_running();
    let has_applied = || lists(&node_list(node), "applicants", name);
    until(2 * TIMEOUT, &format!("{name} applies"), has_applied);
}

/// Runs a command that needs no node; returns its standard output.
fn run_offline(args: &[&str]) -> String {
    Outcome::of(Command::new(PROGRAM).args(args)).success()
}

/// Generates an operator key. Returns its path and its line for the `[cluster]` section.
pub fn operator_key(lab: &Lab, name: &str) -> (String, String) {
    let path = lab.directory.join(name).display().to_string();
    run_offline(&["keys", "generate", "operator", "--out", &path]);
    let setting = run_offline(&["keys", "fingerprint", &path]);
    (path, setting.trim().to_owned())
}

/// Runs the `sign` command printed in `text` with this key, and returns its output.
pub fn sign(key: &str, text: &str) -> String {
    let command = printed_command(text);
    assert_eq!(command[..4], ["keys", "sign", "--key", "operator.key"]);
    run_offline(&["keys", "sign", "--key", key, "--yes", command[4]])
}

/// Whether `list` has a node of this name under `key`.
pub fn lists(list: &Value, key: &str, name: &str) -> bool {
    let nodes = list[key].as_array().expect("an array");
    nodes.iter().any(|node| node["name"] == name)
}

pub fn has_peer(node: &Node, name: &str) -> bool {
    node.peer(name).is_some()
}

#[test]
fn revoked_node_cannot_rejoin_under_any_name() {
    isolated(|| {
        let (lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let outcome = nodes[1].run(&["node", "revoke", "pluto", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-NOT", "mars"]);
        let outcome = nodes[0].run(&["node", "revoke", "pluto"]);
        outcome.assert_fails(&["E-OPERATOR-ASK", "pluto will be revoked"]);
        assert!(!outcome.text.contains("is revoked"), "{}", outcome.text);
        let outcome = nodes[0].run(&["node", "revoke", "pluti", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-NAME", "pluto"]);

        admin_ok(&nodes[0], &["node", "revoke", "pluto"]);
        until(TIMEOUT, "pluto is gone everywhere", || {
            nodes[..2].iter().all(|node| !has_peer(node, "pluto"))
        });
        nodes[2].wait_for_problem("E-MESH-SHUT-OUT", TIMEOUT);
        until(TIMEOUT, "venus has the revocation and the lock", || {
            let now = node_list(&nodes[1]);
            lists(&now, "shut_out", "pluto") && now["closed"] == true
        });
        nodes[2].shut_down();

        // The thief has the overlay key and creates a new node with it.
        let thief = lab.spec(4, "ceres").with_master("mars");
        let mut thief = lab.node(&lab.home(4), thief);
        thief.start();
        nodes[2].start();
        for refused in ["ceres", "pluto"] {
            wait_for_applicant(&nodes[0], refused);
        }
        thief.wait_for_problem("E-MESH-CLOSED", TIMEOUT);
        nodes[2].wait_for_problem("E-MESH-SHUT-OUT", TIMEOUT);
        assert!(
            nodes[..2]
                .iter()
                .all(|node| !has_peer(node, "ceres") && !has_peer(node, "pluto"))
        );
        wait_for_mesh([&nodes[0], &nodes[1]]);

        let text = nodes[0].run(&["node", "accept", "pluto"]).text;
        assert!(text.contains("which was revoked"), "{text}");

        // The node is recovered, and its disk is wiped before it is reused.
        nodes[2].shut_down();
        wipe(&nodes[2]);
        let stolen = node_list(&nodes[0])["applicants"].to_string();
        assert_contains(&stolen, &["pluto"]);
        nodes[2].start();
        until(TIMEOUT, "pluto applies with a new identity", || {
            let now = node_list(&nodes[0])["applicants"].take();
            now.as_array().expect("an array").iter().any(|applicant| {
                applicant["name"] == "pluto" && !stolen.contains(&applicant["identity"].to_string())
            })
        });
        admin_ok(&nodes[0], &["node", "accept", "pluto"]);
        wait_for_mesh(&nodes);
    });
}

/// Deletes all state of a stopped node except its config.
pub fn wipe(node: &Node) {
    fs::remove_dir_all(node.spec.storage.join(node.name())).expect("the node's directory");
    let mut identity_file = node.config.clone().into_os_string();
    identity_file.push(".identity");
    fs::remove_file(identity_file).expect("the identity file");
}

#[test]
fn wiped_node_regains_its_name_when_accepted() {
    isolated(|| {
        let (_lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        nodes[2].shut_down();
        wipe(&nodes[2]);
        nodes[2].start();
        wait_for_applicant(&nodes[0], "pluto");
        // The operator can compare the identity before accepting the node.
        let identity = node_list(&nodes[0])["applicants"][0]["identity"].clone();
        let line = format!("identity {}", identity.as_str().expect("a string"));
        until(TIMEOUT, "the node's status shows its identity", || {
            let text = nodes[2].cli(&["status"]).stdout;
            String::from_utf8_lossy(&text).contains(&line)
        });
        admin_ok(&nodes[0], &["node", "accept", "pluto"]);
        wait_for_mesh(&nodes);
        assert!(!lists(&node_list(&nodes[0]), "applicants", "pluto"));
    });
}

#[test]
fn locked_cluster_admits_accepted_nodes_and_forgets_departed_ones() {
    isolated(|| {
        let (lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        admin_ok(&nodes[0], &["cluster", "lock"]);
        let newcomer = lab.spec(4, "ceres").with_master("mars");
        let mut ceres = lab.node(&lab.home(4), newcomer);
        ceres.start();
        wait_for_applicant(&nodes[0], "ceres");
        ceres.wait_for_problem("E-MESH-CLOSED", TIMEOUT);
        admin_ok(&nodes[0], &["node", "accept", "ceres"]);
        wait_for_mesh([&nodes[0], &nodes[1], &ceres]);
        ceres.wait_for_no_problem("E-MESH-CLOSED", TIMEOUT);

        nodes[2].shut_down();
        admin_ok(&nodes[0], &["node", "forget", "pluto"]);
        until(TIMEOUT, "no node lists pluto", || {
            nodes[..2]
                .iter()
                .all(|node| !lists(&node_list(node), "nodes", "pluto"))
        });
        admin_ok(&nodes[0], &["cluster", "unlock"]);
        until(TIMEOUT, "venus sees the unlock", || {
            node_list(&nodes[1])["closed"] == false
        });
        nodes[2].start();
        wait_for_mesh([&nodes[0], &nodes[2]]);
    });
}

/// Returns the arguments of the `hepto-node` command printed in `text`.
pub fn printed_command(text: &str) -> Vec<&str> {
    let line = text.lines().find(|line| line.starts_with("hepto-node "));
    let line = line.unwrap_or_else(|| panic!("no command: {text}"));
    line.split(' ').skip(1).collect()
}

#[test]
fn operator_key_is_required_and_can_stay_offline() {
    isolated(|| {
        let lab = new_lab();
        let (key, setting) = operator_key(&lab, "operator.key");
        let configure = |spec: NodeSpec| spec.with("cluster", &setting);
        let mut nodes = lab.nodes_with(&["mars", "venus", "pluto"], configure);
        start_mesh(&mut nodes);

        // Root access to the master is not sufficient.
        let outcome = nodes[0].run(&["node", "revoke", "pluto", "--yes"]);
        let text = &outcome.assert(0, &["Nothing is changed yet"]).text;
        let signed = sign(&key, text);
        assert!(
            has_peer(&nodes[0], "pluto"),
            "signing alone changes nothing"
        );
        let apply = printed_command(&signed);
        let truncated = &apply[2][..apply[2].len() - 1];
        let outcome = nodes[1].run(&["node", "apply", truncated]);
        outcome.assert_fails(&["E-OPERATOR-TEXT-CUT"]);
        nodes[1].run(&apply).success();
        until(TIMEOUT, "pluto is gone everywhere", || {
            nodes[..2].iter().all(|node| !has_peer(node, "pluto"))
        });

        // The key can be used on any node; a different key is rejected.
        let (other, _) = &operator_key(&lab, "other.key");
        let outcome = nodes[1].run(&["cluster", "unlock", "--yes", "--key", other]);
        outcome.assert_fails(&["E-OPERATOR-KEY"]);
        // Pass the key on standard input, as `ssh … <operator.key` does.
        let mut command = nodes[1].command(&["cluster", "unlock", "--yes", "--key", "-"]);
        command.arg("--config").arg(&nodes[1].config);
        command.stdin(fs::File::open(key).expect("the key"));
        Outcome::in_space(nodes[1].home().space(), &mut command).success();
        until(TIMEOUT, "mars sees the unlock", || {
            node_list(&nodes[0])["closed"] == false
        });
    });
}

#[test]
fn join_token_is_listed_until_withdrawn() {
    isolated(|| {
        let (_lab, nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let outcome = nodes[0].run(&["invite", "ceres", "--for", "2h"]);
        let cluster = &nodes[0].spec.cluster;
        let line = format!("hepto-node join {cluster}.ceres.");
        outcome.assert(0, &[&line]);
        until(TIMEOUT, "all nodes list the join token", || {
            nodes
                .iter()
                .all(|node| lists(&node_list(node), "invited", "ceres"))
        });
        let text = nodes[0].run(&["invite", "--list"]).text;
        assert_contains(&text, &["ceres", "2 h more"]);
        let outcome = nodes[0].run(&["invite", "venus"]);
        outcome.assert_fails(&["E-INVITE-TAKEN"]);
        nodes[0].run(&["invite", "--withdraw", "ceres"]).success();
        until(TIMEOUT, "no node lists the join token", || {
            nodes
                .iter()
                .all(|node| !lists(&node_list(node), "invited", "ceres"))
        });
        let outcome = nodes[0].run(&["invite", "--withdraw", "ceres"]);
        outcome.assert_fails(&["E-INVITE-NONE"]);
    });
}

/// A joining node contacts only the anchors.
#[test]
fn non_master_anchor_forwards_admission_to_a_master() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes =
            lab.nodes_with(&["venus", "mars", "ceres"], |spec| spec.with_master("mars"));
        let (members, newcomer) = nodes.split_at_mut(2);
        members.iter_mut().for_each(Node::start);
        wait_for_mesh([&members[0], &members[1]]);
        admin_ok(&members[1], &["cluster", "lock"]);
        until(TIMEOUT, "the anchor sees the lock", || {
            node_list(&members[0])["closed"] == true
        });
        newcomer[0].start();
        wait_for_applicant(&members[0], "ceres");
        let outcome = members[1].run(&["node", "accept", "ceres", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-NOBODY"]);
        let outcome = members[0].run(&["node", "accept", "ceres"]);
        let text = &outcome.assert(0, &["On the machine of mars"]).text;
        let apply = printed_command(text);
        admin_ok(&members[1], &apply);
        wait_for_mesh(&nodes);
    });
}

#[test]
fn lost_operator_key_can_be_replaced() {
    isolated(|| {
        let lab = new_lab();
        let (lost, old) = operator_key(&lab, "lost.key");
        let (kept, new) = operator_key(&lab, "kept.key");
        let node = |(number, name, setting): (u8, &str, &str)| {
            let spec = lab.spec(number, name).with_master("mars");
            lab.node(&lab.home(number), spec.with("cluster", setting))
        };
        let mut nodes: Vec<Node> = [(1, "mars", &*old), (2, "venus", &*old)].map(node).into();
        start_mesh(&mut nodes);
        admin_ok(&nodes[0], &["cluster", "lock", "--key", &lost]);
        for node in &nodes {
            node.edit_config(&old, &new);
            node.reload();
        }
        let outcome = nodes[0].run(&["cluster", "unlock", "--yes", "--key", &lost]);
        outcome.assert_fails(&["E-OPERATOR-KEY"]);
        nodes[1].wait_for_problem("W-MESH-UNCONFIRMED", TIMEOUT);
        admin_ok(&nodes[0], &["cluster", "confirm", "--key", &kept]);
        nodes[1].wait_for_no_problem("W-MESH-UNCONFIRMED", TIMEOUT);
        let mut ceres = node((3, "ceres", &*new));
        ceres.start();
        wait_for_applicant(&nodes[0], "ceres");
        admin_ok(&nodes[0], &["node", "accept", "ceres", "--key", &kept]);
        wait_for_mesh([&nodes[0], &nodes[1], &ceres]);
        assert_eq!(node_list(&ceres)["closed"], true);
    });
}

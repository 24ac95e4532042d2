//! A revocation is final, even with concurrent decisions, changed masters or a full disk.

use std::fs;
use std::process::Command;
use std::time::Instant;

use hepto_tests::{Filter, Lab, Node, NodeSpec, TIMEOUT, isolated, until};

use crate::membership::{
    admin_ok, has_peer, lists, node_list, operator_key, printed_command, sign, wait_for_applicant,
    wipe,
};
use crate::migration::{copy, restore_from};
use crate::new_lab;
use crate::page::browse;

const THREE: [&str; 3] = ["grumpy", "sleepy", "happy"];

/// A node in home `number`, with the first three homes as anchors.
fn node(lab: &Lab, number: u8, name: &str, masters: &[&str], setting: &str) -> Node {
    let spec = NodeSpec {
        masters: masters.iter().map(|name| (*name).to_owned()).collect(),
        anchors: (1..=3)
            .map(|home| format!("2001:db8:77::1:{home}"))
            .collect(),
        ..lab.spec(number, name)
    };
    let spec = spec.with("metrics", "listen = \"127.0.0.1:9586\"");
    lab.node(&lab.home(number), spec.with("cluster", setting))
}

fn start(lab: &Lab, names: &[&str], masters: &[&str], setting: &str) -> Vec<Node> {
    let numbered = (1..).zip(names);
    let mut nodes: Vec<Node> = numbered
        .map(|(number, name)| node(lab, number, name, masters, setting))
        .collect();
    nodes.iter_mut().for_each(Node::start);
    wait_for_mesh(&nodes);
    nodes
}

fn wait_for_mesh<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    let nodes: Vec<_> = nodes.into_iter().collect();
    Node::wait_for_mesh(&nodes, Instant::now(), 3 * TIMEOUT);
}

fn partition<'a>(lab: &'a Lab, nodes: &[Node], cut: &[usize]) -> Vec<Filter<'a>> {
    let others = || (0..nodes.len()).filter(|index| !cut.contains(index));
    let pairs = cut
        .iter()
        .flat_map(|one| others().map(move |other| (*one, other)));
    let separate = |(one, other): (usize, usize)| {
        Filter::partition(&lab.internet, nodes[one].home(), nodes[other].home())
    };
    pairs.map(separate).collect()
}

fn wait_for_revoked<'a>(nodes: impl IntoIterator<Item = &'a Node>, revoked: &[&str]) {
    for node in nodes {
        until(
            4 * TIMEOUT,
            &format!("{} has revoked {revoked:?}", node.name()),
            || {
                let list = node_list(node);
                let is_revoked =
                    |name: &&str| lists(&list, "shut_out", name) && !has_peer(node, name);
                revoked.iter().all(is_revoked) && list["closed"] == true
            },
        );
    }
}

#[test]
fn concurrent_revocations_both_apply_and_a_replay_is_rejected() {
    isolated(|| {
        let lab = new_lab();
        let (key, setting) = operator_key(&lab, "operator.key");
        let nodes = start(
            &lab,
            &["grumpy", "sleepy", "happy", "doc"],
            &["grumpy"],
            &setting,
        );
        let signed = ["sleepy", "happy"].map(|name| {
            let output = nodes[0].run(&["node", "revoke", name]).text;
            sign(&key, &output)
        });
        for text in &signed {
            let outcome = nodes[0].run(&printed_command(text));
            outcome.assert(0, &["enforced on this node and on: doc"]);
        }
        wait_for_revoked([&nodes[0], &nodes[3]], &["sleepy", "happy"]);

        wait_for_applicant(&nodes[0], "happy");
        admin_ok(&nodes[0], &["node", "accept", "happy", "--key", &key]);
        wait_for_mesh([&nodes[0], &nodes[2], &nodes[3]]);
        let outcome = nodes[0].run(&printed_command(&signed[1]));
        outcome.assert_fails(&["E-OPERATOR-REFUSED"]);
    });
}

#[test]
fn revocations_and_lock_from_both_sides_of_a_partition_apply() {
    isolated(|| {
        let lab = new_lab();
        let nodes = start(
            &lab,
            &["grumpy", "sleepy", "happy", "doc", "dopey"],
            &THREE,
            "",
        );
        let cut = partition(&lab, &nodes, &[1]);
        until(3 * TIMEOUT, "grumpy sees sleepy as unreachable", || {
            node_list(&nodes[0]).to_string().contains("\"unreached\"")
        });
        let outcome = nodes[0].run(&["node", "revoke", "doc", "--yes"]);
        outcome.assert(0, &["NOT YET enforced on: sleepy."]);
        admin_ok(&nodes[1], &["node", "revoke", "dopey"]);
        admin_ok(&nodes[1], &["cluster", "lock"]);
        drop(cut);
        wait_for_revoked(&nodes[..3], &["doc", "dopey"]);
        wait_for_mesh(&nodes[..3]);
    });
}

#[test]
fn late_joiner_enforces_decisions_of_a_revoked_first_master() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = start(
            &lab,
            &["grumpy", "happy", "sleepy", "dopey"],
            &["grumpy"],
            "",
        );
        admin_ok(&nodes[0], &["node", "revoke", "dopey"]);
        for node in &mut nodes[..3] {
            node.shut_down();
            node.edit_config("masters = [\"grumpy\"]", "masters = [\"happy\"]");
            node.start();
        }
        wait_for_mesh(&nodes[..3]);
        let join = |number, name| {
            let mut late = node(&lab, number, name, &["happy"], "");
            late.start();
            wait_for_applicant(&nodes[1], name);
            admin_ok(&nodes[1], &["node", "accept", name]);
            wait_for_mesh([&nodes[1], &nodes[2], &late]);
            late
        };
        let doc = join(5, "doc");
        wait_for_revoked([&doc], &["dopey"]);
        admin_ok(&nodes[1], &["node", "revoke", "grumpy"]);
        let bashful = join(6, "bashful");
        wait_for_mesh([&doc, &bashful]);
        wait_for_revoked([&doc, &bashful], &["dopey", "grumpy"]);
    });
}

#[test]
fn mutual_revocation_excludes_both_masters_until_the_third_resolves_it() {
    isolated(|| {
        let lab = new_lab();
        let nodes = start(&lab, &["grumpy", "sleepy", "happy", "doc"], &THREE, "");
        let cut = partition(&lab, &nodes, &[1, 3]);
        admin_ok(&nodes[0], &["node", "revoke", "sleepy"]);
        admin_ok(&nodes[1], &["node", "revoke", "grumpy"]);
        drop(cut);
        wait_for_revoked(&nodes[2..], &["grumpy", "sleepy"]);
        for node in &nodes[2..] {
            node.wait_for_problem("E-MESH-DISPUTE", TIMEOUT);
            let fix = node_list(node)["conflicts"][0]["fix"].to_string();
            assert!(fix.contains("hepto-node node accept grumpy"), "{fix}");
        }
        admin_ok(&nodes[2], &["node", "revoke", "sleepy"]);
        for node in &nodes[2..] {
            node.wait_for_no_problem("E-MESH-DISPUTE", TIMEOUT);
        }
        wait_for_applicant(&nodes[2], "grumpy");
        admin_ok(&nodes[2], &["node", "accept", "grumpy"]);
        let members = [&nodes[0], &nodes[2], &nodes[3]];
        wait_for_mesh(members);
        wait_for_revoked(members, &["sleepy"]);
        nodes[0].wait_for_no_problem("E-MESH-SHUT-OUT", TIMEOUT);
        let outcome = nodes[1].run(&["cluster", "unlock", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-NOT"]);
    });
}

#[test]
fn revocation_that_cannot_be_stored_fails_and_can_be_retried() {
    isolated(|| {
        let lab = new_lab();
        let storage = lab.directory.join("storage1");
        fs::create_dir(&storage).expect("a directory");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=1m,mode=755", "none"])
            .arg(&storage);
        assert!(mount.status().expect("mount").success());
        let mut nodes = start(&lab, &["grumpy", "doc"], &["grumpy"], "");
        nodes[1].shut_down();
        let filler = storage.join("filler");
        fs::write(&filler, vec![0; 1 << 20]).expect_err("the disk is full");
        let outcome = nodes[0].run(&["node", "revoke", "doc", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-STORE"]);
        wait_for_revoked(&nodes[..1], &["doc"]);

        fs::remove_file(filler).expect("the file");
        admin_ok(&nodes[0], &["node", "revoke", "doc"]);
        nodes[0].crash();
        nodes[0].start();
        nodes[0].wait_until_running();
        wait_for_revoked(&nodes[..1], &["doc"]);
    });
}

#[test]
fn output_names_a_reachable_node_that_does_not_recognize_the_signer() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = start(&lab, &["grumpy", "happy", "doc"], &["grumpy"], "");
        nodes.push(node(&lab, 4, "sleepy", &["happy"], ""));
        nodes[3].start();
        wait_for_mesh(&nodes);
        let outcome = nodes[0].run(&["node", "revoke", "doc", "--yes"]);
        let output = &outcome
            .assert(0, &["enforced on this node and on: happy\n"])
            .text;
        assert!(output.contains("NOT enforced on: sleepy."), "{output}");
    });
}

#[test]
fn revoked_node_shows_it_on_its_page_and_others_stay_healthy() {
    isolated(|| {
        let lab = new_lab();
        let nodes = start(&lab, &THREE, &["grumpy"], "");
        admin_ok(&nodes[0], &["node", "revoke", "happy"]);
        nodes[1].wait_for_problem("W-MESH-RETURNED", TIMEOUT);
        let request = "GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
        for (node, verdict) in [
            (1, "This node is healthy."),
            (2, "This node is not a member of the cluster."),
        ] {
            until(TIMEOUT, verdict, || {
                let page = browse(&nodes[node], "127.0.0.1:9586", request);
                page.is_ok_and(|(_, body)| body.contains(verdict))
            });
        }
    });
}

#[test]
fn restored_master_does_not_make_a_rejoined_node_report_its_former_identity() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = start(&lab, &["grumpy", "sleepy"], &["grumpy"], "");
        let directory = nodes[0].spec.storage.join("grumpy");
        let master_snapshot = lab.directory.join("master-snapshot");
        nodes.iter_mut().for_each(Node::shut_down);
        copy(&directory, &master_snapshot);
        wipe(&nodes[1]);
        nodes.iter_mut().for_each(Node::start);
        nodes[1].wait_for_problem("E-MESH-NAME-TAKEN", TIMEOUT);
        wait_for_applicant(&nodes[0], "sleepy");
        admin_ok(&nodes[0], &["node", "accept", "sleepy"]);
        wait_for_mesh(&nodes);
        nodes[1].wait_for_no_problem("E-MESH-NAME-TAKEN", TIMEOUT);

        nodes[0].shut_down();
        fs::remove_dir_all(&directory).expect("the storage directory");
        restore_from(&master_snapshot, &nodes[0].spec);
        nodes[0].start();
        wait_for_mesh(&nodes);
        assert_eq!(nodes[1].problem("E-MESH-NAME-TAKEN"), None);
        assert_eq!(nodes[0].problem("E-MESH-IDENTITY"), None);
    });
}

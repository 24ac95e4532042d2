//! A revocation is final: when decisions overlap, when the masters change, and when a disk is full.

use std::fs;
use std::process::Command;
use std::time::Instant;

use hepto_tests::{Filter, Lab, Node, Recipe, isolated_for, until};

use crate::moved::{copy, restore_from};
use crate::page::browse;
use crate::rotate::stop;
use crate::trust::{does, has, has_peer, has_problem, list, order, told, wipe};
use crate::{PROGRAM, SOON, new_lab, seconds};

const THREE: [&str; 3] = ["grumpy", "sleepy", "happy"];

/// A node in home `number`, with the first three homes as anchors.
fn node(lab: &Lab, number: u8, name: &str, masters: &[&str], setting: &str) -> Node {
    let recipe = Recipe {
        masters: masters.iter().map(|it| (*it).to_owned()).collect(),
        anchors: (1..=3).map(|it| format!("2001:db8:77::1:{it}")).collect(),
        ..lab.recipe(number, name)
    };
    let recipe = recipe.with("metrics", "listen = \"127.0.0.1:9586\"");
    lab.node(&lab.home(number), recipe.with("cluster", setting))
}

fn start(lab: &Lab, names: &[&str], masters: &[&str], setting: &str) -> Vec<Node> {
    let numbered = (1..).zip(names);
    let mut nodes: Vec<Node> = numbered
        .map(|(number, name)| node(lab, number, name, masters, setting))
        .collect();
    nodes.iter_mut().for_each(Node::start);
    meet(&nodes);
    nodes
}

fn meet<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    Node::all_meet(&Vec::from_iter(nodes), Instant::now(), 3 * SOON);
}

fn partition<'a>(lab: &'a Lab, nodes: &[Node], cut: &[usize]) -> Vec<Filter<'a>> {
    let others = || (0..nodes.len()).filter(|it| !cut.contains(it));
    let pairs = cut
        .iter()
        .flat_map(|one| others().map(move |other| (*one, other)));
    let apart = |(one, other): (usize, usize)| {
        Filter::apart(&lab.internet, nodes[one].home(), nodes[other].home())
    };
    pairs.map(apart).collect()
}

fn await_revoked<'a>(nodes: impl IntoIterator<Item = &'a Node>, revoked: &[&str]) {
    for node in nodes {
        until(
            4 * SOON,
            &format!("{} has revoked {revoked:?}", node.name()),
            || {
                let list = list(node);
                let is_out = |name: &&str| has(&list, "shut_out", name) && !has_peer(node, name);
                revoked.iter().all(is_out) && list["closed"] == true
            },
        );
    }
}

/// Runs the command that another one has printed.
fn run_printed(node: &Node, output: &str) -> (bool, String) {
    let words = told(output);
    order(node, &Vec::from_iter(words.iter().map(String::as_str)))
}

/// Runs a command that needs no node; returns its standard output.
fn offline(words: &[&str]) -> String {
    let output = Command::new(PROGRAM)
        .args(words)
        .output()
        .expect("it starts");
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn two_revocations_signed_together_both_hold_and_a_replay_is_refused() {
    isolated_for(seconds(180), || {
        let lab = new_lab();
        let key = lab.directory.join("operator.key").display().to_string();
        offline(&["keys", "generate", "operator", "--out", &key]);
        let setting = offline(&["keys", "fingerprint", &key]);
        let nodes = start(
            &lab,
            &["grumpy", "sleepy", "happy", "doc"],
            &["grumpy"],
            setting.trim(),
        );
        let signed = ["sleepy", "happy"].map(|name| {
            let (_, output) = order(&nodes[0], &["node", "revoke", name]);
            offline(&["sign", "--key", &key, "--yes", &told(&output)[3]])
        });
        for text in &signed {
            let (is_done, output) = run_printed(&nodes[0], text);
            assert!(
                is_done && output.contains("enforced on this node and on: doc"),
                "{output}"
            );
        }
        await_revoked([&nodes[0], &nodes[3]], &["sleepy", "happy"]);

        until(SOON, "happy applies", || {
            has(&list(&nodes[0]), "applicants", "happy")
        });
        does(&nodes[0], &["node", "accept", "happy", "--key", &key]);
        meet([&nodes[0], &nodes[2], &nodes[3]]);
        let (is_done, output) = run_printed(&nodes[0], &signed[1]);
        assert!(
            !is_done && output.contains("E-OPERATOR-REFUSED"),
            "{output}"
        );
    });
}

#[test]
fn revocations_and_a_lock_on_both_sides_of_a_partition_all_hold() {
    isolated_for(seconds(240), || {
        let lab = new_lab();
        let nodes = start(
            &lab,
            &["grumpy", "sleepy", "happy", "doc", "dopey"],
            &THREE,
            "",
        );
        let cut = partition(&lab, &nodes, &[1]);
        until(3 * SOON, "grumpy misses sleepy", || {
            list(&nodes[0]).to_string().contains("\"unreached\"")
        });
        let (is_done, output) = order(&nodes[0], &["node", "revoke", "doc", "--yes"]);
        assert!(
            is_done && output.contains("NOT YET enforced on: sleepy."),
            "{output}"
        );
        does(&nodes[1], &["node", "revoke", "dopey"]);
        does(&nodes[1], &["cluster", "lock"]);
        drop(cut);
        await_revoked(&nodes[..3], &["doc", "dopey"]);
        meet(&nodes[..3]);
    });
}

#[test]
fn late_joiner_enforces_the_decisions_of_a_replaced_and_revoked_founder() {
    isolated_for(seconds(240), || {
        let lab = new_lab();
        let mut nodes = start(
            &lab,
            &["grumpy", "happy", "sleepy", "dopey"],
            &["grumpy"],
            "",
        );
        does(&nodes[0], &["node", "revoke", "dopey"]);
        for node in &mut nodes[..3] {
            stop(node);
            let config = fs::read_to_string(&node.config).expect("a config");
            let config = config.replace("masters = [\"grumpy\"]", "masters = [\"happy\"]");
            fs::write(&node.config, config).expect("a config");
            node.start();
        }
        meet(&nodes[..3]);
        let join = |number, name| {
            let mut late = node(&lab, number, name, &["happy"], "");
            late.start();
            until(SOON, "it applies", || {
                has(&list(&nodes[1]), "applicants", name)
            });
            does(&nodes[1], &["node", "accept", name]);
            meet([&nodes[1], &nodes[2], &late]);
            late
        };
        let doc = join(5, "doc");
        await_revoked([&doc], &["dopey"]);
        does(&nodes[1], &["node", "revoke", "grumpy"]);
        let bashful = join(6, "bashful");
        meet([&doc, &bashful]);
        await_revoked([&doc, &bashful], &["dopey", "grumpy"]);
    });
}

#[test]
fn masters_that_revoke_each_other_are_both_out_until_the_third_settles_it() {
    isolated_for(seconds(300), || {
        let lab = new_lab();
        let nodes = start(&lab, &["grumpy", "sleepy", "happy", "doc"], &THREE, "");
        let cut = partition(&lab, &nodes, &[1, 3]);
        does(&nodes[0], &["node", "revoke", "sleepy"]);
        does(&nodes[1], &["node", "revoke", "grumpy"]);
        drop(cut);
        await_revoked(&nodes[2..], &["grumpy", "sleepy"]);
        for node in &nodes[2..] {
            assert!(has_problem(node, "E-MESH-DISPUTE"));
            let fix = list(node)["conflicts"][0]["fix"].to_string();
            assert!(fix.contains("hepto-node node accept grumpy"), "{fix}");
        }
        does(&nodes[2], &["node", "revoke", "sleepy"]);
        until(SOON, "it is settled", || {
            nodes[2..]
                .iter()
                .all(|it| !has_problem(it, "E-MESH-DISPUTE"))
        });
        until(3 * SOON, "grumpy applies", || {
            has(&list(&nodes[2]), "applicants", "grumpy")
        });
        does(&nodes[2], &["node", "accept", "grumpy"]);
        let members = [&nodes[0], &nodes[2], &nodes[3]];
        meet(members);
        await_revoked(members, &["sleepy"]);
        until(SOON, "grumpy knows that it is back", || {
            !has_problem(&nodes[0], "E-MESH-SHUT-OUT")
        });
        let (is_done, output) = order(&nodes[1], &["cluster", "unlock", "--yes"]);
        assert!(!is_done && output.contains("E-OPERATOR-NOT"), "{output}");
    });
}

#[test]
fn revocation_that_cannot_be_stored_fails_and_can_be_repeated() {
    isolated_for(seconds(120), || {
        let lab = new_lab();
        let storage = lab.directory.join("storage1");
        fs::create_dir(&storage).expect("a directory");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=1m,mode=755", "none"])
            .arg(&storage);
        assert!(mount.status().expect("mount").success());
        let mut nodes = start(&lab, &["grumpy", "doc"], &["grumpy"], "");
        stop(&mut nodes[1]);
        let filler = storage.join("filler");
        fs::write(&filler, vec![0; 1 << 20]).expect_err("the disk is full");
        let (is_done, output) = order(&nodes[0], &["node", "revoke", "doc", "--yes"]);
        assert!(!is_done && output.contains("E-OPERATOR-STORE"), "{output}");
        await_revoked(&nodes[..1], &["doc"]);

        fs::remove_file(filler).expect("the file");
        does(&nodes[0], &["node", "revoke", "doc"]);
        nodes[0].crash();
        nodes[0].start();
        until(SOON, "it runs", || nodes[0].status().is_ok());
        await_revoked(&nodes[..1], &["doc"]);
    });
}

#[test]
fn output_names_a_reachable_node_that_does_not_recognize_the_signer() {
    isolated_for(seconds(120), || {
        let lab = new_lab();
        let mut nodes = start(&lab, &["grumpy", "happy", "doc"], &["grumpy"], "");
        nodes.push(node(&lab, 4, "sleepy", &["happy"], ""));
        nodes[3].start();
        meet(&nodes);
        let (is_done, output) = order(&nodes[0], &["node", "revoke", "doc", "--yes"]);
        assert!(
            is_done && output.contains("enforced on this node and on: happy\n"),
            "{output}"
        );
        assert!(output.contains("NOT enforced on: sleepy."), "{output}");
    });
}

#[test]
fn revoked_node_says_so_on_its_page_and_the_others_stay_well() {
    isolated_for(seconds(120), || {
        let lab = new_lab();
        let nodes = start(&lab, &THREE, &["grumpy"], "");
        does(&nodes[0], &["node", "revoke", "happy"]);
        until(SOON, "it has tried to rejoin", || {
            has_problem(&nodes[1], "W-MESH-RETURNED")
        });
        let request = "GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
        for (node, verdict) in [
            (1, "This node is well."),
            (2, "This node is not a member of the cluster."),
        ] {
            until(SOON, verdict, || {
                let page = browse(&nodes[node], "127.0.0.1:9586", request);
                page.is_ok_and(|(_, body)| body.contains(verdict))
            });
        }
    });
}

#[test]
fn restored_master_does_not_make_a_rejoined_node_report_its_former_identity() {
    isolated_for(seconds(180), || {
        let lab = new_lab();
        let mut nodes = start(&lab, &["grumpy", "sleepy"], &["grumpy"], "");
        let (folder, snapshot) = (
            nodes[0].recipe.storage.join("grumpy"),
            lab.directory.join("snapshot"),
        );
        nodes.iter_mut().for_each(stop);
        copy(&folder, &snapshot);
        wipe(&nodes[1]);
        nodes.iter_mut().for_each(Node::start);
        until(SOON, "it is refused", || {
            nodes[1].status().is_ok() && has_problem(&nodes[1], "E-MESH-NAME-TAKEN")
        });
        until(SOON, "it applies", || {
            has(&list(&nodes[0]), "applicants", "sleepy")
        });
        does(&nodes[0], &["node", "accept", "sleepy"]);
        meet(&nodes);
        until(SOON, "the refusal is over", || {
            !has_problem(&nodes[1], "E-MESH-NAME-TAKEN")
        });

        stop(&mut nodes[0]);
        fs::remove_dir_all(&folder).expect("its storage");
        restore_from(&snapshot, &nodes[0].recipe);
        nodes[0].start();
        meet(&nodes);
        assert!(!has_problem(&nodes[1], "E-MESH-NAME-TAKEN"));
        assert!(!has_problem(&nodes[0], "E-MESH-IDENTITY"));
    });
}

//! `master accept`, `master promote` and `master demote`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use hepto_tests::{
    Lab, Node, Outcome, assert_contains, ensure, isolated_for, minutes, until, wait_for_mesh,
    within,
};

use crate::k3s_node::generate_operator_key;
use crate::masters::{cluster_id, wait_for_one_cluster};
use crate::{
    TIMEOUT, add_setting, cluster, entries_with_prefix, got_sigterm, node_path, start_all,
    start_pod, stop_node, wait_for_state,
};

/// Leaves the cluster key only to the first node. Returns it.
fn use_agent_keys(lab: &Lab, nodes: &[Node]) -> String {
    let [from, key] = ["cluster.key", "agent.key"].map(|name| lab.directory.join(name));
    let mut derive = nodes[0].command(&["keys", "derive-agent", "--cluster", &lab.cluster]);
    Outcome::of(derive.arg("--from").arg(&from).arg("--out").arg(&key)).success();
    for node in &nodes[1..] {
        node.edit_config(
            &format!("cluster_key_file = {from:?}"),
            &format!("agent_key_file = {key:?}"),
        );
    }
    fs::read_to_string(from).expect("the key").trim().to_owned()
}

fn arguments(command: &str) -> Vec<&str> {
    ["master"].into_iter().chain(command.split(' ')).collect()
}

fn master(node: &Node, command: &str) -> Outcome {
    node.run(&arguments(command))
}

/// Waits until the candidate lacks only its owner's consent. A node reports its readiness to the
/// others up to a second later than to `status`.
pub fn wait_until_promotable(node: &Node, candidate: &Node) {
    let command = format!("promote {} --dry-run", candidate.name());
    within(TIMEOUT, "only the consent is missing", || {
        let output = master(node, &command).stderr;
        ensure(output.contains("E-MASTERS-CONSENT"), output)
    });
}

/// Kills the command at each line of progress that it has not printed before, until it succeeds.
/// Returns those lines.
fn run_interrupted(node: &Node, command: &str) -> String {
    let mut seen: Vec<String> = Vec::new();
    loop {
        let mut command = node.command(&arguments(command));
        command
            .args(["--yes", "--timeout=90s", "--config"])
            .arg(&node.config);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = node.home().space().spawn(&mut command).expect("spawn");
        let mut lines = BufReader::new(child.stderr.take().expect("a pipe"))
            .lines()
            .map_while(Result::ok);
        // The snapshot has a new name each time.
        let Some(line) =
            lines.find(|line| !seen.contains(line) && !line.starts_with("the snapshot"))
        else {
            assert!(child.wait().expect("wait").success(), "{seen:#?}");
            return seen.join("\n");
        };
        child.kill().expect("kill");
        child.wait().expect("wait");
        assert!(!line.contains("E-MASTERS"), "{line} after {seen:#?}");
        println!("{line}");
        seen.push(line);
    }
}

#[test]
fn masters_change_without_config_edits_and_offline_nodes_follow() {
    isolated_for(minutes(6), || {
        let (lab, mut nodes) = cluster(&["mars", "venus", "pluto", "ceres"]);
        let key = use_agent_keys(&lab, &nodes);
        let has_key = |node: &Node| {
            fs::read_to_string(node_path(node, "masters.json"))
                .is_ok_and(|text| text.contains(&key))
        };
        let (_, recipient) = generate_operator_key(&lab, "operator.key");
        add_setting(&nodes[0], "snapshot", &recipient);
        add_setting(&nodes[0], "k3s", r#"args = ["--disable=metrics-server"]"#);
        start_all(&mut nodes);
        wait_for_mesh(&nodes);
        start_pod(&nodes[1]);
        start_pod(&nodes[2]);
        nodes[0].run(&["cluster", "lock", "--yes"]).success();
        nodes[3].shut_down();
        wait_until_promotable(&nodes[0], &nodes[1]);
        wait_until_promotable(&nodes[0], &nodes[2]);

        master(&nodes[1], "accept --yes").success();
        master(&nodes[1], "promote venus --yes").assert_fails(&["E-MASTERS-AGENT"]);
        master(&nodes[0], "promote venus pluto --yes")
            .assert_fails(&["E-MASTERS-CONSENT", "pluto"]);
        master(&nodes[2], "accept --yes").assert(0, &["hepto-node master promote venus pluto"]);
        master(&nodes[0], "promote venus pluto --dry-run")
            .assert(0, &["SQLite to etcd", "ceres is offline"]);
        assert!(!nodes.iter().any(has_key));
        let steps = run_interrupted(&nodes[0], "promote venus pluto");
        assert_contains(steps, &["snapshot", "key to pluto", "signing", "waiting"]);
        let id = wait_for_one_cluster(&nodes[..3]);
        assert!(has_key(&nodes[2]));
        Outcome::in_space(
            nodes[1].home().space(),
            nodes[1].command(&["config", "show"]).arg(&nodes[1].config),
        )
        .assert(0, &["--disable=metrics-server", "age1"]);

        nodes[0].shut_down();
        master(&nodes[1], "demote pluto --yes").assert_fails(&["E-MASTERS-QUORUM", "mars"]);
        run_interrupted(&nodes[1], "demote mars pluto");
        assert_eq!(cluster_id(&nodes[1]), Some(id));
        until(TIMEOUT, "pluto has deleted the key", || !has_key(&nodes[2]));
        master(&nodes[1], "promote pluto --yes").assert_fails(&["E-MASTERS-CONSENT"]);
        master(&nodes[1], "demote venus --yes").assert_fails(&["E-MASTERS-COUNT"]);
        master(&nodes[1], "snapshot now").success();
        nodes[1].run(&["invite", "juno"]).success();

        // The only master in its config is offline, and no longer one.
        nodes[3].start();
        wait_for_state(&nodes[3], "ready");
        nodes[0].start();
        until(TIMEOUT, "mars has set its data aside", || {
            !entries_with_prefix(&node_path(&nodes[0], "rancher"), "server-until-").is_empty()
        });
        wait_for_state(&nodes[0], "ready");
        assert!(!has_key(&nodes[3]));
        assert!(!nodes.iter().any(|node| got_sigterm(node, "pod")));
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn broken_masters_are_demoted_and_promoted_again() {
    isolated_for(minutes(6), || {
        let (_lab, mut nodes) = crate::masters::cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes);
        let voters = |node: &Node| node.status().unwrap()["voters"].to_string();
        let demote_and_promote = |nodes: &[Node], repair: &dyn Fn()| {
            master(&nodes[0], "demote pluto --yes --timeout=60s").success();
            assert_eq!(voters(&nodes[0]), r#"["mars","venus"]"#);
            repair();
            until(TIMEOUT, "pluto is an agent", || {
                !node_path(&nodes[2], "rancher/server").exists()
            });
            wait_until_promotable(&nodes[0], &nodes[2]);
            master(&nodes[2], "accept --yes").success();
            master(&nodes[0], "promote pluto --yes").success();
            assert_eq!(voters(&nodes[0]), r#"["mars","pluto","venus"]"#);
            assert_eq!(wait_for_one_cluster(nodes), id);
        };

        nodes[2].run(&["pause"]).success();
        demote_and_promote(&nodes, &|| drop(nodes[2].run(&["resume"]).success()));
        nodes[2].shut_down();
        fs::remove_dir_all(node_path(&nodes[2], "rancher/server/db")).unwrap();
        nodes[2].start();
        demote_and_promote(&nodes, &|| {});
        nodes.into_iter().for_each(stop_node);
    });
}

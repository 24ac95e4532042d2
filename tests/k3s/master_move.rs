//! `master move`, with interruptions and the loss of either machine.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStderr, Stdio};

use hepto_lab::LAN;
use hepto_tests::{
    Lab, Machine, Node, Outcome, Webhook, assert_contains, isolated_for, minutes, serve_dns, shell,
    until,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::k3s_node::generate_operator_key;
use crate::master_roles::wait_until_promotable;
use crate::{
    PROGRAM, TIMEOUT, add_setting, entries_with_prefix, got_sigterm, k3s_log, node_path, start_all,
    start_count, start_pod, stop_node, wait_for_pid, wait_for_ready_nodes, wait_for_state,
    with_k3s,
};

const MOVE: [&str; 5] = ["master", "move", "venus", "--yes", "--timeout=60s"];

/// Starts the move, and returns the command with its progress messages.
fn start_move(node: &Node) -> (Child, BufReader<ChildStderr>) {
    let mut command = node.command(&MOVE);
    command.stderr(Stdio::piped());
    let space = node.home().space();
    let mut child = space.spawn(&mut command).expect("start the command");
    let stderr = BufReader::new(child.stderr.take().expect("a pipe"));
    (child, stderr)
}

/// Kills the command at each line that no earlier run has printed, until it prints no new one.
fn interrupt_at_every_step(node: &Node) {
    let mut seen = Vec::new();
    loop {
        let (mut child, stderr) = start_move(node);
        // A snapshot's name differs in each run.
        let mut lines = stderr
            .lines()
            .map_while(Result::ok)
            .map(|line| line.replace(char::is_numeric, ""));
        let line = lines.find(|line| !seen.contains(line));
        child.kill().expect("kill the command");
        child.wait().expect("reap the command");
        let Some(line) = line else { return };
        println!("killed after: {line}");
        assert!(
            !line.contains("[E-") && !line.contains("W-HANDOVER"),
            "{line}"
        );
        seen.push(line);
    }
}

/// Takes over venus beside an agent whose config file still names mars.
fn take_over(lab: &Lab, agent: &Node, key: &Path) {
    let space = agent.home().space();
    lab.serve_dns_roots();
    serve_dns(lab.internet.space(), &["192.168.77.254"]);
    shell(
        space,
        &format!("ip route replace default via 192.168.77.254 dev {LAN}"),
    );
    let master = Machine::new(lab, "next", agent.home().clone()).node("venus");
    let mut command = master.command(&["master", "takeover", "--yes", "--identity"]);
    command.arg(key).arg("--storage").arg(&master.spec.storage);
    command
        .arg("--out")
        .arg(master.config.parent().expect("a directory"));
    Outcome::in_space(space, &mut command).assert(0, &["venus is the master"]);
    assert_contains(
        fs::read_to_string(&master.config).expect("a config"),
        &["recipient"],
    );
    wait_for_state(agent, "ready");
    master.run(&["stop"]).success();
}

#[test]
fn interrupted_move_continues_and_the_new_master_can_be_taken_over() {
    isolated_for(minutes(4), || {
        let lab = Lab::new(PROGRAM);
        let mut nodes = lab.nodes_with(&["mars", "venus", "pluto"], with_k3s);
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        add_setting(&nodes[0], "snapshot", &recipient);
        start_all(&mut nodes);
        let [mars, venus, pluto] = &mut nodes[..] else {
            unreachable!()
        };
        let webhook = Webhook::start(&lab);
        mars.run(&["notify", "add", &webhook.url, "--no-test", "--yes"])
            .success();
        mars.run(&["notify", "senders", ""]).success();
        let pod = start_pod(mars);
        mars.run(&["master", "move", "vesta"])
            .assert_fails(&["E-HANDOVER-NODE"]);
        wait_until_promotable(mars, venus);
        mars.run(&MOVE).assert_fails(&["master accept"]);
        venus.run(&["master", "accept", "--yes"]).success();
        mars.run(&["master", "move", "venus", "--dry-run"])
            .assert(0, &["venus receives"]);

        interrupt_at_every_step(mars);
        mars.run(&MOVE).assert(0, &["venus has replaced mars"]);
        assert_eq!(start_count(venus), 2);
        assert_eq!(wait_for_pid(mars, "pod"), pod);
        assert!(!got_sigterm(mars, "pod"));
        let old_data = entries_with_prefix(&node_path(mars, "rancher"), "server-until-");
        assert_eq!(old_data.len(), 1);
        venus.run(&["notify", "list"]).assert(0, &["webhook"]);

        wait_for_state(pluto, "ready");
        assert!(!node_path(pluto, "rancher/server").exists());

        until(2 * TIMEOUT, "pluto has a snapshot of venus", || {
            !entries_with_prefix(&node_path(pluto, "snapshots"), "venus-").is_empty()
        });
        venus.shut_down();
        take_over(&lab, pluto, &key);
        pluto.shut_down();
        mars.shut_down();
    });
}

#[test]
fn move_succeeds_if_another_run_completes_it_first() {
    isolated_for(minutes(3), || {
        let lab = Lab::new(PROGRAM);
        let mut nodes = lab.nodes_with(&["mars", "venus"], with_k3s);
        start_all(&mut nodes);
        let [mars, venus] = &nodes[..] else {
            unreachable!()
        };
        wait_until_promotable(mars, venus);
        venus.run(&["master", "accept", "--yes"]).success();

        let (mut slow_run, mut stderr) = start_move(mars);
        let pid = Pid::from_raw(slow_run.id().cast_signed());
        let mut lines = (&mut stderr).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with("waiting: ")));
        kill(pid, Signal::SIGSTOP).unwrap();
        mars.run(&MOVE).assert(0, &["venus has replaced mars"]);
        kill(pid, Signal::SIGCONT).unwrap();

        let output = io::read_to_string(stderr).unwrap();
        assert_contains(&output, &["venus has replaced mars"]);
        assert!(slow_run.wait().unwrap().success(), "{output}");
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn new_master_completes_the_move_after_the_old_one_is_lost() {
    isolated_for(minutes(4), || {
        let lab = Lab::new(PROGRAM);
        let mut nodes = lab.nodes_with(&["mars", "venus"], with_k3s);
        start_all(&mut nodes);
        let [mars, venus] = &mut nodes[..] else {
            unreachable!()
        };
        wait_until_promotable(mars, venus);
        venus.run(&["master", "accept", "--yes"]).success();
        mars.run(&["master", "promote", "venus", "--yes"]).success();
        mars.shut_down();
        until(TIMEOUT, "venus resets the cluster", || {
            venus.run(&["master", "recover", "--yes"]).code == 0
        });
        wait_for_state(venus, "ready");
        venus.run(&MOVE).assert(0, &["venus has replaced mars"]);

        mars.start();
        until(2 * TIMEOUT, "mars is an agent", || {
            fs::metadata(node_path(mars, "rancher/server/db")).is_err()
        });
        wait_for_state(mars, "ready");
        assert!(!k3s_log(mars).contains("etcd: joined by"));
        wait_for_ready_nodes(venus, &["mars", "venus"]);
        nodes.into_iter().for_each(stop_node);
    });
}

//! `wait` and `status --watch`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use hepto_tests::{NodeSpec, Outcome, TIMEOUT, isolated, wait_for_mesh};

use crate::new_lab;

#[test]
fn wait_can_start_before_the_node_and_exits_when_a_peer_connects() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes_with(&["mars", "venus"], |spec| NodeSpec {
            anchors: vec!["192.168.77.101".to_owned(), "192.168.77.102".to_owned()],
            ..spec
        });
        let config = nodes[0].config.to_str().expect("a UTF-8 path").to_owned();
        let mut command = nodes[0].command(&["wait", "--for", "mesh", "--config", &config]);
        let mut waiting = nodes[0]
            .home()
            .space()
            .spawn(&mut command)
            .expect("spawn the command");

        nodes[0].start();
        nodes[0].wait_until_running();
        // There is another anchor, so the mesh is not up while this node is alone.
        assert_eq!(waiting.try_wait().expect("the child process exists"), None);
        nodes[0].run(&["wait"]).success();
        let timed_out = nodes[0].run(&["wait", "--for", "mesh", "--timeout", "1s"]);
        timed_out.assert_stderr(3, &["E-WAIT-TIMEOUT"]);

        nodes[1].start();
        wait_for_mesh([&nodes[0], &nodes[1]]);
        assert!(waiting.wait().expect("the child process exists").success());
        let without_k3s = nodes[0].cli(&["wait", "--for", "k3s"]);
        let stderr = String::from_utf8_lossy(&without_k3s.stderr).into_owned();
        assert!(
            stderr.contains("E-WAIT-NO-K3S"),
            "must fail without waiting for the timeout: {stderr}"
        );
    });
}

#[test]
fn watch_without_a_terminal_prints_only_changes() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        nodes[0].start();
        nodes[0].wait_until_running();
        let config = nodes[0].config.to_str().expect("a UTF-8 path").to_owned();
        let mut command = nodes[0].command(&["status", "--watch", "--config", &config]);
        command.stdout(Stdio::piped());
        let mut watch = nodes[0]
            .home()
            .space()
            .spawn(&mut command)
            .expect("spawn the command");
        let mut lines = BufReader::new(watch.stdout.take().expect("a pipe")).lines();
        let mut next = |needle: &str| {
            let mut seen = Vec::new();
            for line in lines.by_ref() {
                let line = line.expect("a string");
                let found = line.contains(needle);
                seen.push(line);
                if found {
                    return seen;
                }
            }
            panic!("output ended without {needle:?}: {seen:?}")
        };
        next("1 of 1 nodes reachable");
        nodes[1].start();
        let seen = next("2 of 2 nodes reachable");
        let reports = seen.iter().filter(|line| line.contains("(master)")).count();
        assert!(reports <= 6, "too many reports: {seen:?}");
        nodes[0].stop(TIMEOUT);
        next("E-NOT-RUNNING");
        watch.kill().expect("the child process exists");
        watch.wait().expect("the child process exists");
    });
}

#[test]
fn non_root_commands_fail_immediately() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let mars = &mut nodes[0];
        mars.start();
        mars.wait_until_running();
        let config = mars.config.to_str().expect("a UTF-8 path");
        let nobody = "--reuid=65534 --regid=65534 --clear-groups";
        for (command, code) in [
            ("status", "E-TARGET-PERMISSION"),
            ("wait --timeout 5m", "E-TARGET-PERMISSION"),
            ("stop", "E-TARGET-PERMISSION"),
            ("reload", "E-TARGET-PERMISSION"),
            ("preflight", "E-PREFLIGHT-ROOT"),
        ] {
            let mut setpriv = Command::new("setpriv");
            setpriv.args(nobody.split(' ')).arg(crate::PROGRAM);
            setpriv.args(command.split(' ')).args(["--config", config]);
            Outcome::in_space(mars.home().space(), &mut setpriv).assert_stderr(77, &[code]);
        }
    });
}

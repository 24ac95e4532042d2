//! What happens at the host's interface while its node runs: it gets other names, a neighbour takes the node's address.

use std::fs;
use std::process::Command;

use hepto_tests::{Home, LAN, Lab, Node, isolated, isolated_for, until};
use serde_json::Value;

use crate::preflight::Trial;
use crate::{SOON, new_lab, seconds};

/// Longer than a first name can be.
const ALTERNATIVE: &str = "the-card-below-the-stairs";

fn ip(home: &Home, words: &str) {
    let mut ip = Command::new("ip");
    let child = home.space().spawn(ip.args(words.split(' ')));
    let ended = child.expect("ip, of iproute2").wait().expect("ours");
    assert!(ended.success(), "ip {words}");
}

/// A node that runs, with all that it needs.
fn running() -> (Lab, Node) {
    let lab = new_lab();
    let home = lab.home(1);
    let mut node = lab.node(&home, lab.recipe(1, "mars"));
    node.start();
    until(SOON, "it is ready", || {
        node.status().is_ok_and(|status| status["ready"] == true)
    });
    (lab, node)
}

/// The problem of this code, as `status` tells it now.
fn problem(node: &Node, code: &str) -> Option<Value> {
    let status = node.status().ok()?;
    let mut problems = status["problems"].as_array()?.iter();
    problems.find(|problem| problem["code"] == code).cloned()
}

fn name_in_config(node: &Node, from: &str, to: &str) {
    let text = fs::read_to_string(&node.config).expect("its config");
    let (from, to) = [from, to]
        .map(|name| format!("interface = {name:?}"))
        .into();
    assert!(text.contains(&from), "{text}");
    fs::write(&node.config, text.replace(&from, &to)).expect("its config");
}

#[test]
fn a_device_that_takes_the_nodes_address_is_named() {
    isolated(|| {
        let (lab, node) = running();
        let address = node
            .recipe
            .uplink
            .iter()
            .find(|it| it.is_ipv4())
            .expect("IPv4");
        let printer = lab.home(2);
        ip(&printer, "link set lan0 address 02:00:00:00:00:07");
        ip(&printer, &format!("address add {address}/24 dev lan0"));
        until(SOON, "status names the device", || {
            let mut ping = Command::new("ping");
            ping.args(format!("-q -c 1 -W 1 -I {address} 192.168.77.99").split(' '));
            let mut ping = printer.space().spawn(&mut ping).expect("ping");
            ping.wait().expect("ours");
            problem(&node, "E-NET-ADDR-DUP").is_some()
        });
        let what = format!(
            "the device 02:00:00:00:00:07 on lan0's network uses this node's address {address}"
        );
        assert_eq!(
            problem(&node, "E-NET-ADDR-DUP").expect("it stands")["what"],
            what
        );
        assert_eq!(node.log().matches(&what).count(), 1, "{}", node.log());
    });
}

#[test]
fn a_renamed_interface_is_followed_and_its_new_name_told() {
    isolated_for(seconds(120), || {
        let (_lab, mut node) = running();
        let home = node.home().clone();
        // A kernel before 6.2 renames no interface that is up.
        ip(&home, "link set lan0 down");
        ip(&home, "link set lan0 name attic0");
        ip(&home, "link set attic0 up");
        until(SOON, "status has the new name", || {
            let told = problem(&node, "W-NET-PARENT-RENAMED");
            told.is_some_and(|problem| {
                let fix = problem["fix"].as_str().unwrap_or_default();
                problem["what"] == "the host's interface lan0 is called attic0 now"
                    && fix.contains("interface = \"attic0\"")
            })
        });
        let status = node.status().expect("it runs");
        assert_eq!(status["network"]["uplink"]["parent"], "attic0");
        until(SOON, "the interface is up again", || {
            node.status().is_ok_and(|status| status["ready"] == true)
        });
        assert_eq!(problem(&node, "W-NET-PARENT-ABSENT"), None);
        assert_eq!(problem(&node, "W-NET-PARENT-DOWN"), None);
        assert!(!node.log().contains("W-NET-DRIFT"), "{}", node.log());

        // A crash is no reason to lose it.
        node.crash();
        node.start();
        until(SOON, "it is ready again", || {
            node.status().is_ok_and(|status| status["ready"] == true)
        });
        assert!(problem(&node, "W-NET-PARENT-RENAMED").is_some());

        name_in_config(&node, LAN, "attic0");
        let reload = node.ask(&["reload", "--wait"]);
        assert!(
            reload.status.success(),
            "{}",
            String::from_utf8_lossy(&reload.stderr)
        );
        until(SOON, "nothing is wrong with the interface", || {
            node.status().is_ok_and(|status| {
                let problems = status["problems"].as_array().cloned().unwrap_or_default();
                let ours = |problem: &&Value| {
                    let code = problem["code"].as_str().unwrap_or_default();
                    code.starts_with("W-NET-PARENT")
                };
                status["ready"] == true && problems.iter().find(ours).is_none()
            })
        });
        assert!(node.stop(SOON).success());
    });
}

#[test]
fn an_alternative_name_does_everywhere() {
    isolated(|| {
        let trial = Trial::new();
        trial.internet();
        let (lab, home) = (&trial.lab, &trial.home);
        let recipe = trial.recipe.clone().with("network", "host_link = true");
        let mut node = lab.node(home, recipe);
        name_in_config(&node, LAN, ALTERNATIVE);
        let config = node.config.to_str().expect("a plain path").to_owned();
        let check = || {
            let mut command = Command::new(crate::PROGRAM);
            command.args(["config", "check", &config]);
            command.stderr(std::process::Stdio::piped());
            command.stdout(std::process::Stdio::piped());
            let child = home.space().spawn(&mut command).expect("it starts");
            let output = child.wait_with_output().expect("ours");
            assert!(output.status.success());
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        assert!(check().contains("W-NET-PARENT-ABSENT"), "{}", check());
        ip(
            home,
            &format!("link property add dev lan0 altname {ALTERNATIVE}"),
        );
        assert!(!check().contains("W-NET"), "{}", check());
        node.start();
        until(SOON, "it is ready", || {
            node.status().is_ok_and(|status| status["ready"] == true)
        });
        let status = node.status().expect("it runs");
        assert_eq!(status["network"]["uplink"]["parent"], ALTERNATIVE);
        assert_eq!(status["network"]["host_link"]["host"][0], "192.168.77.1");
        assert!(node.stop(SOON).success());

        let preflight = node.ask(&["preflight", "--json"]);
        let report: Value = serde_json::from_slice(&preflight.stdout).expect("JSON");
        let findings = report["findings"].as_array().expect("a list");
        let found = |check: &str| {
            let mut of_check = findings.iter().filter(|found| found["check"] == check);
            let first = of_check.next();
            first.unwrap_or_else(|| panic!("no {check} in {report:#}"))
        };
        for check in ["machine.interface", "uplink.make", "uplink.addresses"] {
            assert_eq!(found(check)["level"], "ok", "{report:#}");
        }
    });
}

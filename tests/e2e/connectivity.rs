//! Diagnostics for unreachable nodes: duration, reason and fix.

use std::time::{Duration, Instant};

use hepto_tests::{
    Filter, Lab, Node, NodeSpec, Router, TIMEOUT, assert_contains, ensure, find_by, isolated,
    isolated_for, minutes, wait_for_mesh, within,
};
use serde_json::Value;

use crate::ddns::remove_ipv4;
use crate::new_lab;

/// Time to wait for the reason. A node reports it after retrying for a minute, and may start
/// retrying 13 s after the last packet received.
const REASON_TIMEOUT: Duration = Duration::from_secs(180);

/// Creates a node in home `number`, restricted to `family` if given.
fn node(lab: &Lab, number: u8, name: &str, family: Option<&str>) -> Node {
    let spec = lab.spec(number, name).with_master("mars");
    // Otherwise the nodes would connect through an anchor.
    let node = lab.node(&lab.home(number), spec.with("mesh", "relay = false"));
    match family {
        Some("ipv4") => {
            node.edit_config(&format!(", \"{}/64\"", node.spec.uplink[1]), "");
            node.edit_config(&format!(", \"{}\"", node.spec.gateways[1]), "");
        }
        Some(_) => remove_ipv4(&node),
        None => {}
    }
    node
}

/// Returns the status entry for the unreachable peer `name`.
fn unreachable_peer(node: &Node, name: &str) -> Result<Value, String> {
    let status = node.status()?;
    let found = find_by(&status["mesh"]["unreached"], "name", name);
    found.cloned().ok_or_else(|| status["mesh"].to_string())
}

/// Waits until `node` reports `reason` for `name`, checks that the text status has a line that
/// starts with `prefix`, and returns the fix.
fn wait_for_reason(node: &Node, name: &str, reason: &str, prefix: &str) -> String {
    let what = format!("{} reports {name} as {reason}", node.name());
    let poll = || {
        let found = unreachable_peer(node, name)?;
        ensure(found["reason"] == reason, found)
    };
    within(REASON_TIMEOUT, &what, poll);
    let text = node.run(&["status"]).stdout;
    let mut lines = text.lines().map(str::trim);
    let found = lines.any(|line| line.starts_with(prefix) && line.contains(name));
    assert!(found, "no {prefix} for {name}:\n{text}");
    lines.next().expect("the fix on the next line").to_owned()
}

fn check_exit_code(node: &Node) -> Option<i32> {
    node.cli(&["status", "--check"]).status.code()
}

#[test]
fn unreachable_peer_has_a_reason_and_downtime_survives_restart() {
    isolated_for(minutes(4), || {
        let start = Instant::now();
        let lab = new_lab();
        let mut nodes = [
            node(&lab, 1, "mars", None),
            node(&lab, 2, "venus", Some("ipv4")),
            node(&lab, 3, "pluto", Some("ipv6")),
            node(&lab, 4, "ceres", None),
            node(&lab, 5, "eris", None),
        ];
        nodes.iter_mut().for_each(Node::start);
        let [mars, venus, pluto, ceres, eris] = &mut nodes;
        wait_for_mesh([&*mars, &*venus, &*ceres, &*eris]);
        wait_for_mesh([&*mars, &*pluto, &*ceres, &*eris]);
        let _closed = Filter::partition(&lab.internet, venus.home(), ceres.home());
        eris.shut_down();

        let fix = wait_for_reason(venus, "ceres", "closed", "problem  [W-MESH-CLOSED]");
        assert!(fix.contains("mars") && fix.contains("51820"), "{fix}");
        let fix = wait_for_reason(
            venus,
            "pluto",
            "no-common-family",
            "problem  [W-MESH-FAMILY]",
        );
        assert_contains(&fix, &["this node IPv6", "pluto IPv4"]);
        assert_eq!(
            unreachable_peer(venus, "pluto").expect("pluto is unreachable")["relay_off"],
            "mars"
        );
        wait_for_reason(venus, "eris", "silent", "hint     [W-MESH-SILENT]");
        assert_eq!(check_exit_code(venus), Some(4));
        // A node that is merely offline does not fail the check.
        wait_for_reason(mars, "eris", "silent", "hint     [W-MESH-SILENT]");
        assert_eq!(check_exit_code(mars), Some(0));

        let downtime =
            |node: &Node| unreachable_peer(node, "eris").map(|eris| eris["for_s"].as_u64());
        let before = downtime(venus).expect("eris is offline").expect("a number");
        let max_downtime = start.elapsed().as_secs() + 1;
        assert!((60..=max_downtime).contains(&before), "{before}");
        venus.shut_down();
        venus.start();
        let (after, _) = within(TIMEOUT, "venus lists eris", || downtime(venus));
        assert!(after >= Some(before), "{after:?} after {before}");
        // The uplink is not up immediately.
        within(TIMEOUT, "venus retries", || {
            let eris = unreachable_peer(venus, "eris")?;
            let is_retrying = eris["reason"] == "asked";
            ensure(is_retrying, eris)
        });
    });
}

#[test]
fn wait_ignores_an_anchor_of_the_other_address_family() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = [
            node(&lab, 1, "mars", Some("ipv4")),
            node(&lab, 2, "venus", Some("ipv4")),
        ];
        // mars is an anchor itself; the other anchor is IPv6-only.
        for node in &nodes {
            node.edit_config("\"2001:db8:77::1:1\"]", "\"2001:db8:77::1:3\"]");
        }
        nodes[1].edit_config("\"192.168.77.101\", ", "");
        nodes.iter_mut().for_each(Node::start);
        let [mars, venus] = &nodes;
        let wait = |node: &Node| node.run(&["wait", "--for", "mesh", "--timeout", "60s"]);
        assert_eq!(wait(mars).assert(0, &[]).stderr, "");
        wait(venus).assert_stderr(1, &["E-MESH-ANCHOR-FAMILY", "cluster.anchors"]);
        assert_eq!(
            (check_exit_code(mars), check_exit_code(venus)),
            (Some(0), Some(4))
        );
        let text = mars.run(&["status"]).stdout;
        assert!(text.contains("is not asked: it has IPv6 alone"), "{text}");
        assert!(!text.contains("E-MESH"), "{text}");
    });
}

#[test]
fn blocked_udp_is_distinguished_from_offline_anchors() {
    isolated(|| {
        let lab = new_lab();
        // No node runs in the anchor's home; only the hop count matters.
        let (far, _home) = Router::create(&lab, 3);
        let anchor = far.spec(&lab, "mars").uplink[1].to_string();
        let mut nodes = [(2, "venus"), (4, "pluto")].map(|(number, name)| {
            let (router, home) = Router::create(&lab, number);
            let spec = NodeSpec {
                master: "mars".to_owned(),
                anchors: vec![anchor.clone()],
                ..router.spec(&lab, name)
            };
            if name == "venus" {
                router.block_udp();
            }
            (lab.node(&home, spec), router)
        });
        nodes.iter_mut().for_each(|(node, _)| node.start());
        let [(venus, _), (pluto, _)] = &nodes;
        let udp = venus.wait_for_problem("E-MESH-UDP", 2 * TIMEOUT);
        let what = udp["what"].as_str().expect("a string");
        assert!(what.contains("beyond the router 2001:db8:2::fe"), "{what}");
        let anchors = venus.problem("E-MESH-ANCHORS");
        assert_eq!(anchors, None, "the anchors are not blamed");
        let open = || {
            let found = pluto.wait_for_problem("E-MESH-ANCHORS", TIMEOUT);
            let what = found["what"].as_str().expect("a string");
            let is_open =
                what.ends_with("outgoing UDP works, so this home's connection is not the cause");
            ensure(is_open, what)
        };
        within(TIMEOUT, "pluto rules out its own uplink", open);
        assert_eq!(
            (check_exit_code(venus), check_exit_code(pluto)),
            (Some(4), Some(4))
        );
        // Preflight reports it too.
        let preflight = venus.run(&["preflight"]).stdout;
        assert!(preflight.contains("[W-PREFLIGHT-UDP]"), "{preflight}");
    });
}

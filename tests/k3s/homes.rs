//! Node labels for homes (zones) and round-trip times.

use std::io::{Read, Write};
use std::net::TcpStream;

use hepto_tests::{Lab, Node, NodeSpec, Router, isolated_for, until, within};
use serde_json::Value;

use crate::common::ZONE;
use crate::{PROGRAM, TIMEOUT, k3s, k3s_log, stop_node, wait_for_state, with_k3s};

/// The address of the status page, in each home.
const PAGE: &str = "127.0.0.1:9586";

/// Waits until `status --json` reports this zone for the node itself.
pub(crate) fn wait_for_zone(node: &Node, zone: &str) {
    let what = format!("{} is in zone {zone}", node.name());
    within(TIMEOUT, &what, || {
        let k3s = k3s(node)?;
        let is_reported = k3s["zones"][node.name()] == zone;
        is_reported.then_some(()).ok_or(k3s.to_string())
    });
}

/// Fetches the node's status page.
fn page(node: &Node) -> String {
    let fetch = || {
        let mut stream = TcpStream::connect(PAGE)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("GET / HTTP/1.1\r\nHost: {PAGE}\r\n\r\n").as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text).map(|_| text)
    };
    let response = node.home().space().run(fetch);
    let response = response.expect("enter the home's namespace");
    response.expect("the page")
}

/// Returns the labels of a node, queried on `master`.
fn labels(master: &Node, name: &str) -> Result<Value, String> {
    let list = master
        .cli(&["kubectl", "get", "nodes", "-o", "json"])
        .stdout;
    let list: Value = serde_json::from_slice(&list).map_err(|error| error.to_string())?;
    let mut nodes = list["items"].as_array().into_iter().flatten();
    let node = nodes.find(|node| node["metadata"]["name"] == name);
    Ok(node.ok_or("node not found")?["metadata"]["labels"].clone())
}

#[test]
fn zone_appears_in_status_and_on_the_page() {
    isolated_for(4 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let node = |(number, name): (u8, &str)| {
            let spec = NodeSpec {
                master: "mars".to_owned(),
                ..lab.spec(number, name)
            };
            let spec = with_k3s(spec).with("metrics", &format!("listen = {PAGE:?}"));
            lab.node(&lab.home(number), spec)
        };
        let mut nodes = [(1, "mars"), (2, "venus")].map(node);
        for node in &mut nodes {
            node.start();
            wait_for_state(node, "ready");
            // Both are on one network, and its zone is named after the oldest node.
            wait_for_zone(node, "mars");
        }
        until(TIMEOUT, "the assignment is recorded as an Event", || {
            k3s_log(&nodes[0]).contains("Event ZoneAssigned for venus")
        });
        // These zones are not node names, so a match in the text can only be the zone.
        for (node, zone) in nodes.iter().zip(["cellar", "attic"]) {
            let label = format!("{ZONE}={zone}");
            let command = ["label", "node", node.name(), &label, "--overwrite"];
            nodes[0].kubectl(&command).expect("kubectl label");
            wait_for_zone(node, zone);
            let status = String::from_utf8(node.cli(&["status"]).stdout).expect("UTF-8");
            assert!(status.contains(zone), "{status}");
            within(TIMEOUT, "the page shows the zone", || {
                let page = page(node);
                page.contains(zone).then_some(()).ok_or(page)
            });
        }
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn nodes_of_a_home_share_a_zone_and_a_disconnected_master_is_excluded() {
    isolated_for(10 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let (near, near_home) = Router::create(&lab, 2);
        let (far, far_home) = Router::create(&lab, 3);
        let node = |home, spec: NodeSpec| {
            let master = "mars".to_owned();
            lab.node(home, with_k3s(NodeSpec { master, ..spec }))
        };
        let attic = format!("args = [\"--node-label={ZONE}=attic\"]");
        let mut nodes = [
            node(&lab.home(1), lab.spec(1, "mars")),
            node(&near_home, near.spec(&lab, "venus")),
            node(&near_home, near.second_spec(&lab, "ceres")),
            lab.node(
                &far_home,
                with_k3s(NodeSpec {
                    master: "mars".to_owned(),
                    ..far.spec(&lab, "pluto")
                })
                .with("k3s", &attic),
            ),
        ];
        nodes.iter_mut().for_each(Node::start);
        for node in &nodes {
            wait_for_state(node, "ready");
        }
        let master = &nodes[0];
        let zones = || {
            let zone = |name| Ok::<_, String>(labels(master, name)?[ZONE].clone());
            let zones = [
                zone("mars")?,
                zone("venus")?,
                zone("ceres")?,
                zone("pluto")?,
            ];
            let [mars, venus, ceres, pluto] = &zones;
            let are_correct =
                mars == "mars" && pluto == "attic" && (venus == "venus" || venus == "ceres");
            (are_correct && venus == ceres)
                .then_some(())
                .ok_or(format!("{zones:?}"))
        };
        within(TIMEOUT, "each home has its zone", zones);
        let measured = |node: &str, other: &str| {
            let labels = labels(master, node)?;
            let label = &labels[format!("round-trip-ms.hepto-node/{other}")];
            let number = label.as_str().and_then(|label| label.parse::<u32>().ok());
            number.ok_or(format!("{node}: {labels}"))
        };
        for (node, other) in [("mars", "venus"), ("venus", "pluto")] {
            let what = format!("{node} reports its round-trip time to {other}");
            within(4 * TIMEOUT, &what, || measured(node, other));
            assert_eq!(measured(node, node), Ok(0));
        }
        let check_counted = |expected: bool| {
            let labels = labels(master, "mars")?;
            let label = &labels["node.kubernetes.io/exclude-disruption"];
            let is_correct = label.is_null() == expected;
            is_correct.then_some(()).ok_or(labels.to_string())
        };
        check_counted(true).expect("a connected master counts");
        lab.internet
            .cut(master.home())
            .expect("disconnect the home");
        let what = "a disconnected master is excluded from disruption checks";
        within(3 * TIMEOUT, what, || check_counted(false));
        lab.internet
            .heal(master.home())
            .expect("reconnect the home");
        within(3 * TIMEOUT, "it counts again", || check_counted(true));
        zones().expect("the zones are unchanged");
        nodes.into_iter().for_each(stop_node);
    });
}

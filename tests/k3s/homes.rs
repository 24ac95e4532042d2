//! Node labels for homes (zones) and round-trip times.

use hepto_tests::{Lab, Node, Router, ensure, isolated, isolated_for, minutes, until, within};
use serde_json::Value;

use crate::k3s_node::ZONE;
use crate::{
    METRICS, PAIR, PROGRAM, TIMEOUT, fetch, k3s_log, start_all, start_ready, stop_node, with_k3s,
};

/// Waits until `status --json` reports this zone for the node itself.
fn wait_for_zone(node: &Node, zone: &str) {
    node.wait_for_field(&format!("/k3s/zones/{}", node.name()), zone);
}

/// Labels `node` with a zone, and waits until it reports that zone.
pub(crate) fn set_zone(master: &Node, node: &Node, zone: &str) {
    let label = format!("{ZONE}={zone}");
    let command = ["label", "node", node.name(), &label, "--overwrite"];
    master.kubectl(&command).expect("kubectl label");
    wait_for_zone(node, zone);
}

/// Returns the labels of a node, queried on `master`.
fn labels(master: &Node, name: &str) -> Result<Value, String> {
    let list = master.kubectl(&["get", "nodes", "-o", "json"])?;
    let list: Value = serde_json::from_str(&list).map_err(|error| error.to_string())?;
    let mut nodes = list["items"].as_array().into_iter().flatten();
    let node = nodes.find(|node| node["metadata"]["name"] == name);
    Ok(node.ok_or("node not found")?["metadata"]["labels"].clone())
}

#[test]
fn zone_appears_in_status_and_on_the_page() {
    isolated(|| {
        let lab = Lab::new(PROGRAM);
        let listen = format!("listen = {METRICS:?}");
        let mut nodes = lab.nodes_with(&PAIR, |spec| with_k3s(spec).with("metrics", &listen));
        for node in &mut nodes {
            start_ready(node);
            // Both are on one network, and its zone is named after the oldest node.
            wait_for_zone(node, "mars");
        }
        until(TIMEOUT, "the assignment is recorded as an Event", || {
            k3s_log(&nodes[0]).contains("Event ZoneAssigned for venus")
        });
        // These zones are not node names, so a match in the text can only be the zone.
        for (node, zone) in nodes.iter().zip(["cellar", "attic"]) {
            set_zone(&nodes[0], node, zone);
            let status = String::from_utf8(node.cli(&["status"]).stdout).expect("UTF-8");
            assert!(status.contains(zone), "{status}");
            within(TIMEOUT, "the page shows the zone", || {
                let page = fetch(node, "/");
                if page.contains(zone) {
                    Ok(())
                } else {
                    Err(page)
                }
            });
        }
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn nodes_of_a_home_share_a_zone_and_a_disconnected_master_is_excluded() {
    isolated_for(minutes(4), || {
        let lab = Lab::new(PROGRAM);
        let (near, near_home) = Router::create(&lab, 2);
        let (far, far_home) = Router::create(&lab, 3);
        let agent = |spec| with_k3s(spec).with_master("mars");
        let attic = format!("args = [\"--node-label={ZONE}=attic\"]");
        let mut nodes = [
            lab.node(&lab.home(1), with_k3s(lab.spec(1, "mars"))),
            lab.node(&near_home, agent(near.spec(&lab, "venus"))),
            lab.node(&near_home, agent(near.second_spec(&lab, "ceres"))),
            lab.node(
                &far_home,
                agent(far.spec(&lab, "pluto")).with("k3s", &attic),
            ),
        ];
        start_all(&mut nodes);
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
            ensure(are_correct && venus == ceres, format!("{zones:?}"))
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
            if is_correct {
                Ok(())
            } else {
                Err(labels.to_string())
            }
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

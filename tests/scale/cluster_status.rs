//! `cluster status` in a large cluster, with and without an offline node.

use hepto_tests::{Lab, Node, isolated_for, until};

use crate::cost::{self, Cost};
use crate::mesh::start_in_batches;
use crate::{TIMEOUT, program};

/// Counts the nodes in a state.
fn count(node: &Node, state: &str) -> usize {
    let status = node
        .run(&["cluster", "status", "--json"])
        .json("cluster-status");
    let nodes = status["nodes"].as_array().expect("nodes").iter();
    nodes
        .filter(|node| node["state"] == state && node["summary"].is_object())
        .count()
}

fn measure(node: &Node, online: usize) -> Cost {
    // A node reuses the result of a query for one second.
    std::thread::sleep(std::time::Duration::from_millis(1100));
    let cost = cost::measure(Some(node), &mut node.command(&["cluster", "status"]));
    assert_eq!(count(node, "online"), online);
    cost
}

fn costs(number: usize) -> [Cost; 3] {
    let lab = Lab::new(&program());
    let names: Vec<_> = (1..=number).map(|number| format!("n{number}")).collect();
    let mut nodes = lab.nodes(&names.iter().map(String::as_str).collect::<Vec<_>>());
    start_in_batches(&mut nodes);
    // Every node sends its first summary to all others.
    std::thread::sleep(std::time::Duration::from_secs(45));
    let node = &nodes[0];
    let online = measure(node, number);
    lab.internet
        .cut(nodes[1].home())
        .expect("disconnect the home");
    let unresponsive = measure(node, number - 1);
    until(TIMEOUT, "the session ends", || count(node, "offline") == 1);
    [online, unresponsive, measure(node, number - 1)]
}

#[test]
fn query() {
    isolated_for(4 * TIMEOUT, || {
        let [typical, large] = [costs(5), costs(50)];
        let cases = [
            "all nodes online",
            "one has just gone offline",
            "one is known to be offline",
        ];
        for (index, case) in cases.iter().enumerate() {
            let what = format!("`cluster status`, {case}");
            cost::row(
                &what,
                ("5 nodes", typical[index]),
                ("50 nodes", large[index]),
            );
        }
    });
}

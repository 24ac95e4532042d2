//! A full mesh of real nodes, and a node with many pod routes.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Lab, Node, isolated_for, until, within};

use crate::cost::{self, Cost};
use crate::{TIMEOUT, program};

/// Duration of each measurement.
const OBSERVATION: Duration = Duration::from_secs(60);

/// Waits until each node reaches `number` nodes, including itself.
fn wait_reachable(nodes: &[Node], number: usize) {
    for node in nodes {
        within(TIMEOUT, "it reaches all others", || {
            let reached = node.status()?["mesh"]["reachable"].as_u64().unwrap_or(0);
            if reached == number as u64 {
                Ok(())
            } else {
                Err(format!("{} reaches {reached} of {number}", node.name()))
            }
        });
    }
}

/// All nodes share a few CPUs, which a simultaneous start would overload.
pub fn start_in_batches(nodes: &mut [Node]) {
    for first in (0..nodes.len()).step_by(10) {
        let started = nodes.len().min(first + 10);
        nodes[first..started].iter_mut().for_each(Node::start);
        wait_reachable(&nodes[..started], started);
    }
}

/// Returns the average cost per node while `work` runs.
fn average_cost(nodes: &[Node], work: impl FnOnce()) -> Cost {
    let cpu_time = || nodes.iter().map(cost::cpu_time).sum::<Duration>();
    let before = cpu_time();
    work();
    let memory: u64 = nodes.iter().map(|node| node.memory().resident).sum();
    Cost {
        time: (cpu_time() - before) / nodes.len() as u32,
        memory: memory / nodes.len() as u64,
    }
}

/// Returns the cost of the last node's first minute, of that minute for each other node, and of an
/// idle minute afterwards.
fn mesh(number: usize) -> [Cost; 3] {
    let lab = Lab::new(&program());
    let names: Vec<String> = (1..=number).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut nodes = lab.nodes(&names);
    let (newcomer, members) = nodes.split_last_mut().expect("nodes");
    start_in_batches(members);
    thread::sleep(OBSERVATION / 3);
    // No status queries during the measurement: each response lists all nodes.
    let members_cost = average_cost(members, || {
        newcomer.start();
        thread::sleep(OBSERVATION);
    });
    let start = Cost {
        time: cost::cpu_time(newcomer),
        memory: newcomer.memory().resident,
    };
    let reached = newcomer.status().expect("node is running")["mesh"]["reachable"].clone();
    assert_eq!(reached, number, "the new node has connected to all others");
    wait_reachable(&nodes, number);
    [
        start,
        members_cost,
        average_cost(&nodes, || thread::sleep(OBSERVATION)),
    ]
}

#[test]
fn nodes() {
    isolated_for(4 * TIMEOUT, || {
        let [typical, large] = [mesh(10), mesh(100)];
        let sizes = ["10 nodes", "100 nodes"];
        let what = [
            "a new node's first minute, connecting to all others (CPU time)",
            "each other node in that minute (CPU time)",
            "an idle minute (CPU time)",
        ];
        for (index, what) in what.iter().enumerate() {
            cost::row(what, (sizes[0], typical[index]), (sizes[1], large[index]));
        }
    });
}

#[test]
fn routes() {
    isolated_for(2 * TIMEOUT, || {
        let lab = Lab::new(&program());
        let mut nodes = lab.nodes(&["mars", "venus"]);
        nodes.iter_mut().for_each(Node::start);
        Node::wait_for_mesh(&[&nodes[0], &nodes[1]], Instant::now(), TIMEOUT);
        let add_routes = |node: &Node, other: &Node, number: usize| {
            let gateway = other.overlay()[0];
            let route = |number: usize| {
                let third = number / 4;
                let fourth = number % 4 * 64;
                format!("route add 10.42.{third}.{fourth}/26 via {gateway} dev hepto0\n")
            };
            let file = lab.directory.join("routes");
            fs::write(&file, (0..number).map(route).collect::<String>()).expect("a file");
            let file = file.display().to_string();
            let before = cost::cpu_time(node);
            node.exec_net(&["ip", "-batch", &file]).expect("routes");
            until(TIMEOUT, "the tunnel has them", || {
                let allowed_ips = node.exec_net(&["wg", "show", "hepto0", "allowed-ips"]);
                allowed_ips.is_ok_and(|allowed_ips| allowed_ips.matches("/26").count() == number)
            });
            Cost {
                time: cost::cpu_time(node) - before,
                memory: node.memory().resident,
            }
        };
        let typical = add_routes(&nodes[0], &nodes[1], 100);
        let large = add_routes(&nodes[1], &nodes[0], 1_000);
        cost::row(
            "pod routes added by flannel (CPU time)",
            ("100 routes", typical),
            ("1,000 routes", large),
        );
    });
}

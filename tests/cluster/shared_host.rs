//! Two clusters on one host, with the same node name and the same pod network.

use hepto_tests::{Inventory, Node, NodeSpec, ensure};

use crate::TIMEOUT;
use crate::check::{retry_or_panic, wait_for};
use crate::cluster::{Cluster, install_images, ready_nodes, with_k3s};
use crate::node::{k3s_log_tail, stop};
use crate::pods::{self, PORT};
use crate::report::Report;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars"]);
    let home = cluster.master().home().clone();
    let before = Inventory::of(&home);
    let spec = NodeSpec {
        cluster: format!("{}b", cluster.lab.cluster),
        overlay_key: cluster
            .lab
            .secret("other.key", "An0therKeyAn0therKeyAn0therKey03"),
        anchors: vec!["192.168.77.104".to_owned()],
        ..cluster.lab.spec(4, "mars")
    };
    let second = cluster
        .lab
        .node(&home, with_k3s(spec).with("mesh", "port = 51821"));
    install_images(&second);
    cluster.nodes.push(second);
    cluster.nodes.iter_mut().for_each(Node::start);
    for node in &cluster.nodes {
        retry_or_panic("both are Ready", || {
            let ready = ready_nodes(node)?;
            if ready == ["mars"] {
                Ok(())
            } else {
                Err(format!("Ready nodes: {ready:?}\n{}", k3s_log_tail(node)))
            }
        });
        pods::create(node, &[pods::pod("mars", Some(8081))]);
    }
    let pod_states: Vec<_> = cluster.nodes.iter().map(wait_for_pod).collect();
    report.check(
        "each runs a pod, with the same hostPort and in the same pod network",
        || {
            for node in &cluster.nodes {
                for address in pods::addresses(node, "mars")? {
                    pods::request(node, "mars", address, PORT)?;
                }
            }
            Ok(format!(
                "{:?} and {:?}",
                pod_states[0][0].addresses, pod_states[1][0].addresses
            ))
        },
    );
    report.check("each sees only its own processes and cgroups", || {
        for node in &cluster.nodes {
            let seen = pods::count_serving(node)?;
            if seen != 1 {
                return Err(format!("{} sees {seen} pods that serve", node.spec.cluster));
            }
        }
        Ok("one pod each".to_owned())
    });
    let survivor = cluster.nodes.pop().expect("the second");
    report.check(
        "stopping one does not affect the other: 0 pod restarts",
        || {
            stop(&mut cluster.nodes[0])?;
            wait_for(|| {
                let now = pods::list(&survivor)?;
                ensure(now == pod_states[1], format!("{now:?}"))
            })?;
            pods::exec(&survivor, "mars", &["echo", "127.0.0.1"])
        },
    );
    let mut survivor = survivor;
    report.check("nothing is left after both have stopped", || {
        let status = survivor.stop(TIMEOUT);
        let left = Inventory::of(&home).added_since(&before);
        if status.success() && left.is_empty() {
            Ok("exit code 0".to_owned())
        } else {
            Err(format!("{status}: {}", left.join("\n")))
        }
    });
}

/// Waits until the node's pod is running.
fn wait_for_pod(node: &Node) -> Vec<pods::PodState> {
    let poll = || {
        let pod_states = pods::list(node)?;
        let runs = pod_states
            .iter()
            .all(|pod_state| pod_state.addresses.len() == 2)
            && pod_states.len() == 1;
        if runs {
            Ok(pod_states)
        } else {
            Err(k3s_log_tail(node))
        }
    };
    retry_or_panic("the pod runs", poll).0
}

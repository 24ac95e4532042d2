//! Several masters in separate homes form one cluster, in any start order and with any one home
//! offline.

use std::fs;

use hepto_tests::{Lab, Node, NodeSpec, ensure, isolated, isolated_for, minutes, until, within};
use serde_json::Value;

use crate::k3s_node::ready_nodes;
use crate::{
    PROGRAM, TIMEOUT, add_setting, entries_with_prefix, got_sigterm, inject_faults, k3s, k3s_log,
    node_path, request_reload, start_all, start_count, start_pod, start_ready, stop_node,
    wait_all_exited, wait_for_detail, wait_for_pid, wait_for_problem_with, wait_for_ready_nodes,
    wait_for_state, with_k3s,
};

const MASTERS: [&str; 3] = ["mars", "venus", "pluto"];

/// Creates three masters and the given agents without starting them.
pub(crate) fn cluster(agents: &[&str]) -> (Lab, Vec<Node>) {
    let lab = Lab::new(PROGRAM);
    // Every master is an anchor, so that they find each other in any start order.
    let anchors = ["2001:db8:77::1:1", "2001:db8:77::1:2", "2001:db8:77::1:3"];
    let nodes = lab.nodes_with(&[&MASTERS, agents].concat(), |spec| NodeSpec {
        masters: MASTERS.map(str::to_owned).to_vec(),
        anchors: anchors.map(str::to_owned).to_vec(),
        ..with_k3s(spec)
    });
    (lab, nodes)
}

/// Reads the etcd cluster ID from a master's datastore.
pub(crate) fn cluster_id(master: &Node) -> Option<String> {
    let path = node_path(master, "rancher/server/db/etcd/member/wal/stand-in.json");
    let state: Value = serde_json::from_str(&fs::read_to_string(&path).ok()?).ok()?;
    Some(state["cluster"].as_str()?.to_owned())
}

/// Waits until all masters are ready and in one cluster, and returns its ID.
pub(crate) fn wait_for_one_cluster(masters: &[Node]) -> String {
    // A node that is being promoted is still ready as an agent, and has no datastore yet.
    let poll = || {
        let mut ids: Vec<Option<String>> = masters.iter().map(cluster_id).collect();
        for master in masters {
            wait_for_state(master, "ready");
        }
        ids.extend(masters.iter().map(cluster_id));
        match &ids[0] {
            Some(id) if ids.iter().all(|other| *other == ids[0]) => Ok(id.clone()),
            _ => Err(format!("{ids:?}")),
        }
    };
    within(4 * TIMEOUT, "the masters are in one cluster", poll).0
}

#[test]
fn first_master_creates_the_cluster_once_all_three_are_online() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        // A master that cannot know whether a cluster exists does not create one.
        nodes[0].start();
        wait_for_detail(&nodes[0], &["venus, pluto"]);
        nodes[1].start();
        wait_for_detail(&nodes[0], &["waiting for pluto"]);
        wait_for_detail(&nodes[1], &["mars, the first master"]);
        // The slow unpacking happens during the wait.
        until(TIMEOUT, "k3s has unpacked itself", || {
            let is_unpacked = |node: &Node| node_path(node, "rancher/data/current").is_symlink();
            nodes[..2].iter().all(is_unpacked)
        });
        assert_eq!((start_count(&nodes[0]), start_count(&nodes[1])), (0, 0));
        nodes[2].start();
        nodes[3].start();
        wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        let all = ["ceres", "mars", "pluto", "venus"];
        for master in &nodes[..3] {
            wait_for_ready_nodes(master, &all);
        }
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn single_master_grows_to_three_while_pods_keep_running() {
    isolated_for(minutes(3), || {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        set_masters(&nodes, &["mars"]);
        start_all(&mut nodes);
        let pods: Vec<u32> = nodes.iter().map(start_pod).collect();
        // Without etcd, no other node can take over its data.
        set_masters(&nodes[..1], &["venus"]);
        nodes[0].run(&["reload"]).assert_fails(&["E-K3S-DATASTORE"]);
        set_masters(&nodes, &MASTERS);
        nodes.iter().for_each(request_reload);
        until(2 * TIMEOUT, "mars has an etcd", || {
            k3s_log(&nodes[0]).contains("took over the nodes of SQLite")
        });
        wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        wait_for_ready_nodes(&nodes[2], &["ceres", "mars", "pluto", "venus"]);
        let after: Vec<u32> = nodes.iter().map(|node| wait_for_pid(node, "pod")).collect();
        assert_eq!(pods, after);
        assert!(!nodes.iter().any(|node| got_sigterm(node, "pod")));
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn any_master_can_go_offline_and_return() {
    isolated_for(minutes(6), || {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        // Stop the first master, through which the agent joined.
        nodes[0].shut_down();
        wait_for_state(&nodes[1], "ready");
        // The agent starts through the other masters.
        nodes[3].shut_down();
        start_ready(&mut nodes[3]);
        until(TIMEOUT, "the others list it", || {
            ready_nodes(&nodes[2]).contains(&"ceres".to_owned())
        });
        // Without a quorum no master is ready, and none creates a new cluster.
        nodes[1].shut_down();
        nodes[2].wait_for_field("/k3s/ready", false);
        for node in &nodes[2..] {
            wait_for_problem_with(node, "W-K3S-QUORUM", "what", &["mars, venus"]);
        }
        nodes[0].start();
        nodes[1].start();
        assert_eq!(wait_for_one_cluster(&nodes[..3]), id);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn all_masters_restart_at_once() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes);
        for node in &mut nodes {
            node.shut_down();
        }
        wait_all_exited();
        nodes.iter_mut().rev().for_each(Node::start);
        assert_eq!(wait_for_one_cluster(&nodes), id);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn first_master_rejoins_after_losing_its_disk() {
    isolated_for(minutes(3), || {
        let (_lab, mut nodes) = cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes);
        for node in &mut nodes {
            node.shut_down();
        }
        for lost in ["rancher", "etc-rancher"] {
            fs::remove_dir_all(node_path(&nodes[0], lost)).expect("k3s's data");
        }
        // The other masters have the cluster, but are offline.
        nodes[0].start();
        wait_for_detail(&nodes[0], &["start pluto, venus"]);
        nodes[1].start();
        nodes[2].start();
        // It rejoins etcd by itself, but its node password is lost too.
        let fix = "-n kube-system delete secret mars.node-password.k3s";
        wait_for_problem_with(&nodes[0], "W-K3S-PASSWORD", "fix", &[fix]);
        let arguments: Vec<_> = fix.split(' ').collect();
        nodes[1].kubectl(&arguments).unwrap();
        assert_eq!(wait_for_one_cluster(&nodes), id);
        assert!(k3s_log(&nodes[0]).contains("etcd: joined by"));
        nodes.into_iter().for_each(stop_node);
    });
}

/// Writes a new list of masters to the configs, without reloading.
fn set_masters(nodes: &[Node], masters: &[&str]) {
    for node in nodes {
        let text = fs::read_to_string(&node.config).expect("a config file");
        let mut lines = text.lines();
        let before = lines.find(|line| line.starts_with("master"));
        let now = match masters {
            [only] => format!("master = {only:?}"),
            several => format!("masters = {several:?}"),
        };
        node.edit_config(before.expect("the masters"), &now);
    }
}

/// Waits until the node's k3s is ready as an agent.
fn wait_until_agent(node: &Node) {
    until(2 * TIMEOUT, &format!("{} is an agent", node.name()), || {
        k3s_log(node)
            .lines()
            .rfind(|line| line.starts_with("stand-in "))
            .is_some_and(|line| line.starts_with("stand-in agent"))
    });
    wait_for_state(node, "ready");
}

/// Whether the node's server directory has been renamed and not recreated.
fn server_data_is_archived(node: &Node) -> bool {
    let data = node_path(node, "rancher");
    !entries_with_prefix(&data, "server-until-").is_empty() && !data.join("server").exists()
}

#[test]
fn master_role_moves_to_another_home() {
    isolated_for(minutes(6), || {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        let pods: Vec<u32> = nodes.iter().map(start_pod).collect();
        set_masters(&nodes, &["mars", "venus", "ceres"]);
        // The outgoing master keeps serving until the new one has joined.
        nodes[2].reload();
        wait_for_problem_with(&nodes[2], "W-K3S-LEAVES", "what", &["ceres"]);
        for node in [&nodes[3], &nodes[1], &nodes[0]] {
            request_reload(node);
        }
        wait_until_agent(&nodes[2]);
        assert!(server_data_is_archived(&nodes[2]));
        let masters: Vec<&Node> = [0, 1, 3].map(|index| &nodes[index]).into();
        for master in masters {
            wait_for_state(master, "ready");
            wait_for_ready_nodes(master, &["ceres", "mars", "pluto", "venus"]);
            assert_eq!(cluster_id(master), Some(id.clone()));
        }
        let after: Vec<u32> = nodes.iter().map(|node| wait_for_pid(node, "pod")).collect();
        assert_eq!(pods, after);
        assert!(!nodes.iter().any(|node| got_sigterm(node, "pod")));
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn three_masters_become_one_and_three_again() {
    isolated_for(minutes(4), || {
        let (_lab, mut nodes) = cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        let id = wait_for_one_cluster(&nodes);
        set_masters(&nodes, &["venus"]);
        nodes.iter().for_each(request_reload);
        wait_until_agent(&nodes[0]);
        wait_until_agent(&nodes[2]);
        wait_for_ready_nodes(&nodes[1], &["mars", "pluto", "venus"]);
        assert_eq!(cluster_id(&nodes[1]), Some(id.clone()));
        // An agent cannot make itself the only master.
        set_masters(&nodes[..1], &["mars"]);
        nodes[0].run(&["reload"]).assert_fails(&["E-K3S-DATASTORE"]);
        set_masters(&nodes, &MASTERS);
        nodes.iter().for_each(request_reload);
        until(2 * TIMEOUT, "they are masters again", || {
            [0, 2]
                .iter()
                .all(|index| k3s_log(&nodes[*index]).matches("etcd: joined by").count() > 0)
        });
        assert_eq!(wait_for_one_cluster(&nodes), id);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn masters_restart_k3s_one_at_a_time() {
    isolated_for(minutes(3), || {
        let (_lab, mut nodes) = cluster(&[]);
        inject_faults(&nodes[0], "ignore-term\n");
        nodes.iter_mut().for_each(Node::start);
        wait_for_one_cluster(&nodes);
        let before: Vec<u64> = nodes.iter().map(start_count).collect();
        for node in &nodes {
            add_setting(node, "k3s", "args = [\"--node-label=new=yes\"]");
        }
        // A restart can finish before the next reload does. To make the others wait, the old k3s of
        // mars exits only once the new one is set to hang.
        let mars = &nodes[0];
        let others = &nodes[1..];
        request_reload(mars);
        until(TIMEOUT, "mars is stopping k3s", || {
            k3s_log(mars).contains("SIGTERM: ignored")
        });
        inject_faults(mars, "crash\nhang\n");
        others.iter().for_each(request_reload);
        // The one that gets the lock waits for mars, and the other one for the lock.
        within(TIMEOUT, "both wait for their turn", || {
            let detail = |node| k3s(node).map(|k3s| k3s["detail"].to_string());
            let details: Vec<String> = others.iter().map(detail).collect::<Result<_, _>>()?;
            let both_wait = details.iter().all(|text| text.contains("its turn"));
            let mars_is_named = details.iter().any(|text| text.contains("until mars"));
            ensure(both_wait && mars_is_named, details.join(", "))
        });
        let starts: Vec<u64> = others.iter().map(start_count).collect();
        assert_eq!(starts, before[1..]);

        // The other two now compete for the lock.
        inject_faults(mars, "");
        until(4 * TIMEOUT, "every k3s has restarted", || {
            let now: Vec<u64> = nodes.iter().map(start_count).collect();
            // The turn can pass between the requests to two nodes. Only those that are down in two
            // consecutive rounds were down at the same time.
            let states: Vec<_> = nodes.iter().chain(&nodes).map(k3s).collect();
            let (first, second) = states.split_at(nodes.len());
            // A k3s that was just adopted is not reported as ready yet, although it is up.
            let is_down = |round: &[Result<Value, String>], index: usize| {
                round[index].as_ref().is_ok_and(|k3s| {
                    k3s["pid"].is_null() || k3s["ready"] == false && now[index] > before[index]
                })
            };
            let down =
                (0..nodes.len()).filter(|index| is_down(first, *index) && is_down(second, *index));
            assert!(down.count() <= 1, "{now:?} {before:?} {states:?}");
            (0..nodes.len()).all(|index| now[index] > before[index] && !is_down(second, index))
        });
        nodes.into_iter().for_each(stop_node);
    });
}

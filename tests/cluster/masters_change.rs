//! Changes to the set of masters and a rolling k3s upgrade, while pods keep running.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_tests::{Filter, Home, Node, NodeSpec, ensure};
use serde_json::Value;

use crate::TIMEOUT;
use crate::check::{retry, wait_for};
use crate::cluster::{Cluster, check_same_cluster, cluster_id, install_images, next_k3s, with_k3s};
use crate::lifecycle::{assert_undisturbed, wait_for_response};
use crate::masters_reset::three_masters_and_an_agent;
use crate::node::{
    agent_token, data_dir, is_ready, k3s_pids, restore_master, run_cli, run_confirmed, set_config,
    set_masters, stop, take_master_snapshot, wait_for_state,
};
use crate::objects::{elements, get, has_condition};
use crate::pods::{self, PodState};
use crate::report::Report;
use crate::upgrade::{version, versions};

/// The node that is added later.
const FIFTH: &str = "juno";
/// Longer than the Lease, which expires after a minute without renewal.
const OFFLINE_DURATION: Duration = Duration::from_secs(75);

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = three_masters_and_an_agent();
    let home = cluster.home(5);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    pods::start(&cluster, report);
    let mut pod_states = match pods::list(cluster.master()) {
        Ok(pod_states) => pod_states,
        Err(error) => return report.check("the pods can be listed", || Err(error)),
    };
    report.check("ceres replaces pluto as a master: 0 pod restarts", || {
        change_masters(
            &cluster,
            &["mars", "venus", "ceres"],
            &[2, 3, 1, 0],
            &pod_states,
        )
    });
    report.check(
        "three masters are upgraded at once, and the first to restart goes offline for 75 s: they restart one at a time, 0 pod restarts",
        || upgrade(&cluster, &[0, 1, 3], &pod_states),
    );
    report.check(
        "rotating the overlay key changes the agent token on all masters: 0 pod restarts",
        || rotate_keys(&cluster, &[0, 1, 3], &pod_states),
    );
    report.check(
        "venus and ceres leave, and mars is the only master: 0 pod restarts",
        || change_masters(&cluster, &["mars"], &[0, 1, 2, 3], &pod_states),
    );
    report.check(
        "mars is restored: the cluster matches the snapshot, and the agents reconnect",
        || {
            let seen = restore_single_master(&mut cluster)?;
            // The master's own pod was stopped with it.
            wait_for_response(&cluster, cluster.master())?;
            pod_states = pods::list(cluster.master())?;
            Ok(seen)
        },
    );
    report.check("it is the first of three again: 0 pod restarts", || {
        change_masters(
            &cluster,
            &["mars", "venus", "pluto"],
            &[2, 1, 0, 3],
            &pod_states,
        )
    });
    report.check("three masters become five: 0 pod restarts", || {
        add_fifth_node(&mut cluster, &home)?;
        let five = ["mars", "venus", "pluto", "ceres", FIFTH];
        change_masters(&cluster, &five, &[4, 3, 2, 1, 0], &pod_states)
    });
    cluster.stop(report);
}

/// Rotates the overlay key, and waits until each of these masters has the new agent token.
fn rotate_keys(
    cluster: &Cluster,
    masters: &[usize],
    pod_states: &[PodState],
) -> Result<String, String> {
    let tokens = || -> Result<Vec<String>, String> {
        let masters = masters.iter().map(|position| &cluster.nodes[*position]);
        masters.map(agent_token).collect()
    };
    let before = tokens()?;
    run_confirmed(cluster.master(), &["keys", "rotate"])?;
    let (_, took) = retry(2 * TIMEOUT, || {
        let current = tokens()?;
        let are_new = current
            .iter()
            .all(|token| *token == current[0] && *token != before[0]);
        let mut masters = masters.iter().map(|position| &cluster.nodes[*position]);
        if are_new && masters.all(|node| is_ready(node) == Ok(true)) {
            Ok(())
        } else {
            Err(format!(
                "not all masters have a new token\n{}",
                cluster.logs()
            ))
        }
    })?;
    assert_undisturbed(cluster, pod_states)?;
    Ok(format!("after {:.0} s", took.as_secs_f64()))
}

/// Restores a snapshot on the only master.
fn restore_single_master(cluster: &mut Cluster) -> Result<String, String> {
    let before = wait_for(|| cluster_id(&cluster.nodes[..1]))?;
    let path = cluster.lab.directory.join("alone.age");
    let mars = &mut cluster.nodes[0];
    mars.kubectl(&["create", "configmap", "earlier"])?;
    take_master_snapshot(mars, &path)?;
    mars.kubectl(&["create", "configmap", "later"])?;
    stop(mars)?;
    restore_master(mars, &path, &["--force"])?;
    let start = Instant::now();
    mars.start();
    wait_for_state(mars, "ready");
    let took = start.elapsed().as_secs_f64();
    let configmaps = mars.kubectl(&["get", "configmaps", "-o", "name"])?;
    if !configmaps.contains("/earlier") || configmaps.contains("/later") {
        return Err(format!("it has {configmaps}"));
    }
    wait_for(|| cluster.check_nodes_ready())?;
    check_same_cluster(&cluster.nodes[..1], &before)?;
    Ok(format!("after {took:.1} s"))
}

/// Starts an agent in another home.
fn add_fifth_node(cluster: &mut Cluster, home: &Arc<Home>) -> Result<(), String> {
    let template = &cluster.nodes[3].spec;
    let spec = NodeSpec {
        masters: template.masters.clone(),
        anchors: template.anchors.clone(),
        ..with_k3s(cluster.lab.spec(5, FIFTH))
    };
    let mut node = cluster.lab.node(home, spec);
    install_images(&node);
    set_config(&node, "k3s", "binary", &format!("{:?}", next_k3s()))?;
    node.start();
    wait_for_state(&node, "ready");
    cluster.nodes.push(node);
    pods::create(cluster.master(), &[pods::pod(FIFTH, None)]);
    Ok(())
}

/// Sets the masters on all nodes and reloads them in the given order. Waits until the cluster has
/// exactly these masters.
fn change_masters(
    cluster: &Cluster,
    masters: &[&str],
    reload_order: &[usize],
    pod_states: &[PodState],
) -> Result<String, String> {
    let before = wait_for(|| cluster_id(&cluster.nodes[..1]))?;
    set_masters(&cluster.nodes, masters);
    let start = Instant::now();
    for node in reload_order {
        run_cli(&cluster.nodes[*node], &["reload"])?;
    }
    let mut expected: Vec<&str> = masters.into();
    expected.sort_unstable();
    retry(2 * TIMEOUT, || {
        let found = voters(cluster)?;
        let is_agent = |node: &&Node| !masters.contains(&node.name());
        let agents = cluster.nodes.iter().filter(is_agent);
        let servers: Vec<&str> = agents
            .filter(|node| data_dir(node).join("server").exists())
            .map(Node::name)
            .collect();
        if found == expected && servers.is_empty() {
            Ok(())
        } else {
            let statuses = cluster.nodes.iter().map(|node| match node.status() {
                Ok(status) => format!(
                    "{}: {} {}\n",
                    node.name(),
                    status["k3s"],
                    status["problems"]
                ),
                Err(error) => error,
            });
            let statuses: String = statuses.collect();
            Err(format!(
                "{found:?} are members, {servers:?} servers\n{statuses}{}",
                cluster.logs()
            ))
        }
    })?;
    let took = start.elapsed().as_secs_f64();
    cluster.wait_for_ready_status();
    assert_undisturbed(cluster, pod_states)?;
    check_same_cluster(&cluster.nodes[..1], &before)?;
    Ok(format!("after {took:.1} s"))
}

/// Returns the sorted names of the voting etcd members.
fn voters(cluster: &Cluster) -> Result<Vec<String>, String> {
    let nodes = get(cluster.master(), "nodes")?;
    let is_voter = |node: &&Value| {
        let is_labelled = !node["metadata"]["labels"]["node-role.kubernetes.io/etcd"].is_null();
        is_labelled && has_condition(node, "EtcdIsVoter")
    };
    let names = elements(&nodes["items"]).filter(is_voter);
    let names = names.filter_map(|node| node["metadata"]["name"].as_str());
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort_unstable();
    Ok(names)
}

/// Whether a master's own API server reports ready.
fn serves(master: &Node) -> bool {
    master.kubectl(&["get", "--raw", "/readyz"]).is_ok()
}

/// Reloads these masters at once with another k3s, and checks that at most one is down at a time.
/// The home of the first to restart goes offline before it is ready, for longer than its Lease
/// lasts.
fn upgrade(
    cluster: &Cluster,
    masters: &[usize],
    pod_states: &[PodState],
) -> Result<String, String> {
    let next = next_k3s();
    let masters: Vec<&Node> = masters
        .iter()
        .map(|position| &cluster.nodes[*position])
        .collect();
    let before = k3s_pids(masters.iter().copied())?;
    for node in &masters {
        set_config(node, "k3s", "binary", &format!("{next:?}"))?;
    }
    let start = Instant::now();
    for node in &masters {
        run_cli(node, &["reload"])?;
    }
    let mut waited = false;
    let internet = &cluster.lab.internet;
    let mut outage: Option<Filter<'_>> = None;
    // The master that went offline, and since when.
    let mut first: Option<(usize, Instant)> = None;
    let outcome = retry(2 * TIMEOUT, || {
        let states: Vec<Value> = masters
            .iter()
            .map(|node| node.status().map(|status| status["k3s"].clone()))
            .collect::<Result<_, _>>()?;
        let is_new = |(k3s, before): (&Value, &i32)| k3s["pid"] != *before;
        // A k3s that was just adopted is not reported as ready yet, although it is up.
        let is_down = |index: &usize| {
            let k3s = &states[*index];
            is_new((k3s, &before[*index])) && k3s["ready"] == false
        };
        let mut down: Vec<usize> = (0..states.len()).filter(is_down).collect();
        match first {
            None => {
                first = down.first().map(|index| (*index, Instant::now()));
                outage = first.map(|(index, _)| Filter::offline(internet, masters[index].home()));
            }
            Some((index, since)) if since.elapsed() > OFFLINE_DURATION => {
                outage = None;
                // Once its Lease had expired, the others waited only for its API.
                down.retain(|other| *other != index || !serves(masters[index]));
            }
            Some(_) => {}
        }
        let down = down.len();
        if down > 1 {
            return Ok(Err(format!("{down} of three are without k3s: {states:?}")));
        }
        let mut details = states.iter().map(|k3s| k3s["detail"].to_string());
        waited |= details.any(|detail| detail.contains("its turn"));
        let all = states.iter().zip(&before).all(is_new) && down == 0;
        if all {
            Ok(Ok(()))
        } else {
            Err(format!("{states:?}"))
        }
    })?;
    outcome.0?;
    let took = start.elapsed().as_secs_f64();
    ensure(waited, "no master reported waiting for its turn")?;
    assert_undisturbed(cluster, pod_states)?;
    let expected = version(&next)?;
    wait_for(|| {
        let current = versions(cluster.master())?;
        let mut names = masters.iter().map(|node| node.name());
        let is_new = names.all(|name| current.get(name) == Some(&expected));
        ensure(
            is_new,
            format!("the versions are {current:?}, not {expected}"),
        )
    })?;
    Ok(format!("{expected}, after {took:.1} s"))
}

//! How an agent uses the API servers, as seen in their request logs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use hepto_tests::{Node, isolated_for, until, within};
use serde::Deserialize;

use crate::homes::set_zone;
use crate::{TIMEOUT, k3s, masters, stand_in_file, start_count, stop_node, wait_for_state};

/// A line of `stand-in.requests`.
#[derive(Debug, Deserialize)]
struct Request {
    time: f64,
    user: String,
    /// The client's address and port, which identify the connection.
    peer: String,
    method: String,
    path: String,
    query: BTreeMap<String, String>,
}

impl Request {
    fn is_watch(&self) -> bool {
        self.query.contains_key("watch")
    }

    fn is_health_check(&self) -> bool {
        self.path == "/readyz"
    }
}

/// Returns the requests that `master` has received from the agent's hepto-node, oldest first.
fn requests(master: &Node, agent: &Node) -> Vec<Request> {
    let log = fs::read_to_string(stand_in_file(master, "requests")).unwrap_or_default();
    let user = format!("system:node:{}", agent.name());
    // The last line may be incomplete.
    let lines = log.split_inclusive('\n').filter(|it| it.ends_with('\n'));
    let requests = lines.map(|line| serde_json::from_str::<Request>(line).expect("a request"));
    requests.filter(|request| request.user == user).collect()
}

/// Returns the name of the master on which the agent has started its latest watch.
fn watched_master<'a>(masters: &'a [Node], agent: &Node) -> Option<&'a str> {
    let latest_watches = masters.iter().filter_map(|master| {
        let watch = requests(master, agent).into_iter().rfind(Request::is_watch);
        Some((watch?.time, master.name()))
    });
    Some(latest_watches.max_by(|a, b| a.0.total_cmp(&b.0))?.1)
}

#[test]
fn idle_agent_keeps_its_connections_and_does_not_poll_objects() {
    isolated_for(8 * TIMEOUT, || {
        // The agent of a single master sends no periodic health checks.
        let (_lab, mut nodes) = masters::cluster(&["ceres"]);
        nodes[..3].iter_mut().for_each(Node::start);
        masters::wait_for_one_cluster(&nodes[..3]);
        nodes[3].start();
        let (master, agent) = (&nodes[0], &nodes[3]);
        wait_for_state(agent, "ready");
        until(
            2 * TIMEOUT,
            "the agent has a zone and uses the first master",
            || {
                k3s(agent).is_ok_and(|k3s| k3s["zones"]["ceres"].is_string())
                    && watched_master(&nodes[..3], agent) == Some("mars")
            },
        );
        // The watch occupies one connection, so the next request opens the second.
        let (startup, _) = within(2 * TIMEOUT, "a request follows the watch", || {
            let all = requests(master, agent);
            match all.iter().rposition(Request::is_watch) {
                Some(watch) if watch + 1 < all.len() => Ok(all),
                _ => Err(format!("{all:#?}")),
            }
        });
        let (idle, _) = within(3 * TIMEOUT, "two more health checks arrive", || {
            let idle = requests(master, agent).split_off(startup.len());
            match idle.iter().filter(|it| it.is_health_check()).count() {
                0 | 1 => Err(format!("{idle:#?}")),
                _ => Ok(idle),
            }
        });
        let connections: BTreeSet<&str> = startup.iter().map(|it| it.peer.as_str()).collect();
        let is_reused = |request: &Request| connections.contains(request.peer.as_str());
        assert!(idle.iter().all(is_reused), "{startup:#?}\n{idle:#?}");
        // The last heartbeats of the startup and the path labels are patches.
        let is_expected = |it: &Request| it.is_health_check() || it.method == "PATCH";
        assert!(idle.iter().all(is_expected), "{idle:#?}");
        assert!(idle.len() <= 15, "{idle:#?}");
        let checks: Vec<&Request> = idle.iter().filter(|it| it.is_health_check()).collect();
        assert!(checks[1].time - checks[0].time > 20.0, "{checks:#?}");
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn agent_moves_to_another_master_when_its_master_goes_offline() {
    isolated_for(10 * TIMEOUT, || {
        let (lab, mut nodes) = masters::cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        let (masters, agent) = (&nodes[..3], &nodes[3]);
        masters::wait_for_one_cluster(masters);
        wait_for_state(agent, "ready");
        until(2 * TIMEOUT, "the agent uses the first master", || {
            watched_master(masters, agent) == Some("mars")
        });

        // The connections are not closed: their packets are dropped.
        let home = masters[0].home();
        lab.internet.cut(home).expect("disconnect the home");
        until(2 * TIMEOUT, "the agent uses the second master", || {
            watched_master(masters, agent) == Some("venus")
        });
        set_zone(&masters[1], agent, "attic");
        wait_for_state(agent, "ready");
        assert_eq!(start_count(agent), 1, "k3s was not restarted");

        lab.internet.heal(home).expect("reconnect the home");
        nodes.into_iter().rev().for_each(stop_node);
    });
}

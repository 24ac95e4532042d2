//! How an agent uses the API servers, as seen in their request logs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use hepto_tests::{Node, isolated, until};
use serde::Deserialize;

use crate::homes::set_zone;
use crate::{
    PAIR, TIMEOUT, cluster, masters, stand_in_file, start_all, start_count, stop_node,
    wait_for_state,
};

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

    /// Whether this is a get or a list, as opposed to a watch or a health check.
    fn reads_objects(&self) -> bool {
        self.method == "GET" && !self.is_watch() && self.path != "/readyz"
    }
}

/// Returns the requests that `master` has received from the agent's hepto-node, oldest first.
fn requests(master: &Node, agent: &Node) -> Vec<Request> {
    let log = fs::read_to_string(stand_in_file(master, "requests")).unwrap_or_default();
    let user = format!("system:node:{}", agent.name());
    // The last line may be incomplete.
    let lines = log
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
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

/// The unit tests of `hepto-kube` count an idle agent's requests over an hour of virtual time.
#[test]
fn idle_agent_keeps_its_connections_and_does_not_poll_objects() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        let master = &nodes[0];
        let agent = &nodes[1];
        agent.wait_for_field("/k3s/zones/venus", "mars");
        let reads = || {
            let all = requests(master, agent).into_iter();
            all.filter(Request::reads_objects).count()
        };
        set_zone(master, agent, "cellar");
        let before = reads();
        set_zone(master, agent, "attic");
        assert_eq!(reads(), before, "the watch delivers the change");

        let all = requests(master, agent);
        let connections: BTreeSet<&str> = all.iter().map(|request| request.peer.as_str()).collect();
        assert!(connections.len() < all.len(), "none is reused: {all:#?}");
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn agent_moves_to_another_master_when_its_master_goes_offline() {
    isolated(|| {
        let (lab, mut nodes) = masters::cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        let masters = &nodes[..3];
        let agent = &nodes[3];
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

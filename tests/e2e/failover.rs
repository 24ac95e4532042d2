//! Nodes behind home routers reconnect within seconds after an address or path change.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{
    Lab, Node, Router, TIMEOUT, assert_contains, ensure, isolated, isolated_for, minutes,
    wait_for_mesh, within,
};
use nix::sys::signal::Signal;

use crate::dns::{bind_mount_file, serve_names};
use crate::timing::record_time;
use crate::{new_lab, seconds};

/// Time to reach the steady state. Newly connected nodes send more and would detect a change
/// sooner.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Creates two homes behind routers, each with a stopped node.
pub fn behind_routers(lab: &Lab) -> (Vec<Node>, Vec<Router>) {
    let homes = [(2, "venus"), (3, "pluto")].map(|(number, name)| {
        let (router, home) = Router::create(lab, number);
        let spec = router.spec(lab, name).with_master("mars");
        (lab.node(&home, spec), router)
    });
    homes.into_iter().unzip()
}

/// Starts all nodes and waits until they are connected and idle.
fn start_and_settle(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    let elapsed = wait_for_mesh(&*nodes);
    println!("connected after {elapsed:?}");
    thread::sleep(SETTLE_TIME);
}

/// Waits until all nodes are connected again. Protocol timers take up most of `target`.
fn assert_reconnects(nodes: &[Node], target: Duration) {
    let elapsed = Node::wait_for_mesh(
        &nodes.iter().collect::<Vec<_>>(),
        Instant::now(),
        target + TIMEOUT,
    );
    record_time("reconnection", elapsed, target);
}

/// Simulated by `a_home_with_a_new_public_address_is_back_within_20_seconds_with_one_anchor`.
#[test]
#[ignore = "a measurement: see timing.rs"]
fn new_public_address_recovers() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers.iter().for_each(|router| router.drop_family("ip6"));
        // The only anchor.
        nodes.extend(lab.nodes(&["mars"]));
        start_and_settle(&mut nodes);
        routers[0].change_public_address();
        assert_reconnects(&nodes, seconds(20));
    });
}

#[test]
fn stale_nat_mapping_recovers() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        for router in &routers {
            router.drop_family("ip6");
            router.use_static_snat();
        }
        nodes.extend(lab.nodes(&["mars"]));
        start_and_settle(&mut nodes);
        routers[0].change_public_address();
        // New connections use the new address.
        routers[0].use_static_snat();
        assert_reconnects(&nodes, seconds(60));
        assert!(nodes[0].log().contains("the mesh is trying another port"));
        let mesh = nodes[0].field("/mesh");
        assert_eq!(mesh["configured_port"], 51820);
        let port = mesh["port"].as_u64().expect("a port");
        let sockets = nodes[0].exec_net(&["ss", "-Hlun"]).expect("run ss");
        assert!(
            port != 51820 && sockets.contains(&format!(":{port} ")),
            "{port}: {sockets}"
        );
        let text = nodes[0].run(&["status"]).stdout;
        assert_contains(&text, &[&format!("UDP port {port} (fallback; 51820")]);
    });
}

/// Simulated by `fails_over_to_the_other_family_within_20_seconds`.
#[test]
#[ignore = "a measurement: see timing.rs"]
fn ipv6_failure_falls_back_to_ipv4() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        nodes.extend(lab.nodes(&["mars"]));
        // Force the nodes to connect over IPv6.
        routers.iter().for_each(|router| router.drop_family("ip"));
        start_and_settle(&mut nodes);
        routers
            .iter()
            .for_each(|router| router.restore_family("ip"));
        thread::sleep(SETTLE_TIME);
        routers[1].drop_family("ip6");
        assert_reconnects(&nodes, seconds(20));
    });
}

/// Simulated by `moved_anchors_are_found_by_dynamic_dns_within_30_seconds`.
#[test]
#[ignore = "a measurement: see timing.rs"]
fn moved_anchor_is_found_by_dns() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers.iter().for_each(|router| router.drop_family("ip6"));
        let host = Arc::new(AtomicU8::new(101));
        for node in &mut nodes {
            let host = Arc::clone(&host);
            let resolve = move |name: &str| {
                let address = Ipv4Addr::new(192, 168, 77, host.load(Ordering::Relaxed));
                (name == "mars.example.org").then_some(address)
            };
            let space = node.home().space();
            serve_names(space, "127.0.0.1", resolve);
            bind_mount_file(&lab, space, "/etc/resolv.conf", "nameserver 127.0.0.1\n");
            let mut spec = node.spec.clone();
            spec.anchors = vec!["mars.example.org".to_owned()];
            *node = lab.node(&node.home().clone(), spec);
        }
        nodes.extend(lab.nodes(&["mars"]));
        start_and_settle(&mut nodes);
        // The anchor's home gets a new address, which a reload applies.
        let mars = nodes.last().expect("the anchor");
        mars.edit_config("192.168.77.101/24", "192.168.77.151/24");
        host.store(151, Ordering::Relaxed);
        mars.signal(Signal::SIGHUP);
        within(TIMEOUT, "the anchor has moved", || {
            let addresses = mars.status()?["network"]["addresses"].to_string();
            let moved = addresses.contains("192.168.77.151");
            ensure(moved, addresses)
        });
        assert_reconnects(&nodes, seconds(30));
    });
}

/// Waits until `node` has no session with `name`.
fn wait_for_disconnect(node: &Node, name: &str, target: Duration) {
    let start = Instant::now();
    node.wait_for_peer(name, "session", false);
    record_time(&format!("loss of {name}"), start.elapsed(), target);
}

#[test]
fn stopped_or_killed_peer_is_shown_as_disconnected() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
        start_and_settle(&mut nodes);
        nodes[2].shut_down();
        for node in &nodes[..2] {
            wait_for_disconnect(node, "pluto", seconds(2));
            for peer in node.peers().expect("the node is running") {
                assert!(peer["handshake_age_s"].is_u64(), "{peer}");
            }
        }
        nodes[1].crash();
        wait_for_disconnect(&nodes[0], "venus", seconds(15));
        let reachable = nodes[0].field("/mesh/reachable");
        assert_eq!(reachable, 1, "itself");
    });
}

//! Homes behind routers, whose lines change: nodes find one another again within seconds.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Lab, Node, Recipe, Router, isolated_for, within};

use nix::sys::signal::Signal;

use crate::dns::{cover, serve_names};
use crate::{SOON, new_lab, seconds};

/// Who has just met talks a lot, and would notice sooner. After so long nodes do what they do every day.
const CALM: Duration = Duration::from_secs(20);

/// What the whole of such a test may take.
const LIMIT: Duration = Duration::from_secs(120);

/// Two homes with routers of their own, and nodes in them that have not been started.
pub fn behind_routers(lab: &Lab) -> (Vec<Node>, Vec<Router>) {
    let homes = [(2, "venus"), (3, "pluto")].map(|(number, name)| {
        let (router, home) = Router::lay(lab, number);
        let recipe = Recipe {
            master: "mars".to_owned(),
            ..router.recipe(lab, name)
        };
        (lab.node(&home, recipe), router)
    });
    homes.into_iter().unzip()
}

/// Starts all nodes, waits until they have met, and until they are calm.
fn settle(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    let took = meet(nodes, SOON);
    println!("all met after {took:?}");
    thread::sleep(CALM);
}

/// Waits until all have met; the time that it took.
pub fn meet(nodes: &[Node], limit: Duration) -> Duration {
    Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), limit)
}

#[test]
fn a_home_with_a_new_public_address_is_back_within_twenty_seconds() {
    isolated_for(LIMIT, || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers.iter().for_each(|router| router.lose("ip6"));
        // The one anchor.
        nodes.extend(lab.nodes(&["mars"]));
        settle(&mut nodes);
        routers[0].redial();
        let took = meet(&nodes, seconds(20));
        println!("back after {took:?}");
    });
}

#[test]
fn a_home_is_back_within_a_minute_though_its_router_goes_on_under_the_old_address() {
    isolated_for(LIMIT, || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        for router in &routers {
            router.lose("ip6");
            router.remember();
        }
        nodes.extend(lab.nodes(&["mars"]));
        settle(&mut nodes);
        routers[0].redial();
        // What is new goes by the new address.
        routers[0].remember();
        let took = meet(&nodes, seconds(60));
        println!("back after {took:?}");
        assert!(nodes[0].log().contains("the mesh tries another port"));
        let mesh = nodes[0].status().expect("it runs")["mesh"].clone();
        assert_eq!(mesh["configured_port"], 51820);
        let port = mesh["port"].as_u64().expect("a port");
        let sockets = nodes[0].exec_net(&["ss", "-Hlun"]).expect("ss runs");
        assert!(
            port != 51820 && sockets.contains(&format!(":{port} ")),
            "{port}: {sockets}"
        );
        let text = String::from_utf8_lossy(&nodes[0].ask(&["status"]).stdout).into_owned();
        assert!(
            text.contains(&format!("UDP port {port} (fallback; 51820")),
            "{text}"
        );
    });
}

#[test]
fn ipv6_that_dies_leaves_ipv4_within_twenty_seconds() {
    isolated_for(LIMIT, || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        nodes.extend(lab.nodes(&["mars"]));
        // So that they meet by IPv6.
        routers.iter().for_each(|router| router.lose("ip"));
        settle(&mut nodes);
        routers.iter().for_each(|router| router.regain("ip"));
        thread::sleep(CALM);
        routers[1].lose("ip6");
        let took = meet(&nodes, seconds(20));
        println!("by the other family after {took:?}");
    });
}

#[test]
fn an_anchor_whose_name_follows_is_found_elsewhere_within_thirty_seconds() {
    isolated_for(LIMIT, || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers.iter().for_each(|router| router.lose("ip6"));
        let host = Arc::new(AtomicU8::new(101));
        for node in &mut nodes {
            let host = Arc::clone(&host);
            let known = move |name: &str| {
                let address = Ipv4Addr::new(192, 168, 77, host.load(Ordering::Relaxed));
                (name == "mars.example.org").then_some(address)
            };
            let space = node.home().space();
            serve_names(space, "127.0.0.1", known);
            cover(&lab, space, "/etc/resolv.conf", "nameserver 127.0.0.1\n");
            let mut recipe = node.recipe.clone();
            recipe.anchors = vec!["mars.example.org".to_owned()];
            *node = lab.node(&node.home().clone(), recipe);
        }
        nodes.extend(lab.nodes(&["mars"]));
        settle(&mut nodes);
        // Its home has another address, and the node takes it with a reload.
        let mars = nodes.last().expect("it is there");
        let text = std::fs::read_to_string(&mars.config).expect("its config");
        let moved = text.replace("192.168.77.101/24", "192.168.77.151/24");
        assert_ne!(text, moved);
        std::fs::write(&mars.config, moved).expect("its config");
        host.store(151, Ordering::Relaxed);
        mars.signal(Signal::SIGHUP);
        within(SOON, "the anchor has moved", || {
            let addresses = mars.status()?["network"]["addresses"].to_string();
            let moved = addresses.contains("192.168.77.151");
            moved.then_some(()).ok_or(addresses)
        });
        let took = meet(&nodes, seconds(30));
        println!("found after {took:?}");
    });
}

/// How long it takes until `node` no longer says that it reaches `name`.
fn gone(node: &Node, name: &str, limit: Duration) -> Duration {
    let what = format!("{} sees that {name} is gone", node.name());
    let ask = || {
        let peers = node.peers()?;
        let peer = peers.iter().find(|peer| peer["name"] == name);
        let session = peer.map(|peer| &peer["session"]);
        match session {
            Some(session) if *session == false => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };
    within(limit, &what, ask).1
}

#[test]
fn who_is_stopped_or_killed_is_shown_as_gone() {
    isolated_for(LIMIT, || {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
        settle(&mut nodes);
        assert!(nodes[2].stop(SOON).success(), "{}", nodes[2].log());
        for node in &nodes[..2] {
            println!("stopped: {:?}", gone(node, "pluto", seconds(2)));
            for peer in node.peers().expect("it runs") {
                assert!(peer["handshake_age_s"].is_u64(), "{peer}");
            }
        }
        nodes[1].crash();
        println!("killed: {:?}", gone(&nodes[0], "venus", seconds(15)));
        let reachable = nodes[0].status().expect("it runs")["mesh"]["reachable"].clone();
        assert_eq!(reachable, 1, "itself");
    });
}

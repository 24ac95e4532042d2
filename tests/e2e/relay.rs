//! Homes without a direct path connect through a relay node that both can reach.

use std::time::{Duration, Instant};

use hepto_tests::{
    Node, TIMEOUT, ensure, isolated, isolated_for, minutes, start_mesh, wait_for_mesh, within,
};

use crate::failover::behind_routers;
use crate::mesh::stream;
use crate::reload::longest_outage;
use crate::timing::record_time;
use crate::{new_lab, seconds};

/// Returns the relay through which `node` reaches `name`, according to its peer list.
fn relay(node: &Node, name: &str) -> Result<Option<String>, String> {
    let peer = node.peers()?.into_iter().find(|peer| peer["name"] == name);
    let peer = peer.ok_or_else(|| format!("{name} is unknown"))?;
    Ok(peer["relay"].as_str().map(str::to_owned))
}

#[test]
fn homes_behind_symmetric_nat_connect_through_the_anchor() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        for router in &routers {
            router.drop_family("ip6");
            router.set_symmetric_nat(true);
        }
        nodes.extend(lab.nodes(&["mars"]));
        nodes.iter_mut().for_each(Node::start);
        record_time("connection", wait_for_mesh(&nodes), seconds(15));
        let [venus, pluto, mars] = &nodes[..] else {
            unreachable!("there are three nodes")
        };
        venus.wait_for_peer("pluto", "relay", "mars");
        pluto.wait_for_peer("venus", "relay", "mars");
        assert_eq!(relay(venus, "mars"), Ok(None));
        stream(venus, pluto, 20);
        stream(pluto, venus, 20);
        let status = mars.status().expect("the node is running");
        let relayed = &status["mesh"]["relayed"][0];
        let mut between: Vec<String> =
            serde_json::from_value(relayed["between"].clone()).expect("two node names");
        between.sort_unstable();
        assert_eq!(between, ["pluto", "venus"]);
        assert!(relayed["bytes"].as_u64() > Some(40 << 20), "{relayed}");
        for router in &routers {
            router.set_symmetric_nat(false);
            // Clears the router's NAT mappings.
            router.change_public_address();
        }
        let start = Instant::now();
        within(4 * TIMEOUT, "a direct path is used", || {
            let via = [relay(venus, "pluto")?, relay(pluto, "venus")?];
            ensure(via == [None, None], format!("{via:?}"))
        });
        println!("direct after {:?}", start.elapsed());
        wait_for_mesh(&nodes);
    });
}

#[test]
fn homes_connect_when_routers_accept_unsolicited_packets() {
    isolated(|| {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        for router in &routers {
            router.drop_family("ip6");
            router.accept_unsolicited();
        }
        nodes.extend(lab.nodes(&["mars"]));
        nodes.iter_mut().for_each(Node::start);
        record_time("connection", wait_for_mesh(&nodes), seconds(15));
    });
}

#[test]
fn ipv4_only_and_ipv6_only_homes_connect_unless_relaying_is_disabled() {
    isolated(|| {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers[0].drop_family("ip6");
        routers[1].drop_family("ip");
        nodes.extend(lab.nodes(&["mars"]));
        nodes.iter_mut().for_each(Node::start);
        record_time("connection", wait_for_mesh(&nodes), seconds(15));
        let mars = &nodes[2];
        mars.edit_config("[mesh]\n", "[mesh]\nrelay = false\n");
        mars.signal(nix::sys::signal::Signal::SIGHUP);
        nodes[0].wait_for_peer("pluto", "session", false);
        nodes[0].wait_for_peer("mars", "session", true);
    });
}

#[test]
fn reload_of_the_relay_keeps_relayed_sessions() {
    isolated(|| {
        let lab = new_lab();
        let (mut nodes, routers) = behind_routers(&lab);
        routers[0].drop_family("ip6");
        routers[1].drop_family("ip");
        nodes.extend(lab.nodes(&["mars"]));
        start_mesh(&mut nodes);
        let [venus, pluto, mars] = &nodes[..] else {
            unreachable!("there are three nodes")
        };
        within(2 * TIMEOUT, "relaying resumes with the relay", || {
            let mut direct = Duration::ZERO;
            let relayed = longest_outage(venus, pluto, || {
                direct = longest_outage(venus, mars, || {
                    mars.reload();
                    wait_for_mesh(&nodes);
                });
            });
            println!("outage: {direct:?} to the relay, {relayed:?} through it");
            // Without the relay's routes, every outage would last for the peers' 13 s timeout on
            // any host. A stall only causes a retry.
            ensure(
                relayed < direct + seconds(3),
                "the relayed outage is longer",
            )
        });
    });
}

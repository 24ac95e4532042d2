//! Mesh formation and basic connectivity.

use std::io::{self, Write};
use std::thread;
use std::time::Instant;

use hepto_tests::{
    Capture, Echo, Filter, LAN, Namespaces, Node, NodeSpec, TIMEOUT, assert_lacks, ensure,
    isolated, start_mesh, until, wait_for_mesh, within,
};

use crate::probes::{connect, pod, wait_for_addresses};
use crate::timing::record_time;
use crate::{new_lab, seconds, start_cluster};

/// The tunnel MTU for the default `network.mtu` of 1400.
const TUNNEL_MTU: usize = 1320;
const EMSGSIZE: i32 = 90;
const MEGABYTE: f64 = 1048576.0;

#[test]
fn three_nodes_connect_by_address_and_name() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
        nodes.iter_mut().for_each(Node::start);
        let start = Instant::now();
        wait_for_mesh(&nodes);
        for node in &nodes {
            for other in &nodes {
                let addresses = other.overlay().map(|address| address.to_string());
                let what = format!("{} resolves {}", node.name(), other.name());
                within(TIMEOUT, &what, || {
                    let known = node.exec_net(&["getent", "ahosts", other.name()])?;
                    let has_both = addresses.iter().all(|address| known.contains(address));
                    ensure(has_both, known)
                });
            }
        }
        record_time("mesh and names", start.elapsed(), seconds(5));
        for node in &nodes {
            // A node rightly warns about an anchor that starts much later than itself.
            let log = node.log();
            for line in log.lines().filter(|line| !line.contains("-MESH-ANCHOR")) {
                assert_lacks(line, &[" WARN ", "ERROR"]);
            }
        }
    });
}

#[test]
fn single_master_has_overlay_addresses_without_a_peer() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let mars = &mut nodes[0];
        for what in ["first start", "second start"] {
            mars.start();
            let start = Instant::now();
            wait_for_addresses(mars, mars.overlay());
            record_time(what, start.elapsed(), seconds(1));
            mars.shut_down();
        }
    });
}

#[test]
fn mtu_sized_packet_passes_unfragmented_and_larger_fails() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        for node in &mut nodes {
            // A burst would be captured as one large packet.
            let spec = node.spec.clone().with("network", "udp_bursts = \"off\"");
            *node = lab.node(&node.home().clone(), spec);
            // Limit the link to the default `network.mtu`.
            node.home().space().set_mtu(LAN, 1400).expect("set the MTU");
            node.start();
        }
        wait_for_mesh([&nodes[0], &nodes[1]]);
        let capture = Capture::start(nodes[0].home());
        for to in nodes[1].overlay() {
            let full_size = Echo {
                size: TUNNEL_MTU,
                ..Echo::new(to)
            };
            within(TIMEOUT, "an MTU-sized packet passes", || {
                nodes[0].echo(full_size)
            });
            let larger = Echo {
                size: TUNNEL_MTU + 1,
                ..full_size
            };
            let error = oversize_errno(&nodes[0].space(), larger);
            assert_eq!(error, Some(EMSGSIZE), "{to}");
        }
        // Check only sent packets: GRO may have merged received ones. The capture ignores
        // fragments.
        let uplink = nodes[0].spec.uplink;
        let lengths = || -> Vec<usize> {
            let captured = capture.datagrams().into_iter();
            let sent = captured.filter(|captured| uplink.contains(&captured.from.ip()));
            sent.map(|sent| sent.bytes.len()).collect()
        };
        let outer = TUNNEL_MTU + 32;
        until(
            TIMEOUT,
            "a datagram of the tunnel MTU plus 32 bytes",
            || lengths().contains(&outer),
        );
        assert_eq!(lengths().into_iter().max(), Some(outer));
    });
}

#[test]
fn pods_connect_over_the_overlay_and_get_packet_too_big() {
    isolated(|| {
        let lab = new_lab();
        let with_ula = |spec: NodeSpec| spec.with("cluster", "ula = \"fd77:77:77::/48\"");
        let mut nodes = lab.nodes_with(&["mars", "venus"], with_ula);
        start_mesh(&mut nodes);
        let pods = [0, 1].map(|number| pod(&nodes[number], number + 1));
        for (number, node) in nodes.iter().enumerate() {
            let other = 1 - number;
            let [ipv4, ipv6] = nodes[other].overlay();
            let inside = node.space();
            let route = |net: String, via| {
                inside
                    .route(net.parse().expect("a prefix"), via, Some("hepto0"))
                    .expect("a route")
            };
            route(format!("10.42.{}.0/24", other + 1), ipv4);
            route(format!("fd77:77:77:10{}::/64", other + 1), ipv6);
        }
        for to in ["10.42.2.2", "fd77:77:77:102::2"] {
            let request = Echo {
                size: TUNNEL_MTU,
                ..Echo::new(to.parse().expect("an address"))
            };
            let ping = || {
                pods[0]
                    .run(|| hepto_tests::echo(request))
                    .expect("enter the pod's namespace")
            };
            within(TIMEOUT, &format!("the pod pings {to}"), ping);
            let larger = Echo {
                size: TUNNEL_MTU + 1,
                ..request
            };
            assert_eq!(
                oversize_errno(&pods[0], larger),
                Some(EMSGSIZE),
                "the node reports the MTU to the pod, {to}"
            );
        }
    });
}

/// Returns the errno of an oversized echo request.
fn oversize_errno(space: &Namespaces, request: Echo) -> Option<i32> {
    let result = space
        .run(|| hepto_tests::echo(request))
        .expect("enter the namespace");
    result
        .expect_err("the packet exceeds the MTU")
        .raw_os_error()
}

#[test]
fn three_nodes_connect_at_20_percent_packet_loss() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
        let _lossy = nodes
            .iter()
            .map(|node| Filter::loss(&lab.internet, node.home(), 10))
            .collect::<Vec<_>>();
        nodes.iter_mut().for_each(Node::start);
        record_time("connection", wait_for_mesh(&nodes), seconds(30));
    });
}

/// Sends `megabytes` from one node to another over one TCP connection.
pub fn stream(from: &Node, to: &Node, megabytes: usize) {
    let [mut client, mut server] = connect(&from.space(), &to.space(), to.overlay()[0]);
    thread::scope(|scope| {
        scope.spawn(move || {
            let chunk = vec![7; 1 << 20];
            for _ in 0..megabytes {
                client.write_all(&chunk).expect("write to the stream");
            }
        });
        let arrived = io::copy(&mut server, &mut io::sink()).expect("read the stream");
        assert_eq!(arrived, (megabytes as u64) << 20);
    });
}

#[test]
fn memory_stays_low_after_a_bulk_transfer() {
    isolated(|| {
        let (_lab, nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let before: Vec<u64> = nodes.iter().map(|node| node.memory().anonymous).collect();
        thread::scope(|scope| {
            scope.spawn(|| stream(&nodes[0], &nodes[1], 40));
            stream(&nodes[1], &nodes[0], 40);
        });
        for (node, before) in nodes.iter().zip(before) {
            within(TIMEOUT, "the stream's buffers are freed", || {
                let growth = node.memory().anonymous.saturating_sub(before) as f64 / MEGABYTE;
                let message = format!("{} has {growth:.1} MB more than before", node.name());
                ensure(growth <= 0.4, message)
            });
            // The benchmark of idle nodes measures the release build. This catches gross growth.
            let allocated = node.memory().allocated as f64 / MEGABYTE;
            println!("{} has allocated {allocated:.1} MB", node.name());
            assert!((0.1..=4.5).contains(&allocated), "{allocated:.1} MB");
        }
    });
}

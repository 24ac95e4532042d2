//! Address autoconfiguration (SLAAC) and prefix changes.

use std::fs;
use std::io::{Read, Write};
use std::net::Ipv6Addr;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{
    Lab, Node, TIMEOUT, advertise_prefix, enable_forwarding, ensure, isolated, shell,
    wait_for_mesh, within,
};

use crate::probes::connect;
use crate::{new_lab, seconds};

#[test]
fn tcp_stream_survives_prefix_changes() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        use_slaac(&nodes[1]);
        ip(&lab, "-6 address add 2001:db8:a::1/64 dev lab0 nodad");
        enable_forwarding(lab.internet.space());
        nodes.iter_mut().for_each(Node::start);
        let first = wait_for_address(&lab, &nodes[1], "2001:db8:a::");
        wait_for_mesh([&nodes[0], &nodes[1]]);

        let [_, address] = nodes[0].overlay();
        let [mut stream, mut server] = connect(&nodes[1].space(), &nodes[0].space(), address);
        let echo = thread::spawn(move || {
            let mut byte = [0];
            while server.read_exact(&mut byte).is_ok() && server.write_all(&byte).is_ok() {}
        });
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let mut round_trip = |byte: u8| {
            let mut reply = [0];
            stream.write_all(&[byte]).expect("the stream survives");
            stream.read_exact(&mut reply).expect("the stream survives");
            assert_eq!(reply, [byte]);
        };
        round_trip(1);

        // The ISP assigns a new prefix, and the old one is no longer routed.
        ip(&lab, "-6 address add 2001:db8:b::1/64 dev lab0 nodad");
        ip(&lab, "-6 address del 2001:db8:a::1/64 dev lab0");
        advertise_prefix(lab.internet.space(), "2001:db8:a::", Duration::ZERO);
        let second = wait_for_address(&lab, &nodes[1], "2001:db8:b::");
        assert_eq!(
            first.segments()[4..],
            second.segments()[4..],
            "the interface identifier is stable"
        );
        round_trip(2);
        let known = |address: Ipv6Addr| {
            within(TIMEOUT, "mars knows the new address", || {
                let endpoint = nodes[0].peers()?[0]["endpoint"].to_string();
                let known = endpoint.contains(&address.to_string());
                ensure(known, endpoint)
            });
        };
        known(second);

        // The router loses power and gets a third prefix, without withdrawing the previous one.
        ip(&lab, "-6 address del 2001:db8:b::1/64 dev lab0");
        thread::sleep(Duration::from_secs(1));
        ip(&lab, "-6 address add 2001:db8:c::1/64 dev lab0 nodad");
        let third = wait_for_address(&lab, &nodes[1], "2001:db8:c::");
        round_trip(3);
        known(third);
        drop(stream);
        echo.join().expect("join the echo thread");

        nodes[1].shut_down();
        nodes[1].start();
        assert_eq!(
            wait_for_address(&lab, &nodes[1], "2001:db8:c::"),
            third,
            "the address survives a restart"
        );
    });
}

#[test]
fn missing_router_advertisement_is_reported_until_one_arrives() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        use_slaac(&nodes[1]);
        let start = Instant::now();
        nodes[1].start();
        nodes[1].wait_for_problem("W-NET-AUTO", TIMEOUT);
        assert!(start.elapsed() > seconds(9), "the warning came too early");
        wait_for_address(&lab, &nodes[1], "2001:db8:a::");
        nodes[1].wait_for_no_problem("W-NET-AUTO", TIMEOUT);
    });
}

/// Configures the node to use only autoconfigured addresses.
fn use_slaac(node: &Node) {
    let text = fs::read_to_string(&node.config).expect("the config file");
    let lines = text
        .lines()
        .filter_map(|line| match line.split(' ').next() {
            Some("addresses") => Some("addresses = \"auto\""),
            Some("gateways") => None,
            Some("dns") => Some("dns = [\"2001:db8:77::fe\"]"),
            _ => Some(line),
        });
    let text: Vec<&str> = lines.collect();
    fs::write(&node.config, text.join("\n")).expect("the config file");
}

/// Advertises `prefix` until the node's only address is in it, and returns that address.
fn wait_for_address(lab: &Lab, node: &Node, prefix: &str) -> Ipv6Addr {
    within(TIMEOUT, &format!("an address in {prefix}"), || {
        advertise_prefix(lab.internet.space(), prefix, Duration::from_hours(1));
        let addresses = node.status()?["network"]["addresses"].clone();
        match addresses.as_array().map(Vec::as_slice) {
            Some([one]) => {
                let text = one.as_str().unwrap_or_default();
                let net = text
                    .strip_suffix("/64")
                    .filter(|text| text.starts_with(prefix.trim_end_matches(':')));
                net.and_then(|net| net.parse().ok())
                    .ok_or(addresses.to_string())
            }
            _ => Err(addresses.to_string()),
        }
    })
    .0
}

fn ip(lab: &Lab, args: &str) {
    shell(lab.internet.space(), &format!("ip {args}"));
}

//! `network.lan_access` in a whole node. The rules themselves are tested in `hepto-net`.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use hepto_tests::{
    DNS_ROOTS, Families, Lab, Lan, Pod, assert_lacks, ensure, isolated, shell, within,
};

use crate::{PROGRAM, TIMEOUT, add_setting, server, start_ready};

const HINT: &str = "W-NET-LAN-ACCESS";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

/// A refused connection has reached its target too.
fn is_reachable(pod: &Pod, target: &str) -> bool {
    let target = target.parse().expect("a socket address");
    let connect = || TcpStream::connect_timeout(&target, CONNECT_TIMEOUT);
    match pod.space.run(connect).expect("the pod's namespace") {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

fn wait_for_reachability(pod: &Pod, target: &str, expected: bool) {
    within(TIMEOUT, target, || {
        ensure(
            is_reachable(pod, target) == expected,
            format!("reachable: {}", !expected),
        )
    });
}

#[test]
fn config_without_the_key_gets_a_hint() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.wait_for_problem(HINT, TIMEOUT);
        add_setting(&node, "network", "lan_access = true");
        node.reload();
        assert_lacks(node.run(&["status", "--all"]).text, &[HINT]);
        node.shut_down();
    });
}

#[test]
fn created_node_keeps_pods_off_the_router() {
    isolated(|| {
        let lab = Lab::new(PROGRAM);
        lab.serve_dns_roots();
        let mut lan = Lan::new(&lab, 1, "192.168.1");
        lan.enable_upnp(&lab);
        let machine = lan.machine(&lab, 2, Families::Ipv4);
        machine.create("mars", &["--no-k3s"]).success();
        let mut node = machine.start("mars");
        let pod = Pod::start(&node, 1);
        let masquerade = "iptables -t nat -A POSTROUTING -s 10.42.0.0/16 -j MASQUERADE";
        shell(&node.netns().unwrap(), masquerade);
        let provider = "11.0.1.1:80";
        let router = "192.168.1.254:80";
        let resolver = "192.168.1.254:53";
        let public = format!("{}:80", lan.public_ipv4());
        wait_for_reachability(&pod, provider, true);
        assert!(!is_reachable(&pod, router) && !is_reachable(&pod, resolver));
        // Only port mapping reveals this address.
        wait_for_reachability(&pod, &public, false);

        machine.set_resolver("192.168.1.254");
        wait_for_reachability(&pod, resolver, true);
        node.edit_config(
            "[network]",
            &format!("[network]\ndns = [{:?}]", DNS_ROOTS[0]),
        );
        node.reload();
        assert!(!is_reachable(&pod, &public) && !is_reachable(&pod, router));
        // Running pods still use the former resolver.
        wait_for_reachability(&pod, resolver, true);

        node.edit_config(
            "lan_access = false",
            "lan_access = [\"192.168.1.254\", \"11.0.1.2\"]",
        );
        node.reload();
        wait_for_reachability(&pod, router, true);
        wait_for_reachability(&pod, &public, true);
        node.shut_down();

        machine.create("mars", &["--no-k3s"]).success();
        let config = std::fs::read_to_string(&node.config).unwrap();
        assert!(config.contains("lan_access = ["), "{config}");
    });
}

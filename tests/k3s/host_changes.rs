//! The host changes under a running node. A condition that the running node tolerates must not
//! break a reload, a start after a crash, or a restart.

use std::fs;
use std::net::IpAddr;

use hepto_tests::{
    Echo, LAN, Lab, Node, assert_contains, echo, enter, isolated, shell, until, within,
};
use serde_json::Value;

use crate::{
    TIMEOUT, add_setting, node_path, server, start_ready, start_with_pod, stop_node, wait_for_pid,
    wait_for_state,
};

/// Creates a server on a host with a private `/etc`.
fn server_with_private_etc() -> (Lab, Node) {
    let (lab, node) = server();
    let script = format!(
        "cd {:?}; mkdir etc work
         mount -t overlay overlay -o lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/work /etc",
        lab.directory
    );
    host(&node, &script);
    (lab, node)
}

/// Runs a script on the node's host and returns its stdout.
fn host(node: &Node, script: &str) -> String {
    shell(node.home().space(), script)
}

/// Replaces a file by renaming, as DHCP clients and editors do.
fn replace(node: &Node, path: &str, text: &str) {
    let replaced = || {
        let temporary = format!("{path}.fresh");
        fs::write(&temporary, text)?;
        fs::rename(&temporary, path)
    };
    enter(node.home().space(), replaced);
}

/// Waits until k3s is ready. Returns its PID and that of the pod.
fn pids(node: &Node) -> (Value, u32) {
    let k3s = wait_for_state(node, "ready")["pid"].take();
    (k3s, wait_for_pid(node, "pod"))
}

/// Reloads, crashes and restarts the node. The diagnostic must be reported each time, and the pod
/// must survive all but the restart.
fn assert_tolerates(node: &mut Node, code: &str) {
    let before = pids(node);
    let assert_unchanged = |node: &Node| {
        assert_eq!(pids(node), before);
        node.wait_for_problem(code, TIMEOUT);
    };
    node.reload();
    assert_unchanged(node);
    node.crash();
    node.start();
    assert_unchanged(node);
    node.shut_down();
    start_ready(node);
    node.wait_for_problem(code, TIMEOUT);
}

#[test]
fn node_follows_the_host_resolvers_and_keeps_the_last_ones() {
    isolated(|| {
        let (_lab, mut node) = server_with_private_etc();
        node.edit_config("\ndns = ", "\n# dns = ");
        let resolvers = |node: &Node, server: &str| {
            let expected = format!("nameserver {server}\n");
            until(
                TIMEOUT,
                &format!("{server} is in every resolv.conf"),
                || {
                    let etc = node_path(node, "etc-rancher").join("k3s/resolv.conf");
                    let seen = [
                        node.exec(&["cat", "/etc/resolv.conf"]),
                        node.exec_net(&["cat", "/etc/resolv.conf"]),
                        fs::read_to_string(etc).map_err(|error| error.to_string()),
                    ];
                    seen.iter()
                        .all(|text| text.as_ref().is_ok_and(|text| text.ends_with(&expected)))
                },
            );
        };
        replace(&node, "/etc/resolv.conf", "nameserver 192.168.77.254\n");
        start_with_pod(&mut node);
        resolvers(&node, "192.168.77.254");
        replace(&node, "/etc/resolv.conf", "nameserver 192.168.77.253\n");
        resolvers(&node, "192.168.77.253");

        // The router is off.
        replace(&node, "/etc/resolv.conf", "");
        let message = node.wait_for_problem("E-DNS-NONE", TIMEOUT);
        assert_contains(message, &["192.168.77.253"]);
        assert_tolerates(&mut node, "E-DNS-NONE");
        resolvers(&node, "192.168.77.253");
        replace(&node, "/etc/resolv.conf", "nameserver 192.168.77.252\n");
        resolvers(&node, "192.168.77.252");
        node.wait_for_no_problem("E-DNS-NONE", TIMEOUT);
        stop_node(node);
    });
}

#[test]
fn node_names_survive_a_replaced_hosts_file() {
    isolated(|| {
        let (_lab, mut node) = server_with_private_etc();
        start_with_pod(&mut node);
        let own = node.exec(&["cat", "/etc/hosts"]).expect("file access");
        assert!(own.contains("mars"), "{own}");
        replace(&node, "/etc/hosts", "127.0.0.1 localhost\n");
        until(TIMEOUT, "the node's hosts file is mounted again", || {
            node.exec(&["cat", "/etc/hosts"])
                .is_ok_and(|text| text == own)
        });
        assert_eq!(host(&node, "cat /etc/hosts"), "127.0.0.1 localhost\n");
        stop_node(node);
    });
}

#[test]
fn node_survives_a_lowered_host_mtu() {
    isolated(|| {
        let (_lab, mut node) = server_with_private_etc();
        start_with_pod(&mut node);
        host(&node, &format!("ip link set {LAN} mtu 1350"));
        let message = node.wait_for_problem("E-NET-MTU-PARENT", TIMEOUT);
        assert_contains(message, &["1350"]);
        assert_tolerates(&mut node, "E-NET-MTU-PARENT");
        let status = node.status().expect("node is running");
        assert_eq!(status["network"]["uplink"]["state"], "up");
        host(&node, &format!("ip link set {LAN} mtu 1500"));
        node.wait_for_no_problem("E-NET-MTU-PARENT", TIMEOUT);
        stop_node(node);
    });
}

#[test]
fn node_survives_the_host_taking_its_address() {
    isolated(|| {
        let (_lab, mut node) = server_with_private_etc();
        start_with_pod(&mut node);
        let [ipv4, ipv6] = node.spec.uplink;
        host(&node, &format!("ip address add {ipv4}/24 dev {LAN}"));
        // A running node depends on the host's address announcement; a start always detects the
        // conflict.
        node.crash();
        node.start();
        node.wait_for_problem("E-NET-ADDR-HOST", TIMEOUT);
        assert_tolerates(&mut node, "E-NET-ADDR-HOST");
        let has_address = |node: &Node, address: IpAddr| {
            let seen = node.exec_net(&["ip", "-o", "address", "show", "dev", "uplink"]);
            seen.is_ok_and(|text| text.contains(&format!(" {address}/")))
        };
        assert!(
            has_address(&node, ipv6) && !has_address(&node, ipv4),
            "the host keeps the IPv4 address"
        );
        host(&node, &format!("ip address del {ipv4}/24 dev {LAN}"));
        node.wait_for_no_problem("E-NET-ADDR-HOST", TIMEOUT);
        until(TIMEOUT, "the node has its address again", || {
            has_address(&node, ipv4)
        });
        stop_node(node);
    });
}

#[test]
fn flushed_host_link_routes_are_restored() {
    isolated(|| {
        let (_lab, mut node) = server_with_private_etc();
        add_setting(&node, "network", "host_link = true");
        start_with_pod(&mut node);
        let link = || {
            node.status().ok()?["network"]["host_link"]["link"]
                .as_str()
                .map(str::to_owned)
        };
        let (link, _) = within(TIMEOUT, "there is a link", || link().ok_or("none"));
        let wait_for_host_link = |node: &Node| {
            until(TIMEOUT, "host and node reach each other", || {
                node.spec.uplink.iter().all(|address| {
                    let reply = node.home().space().run(|| echo(Echo::new(*address)));
                    reply.expect("enter the home's namespace").is_ok()
                })
            });
        };
        wait_for_host_link(&node);
        let before = pids(&node);
        let flush =
            |link: &str| format!("ip -4 route flush dev {link}; ip -6 route flush dev {link}");
        host(&node, &flush(&link));
        shell(&node.space(), &flush("host0"));
        wait_for_host_link(&node);
        // Flush again while no supervisor is running.
        node.crash();
        node.netns().expect("the namespace stays");
        host(&node, &flush(&link));
        node.start();
        wait_for_host_link(&node);
        assert_eq!(pids(&node), before);
        let problems = node.field("/problems").to_string();
        assert!(!problems.contains("E-NET"), "{problems}");
        stop_node(node);
    });
}

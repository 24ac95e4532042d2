//! Nodes on rented servers: NAT mode, and single addresses with an on-link gateway.

use std::net::{TcpListener, UdpSocket};
use std::time::Instant;

use hepto_tests::{
    Addressing, Inventory, Lab, Node, NodeSpec, Provider, Router, Server, TIMEOUT, isolated,
    serve_dns, start_mesh, wait_for_mesh,
};
use serde_json::{Value, json};

use crate::mesh::stream;
use crate::new_lab;

/// A node in an IPv4-only home behind CGNAT, whose anchor is `server`.
fn behind_cgnat(lab: &Lab, server: &Server, number: u8, name: &str) -> (Node, Router) {
    let (router, home) = Router::create(lab, number);
    router.drop_family("ip6");
    router.set_symmetric_nat(true);
    let spec = NodeSpec {
        master: "mars".to_owned(),
        anchors: server.anchors(),
        ..router.spec(lab, name)
    };
    (lab.node(&home, spec), router)
}

/// Waits until `node` has a session with `name`, and returns that peer.
fn peer(node: &Node, name: &str) -> Value {
    node.wait_for_peer(name, "session", true)
}

#[test]
fn one_address_server_relays_between_homes_behind_cgnat() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let mars = lab.node(&server.home, server.spec(&lab, "mars"));
        let (venus, _router) = behind_cgnat(&lab, &server, 2, "venus");
        let (pluto, _router) = behind_cgnat(&lab, &server, 3, "pluto");
        let mut nodes = [mars, venus, pluto];
        start_mesh(&mut nodes);
        let [mars, venus, pluto] = &nodes;
        venus.wait_for_peer("pluto", "relay", "mars");
        stream(venus, pluto, 2);

        // The server sees the home's address, and advertises only its own public ones.
        let seen = peer(mars, "venus")["endpoint"].to_string();
        assert!(seen.contains("192.168.77.202:"), "{seen}");
        let public = json!(["198.51.100.10:51820", "[2001:db8:100::10]:51820"]);
        venus.wait_for_peer("mars", "endpoints", public);
        let status = mars.wait_until_ready();
        assert_eq!(status["network"]["uplink"]["kind"], "nat");
        assert_eq!(status["network"]["addresses"][0], "198.51.100.10/32");
        assert_eq!(status["network"]["nat"]["forwarded"], json!(["udp/51820"]));
        assert_eq!(status["mesh"]["anchors"][0]["state"], "is this node");
        mars.wait_for_field("/problems", json!([]));

        nodes[0].shut_down();
        nodes[0].start();
        Node::wait_for_mesh(&nodes.each_ref(), Instant::now(), 2 * TIMEOUT);
    });
}

#[test]
fn nodes_on_one_server_connect_and_leave_nothing_after_a_crash() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::SharedSubnet);
        let before = Inventory::of(&server.home);
        let spec = NodeSpec {
            master: "mars".to_owned(),
            storage: lab.directory.join("second"),
            ..server.spec(&lab, "venus").with("mesh", "port = 51821")
        };
        let specs = [server.spec(&lab, "mars"), spec];
        let mut nodes = specs.map(|spec| lab.node(&server.home, spec));
        start_mesh(&mut nodes);

        nodes[0].edit_config("[network]\n", "[network]\nopen = [\"tcp/8080\"]\n");
        nodes[0].reload();
        let forwarded = &nodes[0].wait_until_ready()["network"]["nat"]["forwarded"];
        assert_eq!(*forwarded, json!(["tcp/8080", "udp/51820"]));
        nodes[1].crash();
        nodes[1].start();
        wait_for_mesh(&nodes);

        for node in &mut nodes {
            node.crash();
            node.run(&["stop"]).success();
        }
        before.assert_no_leaks(&server.home);
    });
}

#[test]
fn port_in_use_fails_preflight_and_the_first_start_but_not_a_later_one() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::SharedSubnet);
        // The provider's router stands in for the DNS servers that preflight queries.
        let dns = ["198.51.100.1", "193.0.14.129", "2001:7fd::1"];
        let roots =
            ["193.0.14.129/32", "2001:7fd::1/128"].map(|net| net.parse().expect("a network"));
        provider.space().address("lab0", &roots).expect("addresses");
        serve_dns(provider.space(), &dns);
        let spec = server
            .spec(&lab, "mars")
            .with("network", "open = [\"tcp/80\"]");
        let mut mars = lab.node(&server.home, spec);
        let host = server.home.space();
        let wireguard = host.run(|| UdpSocket::bind("0.0.0.0:51820").expect("the port is free"));
        let before = Inventory::of(&server.home);
        let preflight = |mars: &Node| mars.run(&["preflight"]).stdout;
        let report = preflight(&mars);
        let is_conflict =
            |line: &str| line.contains("E-NET-NAT-PORT") && line.contains("udp/51820");
        assert!(report.lines().any(is_conflict), "{report}");
        mars.start();
        assert_eq!(mars.wait_for_exit(TIMEOUT).code(), Some(1));
        assert!(mars.log().contains("E-NET-NAT-PORT"), "{}", mars.log());
        before.assert_no_leaks(&server.home);

        drop(wireguard);
        let report = preflight(&mars);
        for line in [
            "forwarded ports: tcp/80, udp/51820",
            "Internet is reachable over IPv4",
            "Internet is reachable over IPv6",
            "is this node itself",
        ] {
            assert!(report.contains(line), "{line}: {report}");
        }
        assert!(!report.contains("W-PREFLIGHT-INTERNET"), "{report}");
        mars.start();
        mars.wait_until_ready();
        mars.shut_down();
        let _web_server = host.run(|| TcpListener::bind("0.0.0.0:80").expect("the port is free"));
        mars.start();
        let status = mars.wait_until_ready();
        assert_eq!(status["problems"][0]["code"], "E-NET-NAT-PORT");
        assert_eq!(status["network"]["nat"]["forwarded"], json!(["udp/51820"]));
    });
}

#[test]
fn additional_single_addresses_work_with_onlink_gateways() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let addresses = provider.assign(11);
        let spec = NodeSpec {
            nat: false,
            uplink: addresses,
            anchors: addresses.map(|address| address.to_string()).into(),
            ..server.spec(&lab, "mars")
        };
        let mars = lab.node(&server.home, spec);
        mars.edit_config("/24", "/32");
        mars.edit_config("/64", "/128");
        let [v4, v6] = server.gateways.map(|via| format!("\"{via}\""));
        let onlink = format!("[{{ via = {v4}, onlink = true }}, {{ via = {v6}, onlink = true }}]");
        mars.edit_config(&format!("[{v4}, {v6}]"), &onlink);
        // One peer per family.
        let (venus, _router) = behind_cgnat(&lab, &server, 2, "venus");
        let (pluto, router) = behind_cgnat(&lab, &server, 3, "pluto");
        router.restore_family("ip6");
        router.drop_family("ip");
        let mut nodes = [mars, venus, pluto];
        for node in &nodes[1..] {
            node.edit_config("198.51.100.10", "198.51.100.11");
            node.edit_config("2001:db8:100::10", "2001:db8:100::11");
        }
        nodes.iter_mut().for_each(Node::start);
        let [mars, venus, pluto] = &nodes;
        assert_eq!(peer(venus, "mars")["endpoint"], "198.51.100.11:51820");
        assert_eq!(peer(pluto, "mars")["endpoint"], "[2001:db8:100::11]:51820");
        mars.wait_until_ready();
        mars.wait_for_field("/problems", json!([]));
    });
}

//! An ingress node's TCP ports 80 and 443: in the router, in its firewall and in NAT mode. A
//! listener in the node's namespace stands in for the ingress controller.

use std::fs;
use std::net::{IpAddr, TcpStream};

use hepto_lab::Namespaces;
use hepto_tests::{
    Addressing, Lab, Node, NodeSpec, Provider, Router, TIMEOUT, isolated, shell, until, within,
};
use serde_json::json;

use super::{WAN, homes, load_rules, mapping_rules, start_miniupnpd, wait_for_mapping};
use crate::probes::listen;
use crate::{new_lab, seconds};

const ALL_PROTOCOLS: &str = "enable_upnp=yes\nenable_natpmp=yes";
const OPENED: &str = "the router has opened TCP ports 80 and 443";

fn ingress_node(lab: &Lab, number: u8, spec: NodeSpec) -> Node {
    let node = lab.node(&lab.home(number), spec);
    // The node is not running, so this only edits the file.
    assert_succeeds(&node, "opt-in");
    node
}

fn assert_succeeds(node: &Node, command: &str) {
    node.run(&["ingress", command]).success();
}

/// Connects to both web ports at `address`, and checks that the node sees the address `source`.
fn assert_visits(visitor: &Namespaces, source: &str, address: IpAddr, node: &Node) {
    for port in [80, 443] {
        let listener = listen(&node.space(), port);
        let connect = move || TcpStream::connect_timeout(&(address, port).into(), seconds(2));
        let attempt = || visitor.run(connect).expect("enter the namespace");
        let stream = within(TIMEOUT, "the visitor connects", attempt);
        listener.set_nonblocking(true).expect("a socket");
        let ((_accepted, seen), _) = within(TIMEOUT, "the node accepts", || listener.accept());
        assert_eq!(seen.ip().to_canonical().to_string(), source);
        // Close the visitor's end first, so that the port is free for the next listener.
        drop(stream);
    }
}

fn public_address() -> IpAddr {
    WAN[0].parse().expect("an address")
}

/// The router's DNAT rules for the web ports.
fn web_forwards(router: &Namespaces) -> Vec<String> {
    let rules = mapping_rules(router);
    let is_web = |rule: &&str| rule.contains("dnat") && !rule.contains("5182");
    rules.lines().filter(is_web).map(str::to_owned).collect()
}

fn wait_until_ports_are_closed(router: &Namespaces) {
    until(TIMEOUT, "both ports are closed", || {
        web_forwards(router).is_empty()
    });
}

#[test]
fn pcp_mappings_survive_a_router_restart_and_end_with_the_opt_out_after_a_crash() {
    isolated(|| {
        let [here, there] = homes();
        let router = here.internet.space();
        let visitor = there.internet.space();
        let daemon = start_miniupnpd(&here, ALL_PROTOCOLS);
        let mut mars = ingress_node(&here, 1, here.spec(1, "mars"));
        mars.start();
        for address in [public_address(), mars.spec.uplink[1]] {
            mars.wait_for_log(&format!("{OPENED} to this node address={address}"), TIMEOUT);
        }
        assert_visits(visitor, WAN[1], public_address(), &mars);

        drop(daemon);
        load_rules(router, "flush chain inet filter prerouting_miniupnpd");
        let _daemon = start_miniupnpd(&here, ALL_PROTOCOLS);
        until(TIMEOUT, "both ports are forwarded again", || {
            web_forwards(router).len() == 2
        });

        mars.crash();
        assert_succeeds(&mars, "opt-out");
        mars.start();
        wait_until_ports_are_closed(router);
        wait_for_mapping(&mars, "open", Some("PCP"));
    });
}

#[test]
fn second_node_in_a_home_reports_the_first_and_stop_closes_the_ports() {
    isolated(|| {
        let [here, there] = homes();
        let router = here.internet.space();
        let _daemon = start_miniupnpd(&here, "enable_upnp=yes\nenable_natpmp=no");
        let mut mars = ingress_node(&here, 1, here.spec(1, "mars"));
        let mut venus = ingress_node(&here, 2, here.spec(2, "venus"));
        mars.start();
        mars.wait_for_log(
            &format!("{OPENED} to this node address={}", WAN[0]),
            TIMEOUT,
        );
        venus.start();
        let cluster = &mars.spec.cluster;
        venus.wait_for_log(&format!("TCP port 80 to {cluster}.mars"), TIMEOUT);
        venus.shut_down();
        assert_visits(there.internet.space(), WAN[1], public_address(), &mars);
        mars.shut_down();
        wait_until_ports_are_closed(router);
    });
}

#[test]
fn router_that_forbids_low_ports_is_reported_and_still_maps_the_mesh() {
    isolated(|| {
        let [here, _there] = homes();
        let rules = "allow 1024-65535 0.0.0.0/0 1024-65535\ndeny 0-65535 0.0.0.0/0 0-65535";
        let _daemon = start_miniupnpd(&here, &format!("{ALL_PROTOCOLS}\n{rules}"));
        let mut mars = ingress_node(&here, 1, here.spec(1, "mars"));
        mars.start();
        mars.wait_for_log("W-PORT-CONFLICT", TIMEOUT);
        wait_for_mapping(&mars, "open", Some("PCP"));
        assert_eq!(web_forwards(here.internet.space()), [""; 0]);
    });
}

#[test]
fn port_range_is_reported_and_the_mesh_gets_a_port_in_it() {
    isolated(|| {
        let [here, _there] = homes();
        let rules = "allow 16384-32767 0.0.0.0/0 0-65535\ndeny 0-65535 0.0.0.0/0 0-65535";
        let _daemon = start_miniupnpd(&here, &format!("enable_upnp=yes\n{rules}"));
        let mut mars = ingress_node(&here, 1, here.spec(1, "mars"));
        mars.start();
        let mapping = wait_for_mapping(&mars, "open", Some("UPnP"));
        assert_eq!(mapping["endpoint"], "11.0.0.1:19052");
        mars.wait_for_log("moved the mesh's port to 19052", TIMEOUT);
        assert_eq!(web_forwards(here.internet.space()), [""; 0]);
    });
}

#[test]
fn router_does_not_publish_a_web_server_of_the_host() {
    isolated(|| {
        let [here, _there] = homes();
        let _daemon = start_miniupnpd(&here, ALL_PROTOCOLS);
        let home = here.home(1);
        let mut spec = here.spec(1, "mars");
        spec.nat = true;
        let default = "0.0.0.0/0".parse().expect("a network");
        let routed = home.space().route(default, spec.gateways[0], None);
        routed.expect("a default route");
        let mut mars = here.node(&home, spec);
        assert_succeeds(&mars, "opt-in");
        mars.start();
        mars.wait_for_log(OPENED, TIMEOUT);
        // The crash leaves the mappings in the router, and frees the host's ports.
        mars.wait_until_ready();
        mars.crash();
        let _web_server = listen(home.space(), 443);
        mars.start();
        mars.wait_for_log("E-NET-NAT-PORT", TIMEOUT);
        wait_until_ports_are_closed(here.internet.space());
    });
}

#[test]
fn one_address_server_opts_in_once_its_web_server_has_stopped() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let (router, visitor) = Router::create(&lab, 2);
        for gateway in router.spec(&lab, "visitor").gateways {
            shell(
                visitor.space(),
                &format!("ip route add default via {gateway}"),
            );
        }
        let mut mars = lab.node(&server.home, server.spec(&lab, "mars"));
        let web_server = listen(server.home.space(), 80);
        mars.start();
        mars.wait_until_ready();
        let config = fs::read_to_string(&mars.config).expect("the config");
        mars.run(&["ingress", "opt-in"]).assert_fails(&["tcp/80"]);
        assert_eq!(
            fs::read_to_string(&mars.config).expect("the config"),
            config
        );

        drop(web_server);
        assert_succeeds(&mars, "opt-in");
        let forwarded = || mars.field("/network/nat/forwarded");
        assert_eq!(forwarded(), json!(["tcp/80", "tcp/443", "udp/51820"]));
        let sources = ["192.168.77.202", "2001:db8:2::1"];
        for (source, address) in sources.into_iter().zip(server.addresses) {
            assert_visits(visitor.space(), source, address, &mars);
        }
        assert_succeeds(&mars, "opt-out");
        assert_eq!(forwarded(), json!(["udp/51820"]));
    });
}

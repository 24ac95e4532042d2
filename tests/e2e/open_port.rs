//! Automatic port mapping. One home's router runs Debian's miniupnpd, as many real routers do, with
//! an nftables firewall and NAT. The other home's router does only NAT.

mod ingress;

use std::fs;
use std::process::Command;
use std::time::Instant;

use hepto_lab::Namespaces;
use hepto_tests::{
    Lab, Miniupnpd, Node, Outcome, TIMEOUT, assert_contains, ensure, enter, isolated, shell,
    wait_for_mesh, within,
};
use serde_json::Value;

use crate::timing::record_time;
use crate::{new_lab, seconds};

/// The routers' WAN addresses. miniupnpd requires public ones.
const WAN: [&str; 2] = ["11.0.0.1", "11.0.0.2"];

/// The IPv6 address of the node in home 1. nft prints it in hex when it cannot infer the type.
const PINHOLE_ADDRESS: &str = "20010db8007700000000000000010001";

/// The router's firewall: allows replies, and the rules that miniupnpd adds to its chains.
const RULES: &str = "
table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain forward {
        type filter hook forward priority 0; policy drop;
        iifname lab0 accept
        ct state established,related accept
        jump miniupnpd
    }
    chain prerouting {
        type nat hook prerouting priority -100;
        jump prerouting_miniupnpd
    }
    chain postrouting {
        type nat hook postrouting priority 100;
        jump postrouting_miniupnpd
        oifname wan0 masquerade
    }
}";

/// Creates two homes behind routers, both with the same private subnet.
fn homes() -> [Lab; 2] {
    let labs = [new_lab(), new_lab()];
    let [here, there] = [0, 1].map(|home| labs[home].internet.space());
    let net = |home: usize| [format!("{}/24", WAN[home]).parse().expect("a network")];
    here.join(("wan0", &net(0)), (there, "wan0", &net(1)))
        .expect("a link between the routers");
    for router in [here, there] {
        enter(router, || fs::write("/proc/sys/net/ipv4/ip_forward", "1"));
        load_rules(router, RULES);
    }
    labs
}

/// Loads additional nftables rules on a router.
fn load_rules(router: &Namespaces, rules: &str) {
    Outcome::in_space(router, Command::new("nft").arg(rules)).success();
}

/// Starts miniupnpd on the lab's router, for both address families and in secure mode.
fn start_miniupnpd(lab: &Lab, options: &str) -> Miniupnpd {
    let config = lab.directory.join("miniupnpd.conf");
    let options = format!("ext_ifname6=wan0\nsecure_mode=yes\n{options}");
    Miniupnpd::start(lab.internet.space(), &config, &options)
}

/// Lists the nftables rules that miniupnpd has added.
fn mapping_rules(router: &Namespaces) -> String {
    let list = |chain| shell(router, &format!("nft list chain inet filter {chain}"));
    ["prerouting_miniupnpd", "miniupnpd"].map(list).concat()
}

/// Waits until the mesh's port is closed. A slow router deletes a mapping after its node has exited.
fn wait_until_unmapped(router: &Namespaces, daemon: &Miniupnpd) {
    within(TIMEOUT, "the port is closed", || {
        let rules = mapping_rules(router);
        let is_pinhole_stuck = daemon.refused_to_delete_renewed_pinhole();
        let mut left = rules.lines().filter(|rule| rule.contains("51820"));
        let is_closed = left.all(|rule| is_pinhole_stuck && rule.contains(PINHOLE_ADDRESS));
        ensure(is_closed, &rules)
    });
}

/// Returns the node's port mapping status for one address family.
fn mapping(node: &Node, v6: bool) -> Result<Value, String> {
    let status = node.status()?;
    let mut ports = status["mesh"]["open_port"].as_array().into_iter().flatten();
    let found = ports.find(|port| {
        let address = port["address"].as_str();
        address.is_some_and(|address| address.contains(':') == v6)
    });
    found.cloned().ok_or_else(|| status["mesh"].to_string())
}

/// Waits until the IPv4 port mapping has this state and protocol.
fn wait_for_mapping(node: &Node, state: &str, protocol: Option<&str>) -> Value {
    let what = format!("the port mapping is {state} via {protocol:?}");
    let poll = || {
        let port = mapping(node, false)?;
        let is_match = port["state"] == state && port["protocol"].as_str() == protocol;
        if is_match {
            Ok(port)
        } else {
            Err(port.to_string())
        }
    };
    within(TIMEOUT, &what, poll).0
}

/// Waits until the node in home 1 has opened the router's IPv6 firewall with this protocol.
fn wait_for_pinhole(node: &Node, router: &Namespaces, protocol: &str) {
    within(TIMEOUT, "the IPv6 pinhole is open", || {
        let port = mapping(node, true)?;
        let is_open = port["state"] == "open" && port["protocol"] == protocol;
        ensure(is_open, port)
    });
    assert_contains(mapping_rules(router), &[PINHOLE_ADDRESS]);
}

#[test]
fn nat_mode_maps_the_port_for_the_hosts_address() {
    isolated(|| {
        let [here, _there] = homes();
        let daemon = start_miniupnpd(&here, "enable_upnp=yes\nenable_natpmp=yes");
        let home = here.home(1);
        let mut spec = here.spec(1, "mars");
        spec.nat = true;
        let default = "0.0.0.0/0".parse().expect("a network");
        let routed = home.space().route(default, spec.gateways[0], None);
        routed.expect("a default route");
        let mut mars = here.node(&home, spec);
        mars.start();
        let port = wait_for_mapping(&mars, "open", Some("PCP"));
        assert_eq!(port["address"], "192.168.77.1");
        assert_eq!(port["endpoint"], "11.0.0.1:51820");
        mars.shut_down();
        wait_until_unmapped(here.internet.space(), &daemon);
    });
}

#[test]
fn home_without_manual_forwarding_can_be_an_anchor() {
    isolated(|| {
        let [here, there] = homes();
        let router = here.internet.space();
        let daemon = start_miniupnpd(&here, "enable_upnp=yes\nenable_natpmp=yes");
        let mut mars = here.node(&here.home(1), here.spec(1, "mars"));
        let preflight = mars.cli(&["preflight"]);
        let preflight = String::from_utf8_lossy(&preflight.stdout);
        assert_contains(&preflight, &["forwards 11.0.0.1:51820 to this node (PCP)"]);
        wait_until_unmapped(router, &daemon);
        mars.start();
        let port = wait_for_mapping(&mars, "open", Some("PCP"));
        assert_eq!(port["endpoint"], "11.0.0.1:51820");
        wait_for_pinhole(&mars, router, "PCP");

        // The other home knows only the router's public address, and has no port forward itself.
        let mut spec = there.spec(2, "venus");
        spec.master = "mars".into();
        spec.anchors = vec![WAN[0].into()];
        spec.cluster.clone_from(&mars.spec.cluster);
        let mut venus = there.node(&there.home(2), spec);
        venus.start();
        wait_for_mesh([&mars, &venus]);
        let peers = venus.peers().expect("the node responds");
        let endpoints = peers[0]["endpoints"].to_string();
        assert!(endpoints.contains("11.0.0.1:51820"), "{endpoints}");

        let start = Instant::now();
        mars.shut_down();
        record_time("shutdown with a mapping", start.elapsed(), seconds(5));
        wait_until_unmapped(router, &daemon);
    });
}

#[test]
fn new_router_is_discovered_and_mapping_survives_reload_until_disabled() {
    isolated(|| {
        let [here, _there] = homes();
        let router = here.internet.space();
        let home = here.home(1);
        let mut mars = here.node(&home, here.spec(1, "mars"));
        mars.start();
        wait_for_mapping(&mars, "silent", None);
        // The link comes back with a UPnP-only router. miniupnpd always serves PCP over IPv6, so
        // block it.
        let no_pcp = "table inet input { chain input { type filter hook input priority 0; udp dport 5351 reject; }; }";
        load_rules(router, no_pcp);
        let daemon = start_miniupnpd(&here, "enable_upnp=yes\nenable_natpmp=no");
        here.internet
            .carrier(&home, false)
            .expect("set the carrier");
        mars.wait_for_log("change=Down", TIMEOUT);
        here.internet.carrier(&home, true).expect("set the carrier");
        let port = wait_for_mapping(&mars, "open", Some("UPnP"));
        assert_eq!(port["endpoint"], "11.0.0.1:51820");
        assert_contains(mapping_rules(router), &["192.168.77.101"]);

        wait_for_pinhole(&mars, router, "UPnP");

        mars.reload();
        wait_for_mapping(&mars, "open", Some("UPnP"));
        assert_contains(mapping_rules(router), &["51820"]);

        let off = mars.spec.clone().with("mesh", "open_port = false");
        drop(here.node_at(&home, off, mars.config.clone()));
        mars.reload();
        wait_until_unmapped(router, &daemon);
        assert!(mapping(&mars, false).is_err(), "port mapping is disabled");
        drop(daemon);
    });
}

#[test]
fn refused_mapping_is_reported() {
    isolated(|| {
        let [here, _there] = homes();
        let rules = "enable_upnp=yes\nenable_natpmp=no\ndeny 0-65535 0.0.0.0/0 0-65535";
        let _daemon = start_miniupnpd(&here, rules);
        let mut mars = here.node(&here.home(1), here.spec(1, "mars"));
        mars.start();
        let port = within(TIMEOUT, "the router refuses", || {
            let port = mapping(&mars, false)?;
            if port["state"] == "refused" {
                Ok(port)
            } else {
                Err(port.to_string())
            }
        });
        let text = port.0["text"].as_str().unwrap_or_default().to_owned();
        assert!(text.contains("does not open the port"), "{text}");
        let status = mars.cli(&["status"]);
        assert!(String::from_utf8_lossy(&status.stdout).contains(&text));
    });
}

#[test]
fn router_daemon_restart_renews_the_mapping_immediately() {
    isolated(|| {
        let [here, _there] = homes();
        let router = here.internet.space();
        let options = "enable_upnp=yes\nenable_natpmp=yes";
        let daemon = start_miniupnpd(&here, options);
        let mut mars = here.node(&here.home(1), here.spec(1, "mars"));
        mars.start();
        wait_for_mapping(&mars, "open", Some("PCP"));
        // The node's link stays up, as it would behind a switch.
        drop(daemon);
        load_rules(router, "flush chain inet filter prerouting_miniupnpd");
        assert!(!mapping_rules(router).contains("dnat"));
        let _daemon = start_miniupnpd(&here, options);
        let (_, elapsed) = within(TIMEOUT, "the port is forwarded again", || {
            let rules = mapping_rules(router);
            ensure(rules.contains("dnat"), rules)
        });
        println!("open again after {elapsed:?}");
    });
}

#[test]
fn double_nat_is_reported_with_pcp() {
    isolated(|| {
        assert_double_nat_is_reported("enable_upnp=yes\nenable_natpmp=yes");
    });
}

#[test]
fn double_nat_is_reported_with_upnp() {
    isolated(|| {
        assert_double_nat_is_reported("enable_upnp=yes\nenable_natpmp=no");
    });
}

fn assert_double_nat_is_reported(options: &str) {
    let [here, _there] = homes();
    let renumber = "ip -4 address flush dev wan0; ip address add 192.168.0.7/24 dev wan0";
    shell(here.internet.space(), renumber);
    let _daemon = start_miniupnpd(&here, options);
    let mut mars = here.node(&here.home(1), here.spec(1, "mars"));
    mars.start();
    within(TIMEOUT, "double NAT is reported", || {
        let port = mapping(&mars, false)?.to_string();
        ensure(port.contains("behind another router"), port)
    });
}

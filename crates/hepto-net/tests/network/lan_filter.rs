//! Pods stay off the owner's network. The namespace `lan` has the addresses of the router, of the
//! home's devices and of the Internet.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use hepto_net::{Event, LanFilter, Network, Settings, UplinkKind};

use crate::advertisement::advertise;
use crate::firewall::Reachability::{Dropped, Reachable};
use crate::firewall::{assert_reachability, hide_nft};
use crate::lab::*;
use crate::nat::{nat_settings, server};

const BLOCKED: &[&str] = &[
    // The router, also by its public address.
    "192.0.2.254:80",
    "[2001:db8::ffff]:80",
    "198.51.100.7:80",
    // The host.
    "192.0.2.10:22",
    "[2001:db8::10]:22",
    // A device that is not a resolver.
    "192.0.2.30:53",
    // The outer router of a double NAT, and a provider's NAT.
    "192.168.0.1:80",
    "[2001:db8:0:1::1]:80",
    "[fd12::1]:80",
    "100.64.0.1:80",
];

const ALLOWED: &[&str] = &[
    // The Internet.
    "203.0.113.5:80",
    "[2001:db8:5::5]:80",
    // The resolvers.
    "192.0.2.254:53",
    "[2001:db8::ffff]:53",
    // The owner's list.
    "192.0.2.20:80",
    "[2001:db8::20]:80",
];

/// A Service whose endpoint is the router.
const SERVICE: &str = "10.43.0.9:80";

/// What flannel and kube-proxy add: masquerading, a host port and [`SERVICE`].
const KUBERNETES_RULES: &str = "table inet kubernetes {
    chain prerouting {
        type nat hook prerouting priority -100
        iifname uplink tcp dport 443 dnat ip to 10.42.0.2
        iifname uplink tcp dport 443 dnat ip6 to fd00:0:0:100::2
        ip daddr 10.43.0.9 dnat ip to 192.0.2.254
    }
    chain postrouting {
        type nat hook postrouting priority 100
        iifname cni0 masquerade
    }
}
";

fn restricted(settings: Settings) -> Settings {
    let filter = LanFilter {
        allowed: vec![
            "192.0.2.20/32".parse().unwrap(),
            "2001:db8::20/124".parse().unwrap(),
        ],
        resolvers: vec![
            "192.0.2.254".parse().unwrap(),
            "2001:db8::ffff".parse().unwrap(),
        ],
        public_addresses: vec!["198.51.100.7".parse().unwrap()],
    };
    Settings {
        lan_filter: Some(filter),
        ..settings
    }
}

/// Creates the home, and a node with one pod.
async fn start(settings: Settings) -> Network {
    server();
    ip("-n lan address add fe80::1/64 dev ens1 nodad");
    for target in [BLOCKED, ALLOWED].concat() {
        let address = target.parse::<SocketAddr>().unwrap().ip();
        let known = ip(&format!("address show to {address}"))
            + &ip(&format!("-n lan address show to {address}"));
        if known.is_empty() {
            ip(&format!("-n lan address add {address} dev ens1 nodad"));
        }
    }
    let network = open_converged(settings).await;
    ip("netns add pod");
    inside("ip link add cni0 type veth peer name eth0 netns pod");
    inside("ip link set cni0 up");
    ip("-n pod link set eth0 up");
    for (prefix, length) in [("10.42.0.", 24), ("fd00:0:0:100::", 64)] {
        inside(&format!("ip address add {prefix}1/{length} dev cni0 nodad"));
        ip(&format!(
            "-n pod address add {prefix}2/{length} dev eth0 nodad"
        ));
        ip(&format!("-n pod route add default via {prefix}1"));
    }
    std::fs::write("/run/kubernetes.nft", KUBERNETES_RULES).unwrap();
    inside("nft -f /run/kubernetes.nft");
    wait_for_addresses();
    network
}

fn wait_for_addresses() {
    wait_until("usable addresses", || {
        inside("ip address show tentative").is_empty()
    });
}

/// Adopts the namespace with other settings, as a reload does.
async fn reload(network: Network, settings: Settings) -> Network {
    drop(network);
    open_converged(settings).await
}

#[track_caller]
fn assert_reachable(from: &str, targets: &[&str]) {
    for target in targets {
        assert_reachability(from, target, Reachable);
    }
}

fn assert_blocked(targets: &[&str]) {
    thread::scope(|scope| {
        for target in targets {
            scope.spawn(move || assert_reachability("pod", target, Dropped));
        }
    });
}

pub async fn check_filter(mut settings: Settings, has_nft: bool) {
    settings.host_link = true;
    let mut network = start(settings.clone()).await;
    converge(&mut network).await;
    let blocked = [BLOCKED, &[SERVICE]].concat();
    assert_reachable("pod", &blocked);
    if !has_nft {
        inside("nft delete table inet hepto");
        hide_nft();
    }

    let mut network = reload(network, restricted(settings.clone())).await;
    assert_eq!(converge_steps(&mut network).await, "");
    assert_blocked(&blocked);
    assert_reachable("pod", ALLOWED);
    assert_reachable(NAMESPACE, BLOCKED);
    let sites = match settings.uplink.kind {
        UplinkKind::Nat => ["192.0.2.10:443", "[2001:db8::10]:443"],
        _ => ["192.0.2.1:443", "[2001:db8::1]:443"],
    };
    assert_reachable("lan", &sites);
    // The router's link-local address is on another link.
    ip("-n pod route add fe80::1 via fd00:0:0:100::1 dev eth0");
    let ping = try_run("ip", "netns exec pod ping -c 1 -W 0.4 fe80::1%eth0");
    assert_eq!(ping.status.code(), Some(1), "{ping:?}");

    let network = reload(network, settings).await;
    assert_reachable("pod", &blocked);
    close(network).await;
}

#[test]
fn macvlan_is_filtered() {
    isolated(|| check_filter(settings(), true));
}

#[test]
fn nat_is_filtered() {
    isolated(|| check_filter(nat_settings(), true));
}

#[test]
fn iptables_filters_like_nft() {
    isolated(|| check_filter(settings(), false));
}

/// Handles events as the daemon does, until the rules mention `prefix` or no longer do.
async fn wait_for_rule(network: &mut Network, prefix: &str, is_expected: bool) {
    while inside("nft list chain inet hepto lan").contains(prefix) != is_expected {
        expect_event(network, Event::Renumbered).await;
        converge(network).await;
    }
}

/// Consumes the events of the first observation, which reports no drift.
async fn settle(network: &mut Network) {
    while network.take_event().await.unwrap().is_some() {}
    converge(network).await;
}

#[test]
fn advertised_prefix_is_blocked() {
    isolated(async || {
        let mut settings = restricted(settings());
        settings.uplink.auto = true;
        let mut network = start(settings).await;
        std::fs::write("/proc/sys/net/ipv6/conf/ens1/accept_ra", "0").unwrap();
        ip("-n lan address add 2001:db8:7::ffff/64 dev ens1 nodad");
        settle(&mut network).await;
        let router = ["[2001:db8:7::ffff]:80"];
        assert_reachable("pod", &router);
        advertise("2001:db8:7::", 1800, 3600);
        wait_for_rule(&mut network, "2001:db8:7::/56", true).await;
        wait_for_addresses();
        assert_reachable(NAMESPACE, &router);
        assert_blocked(&router);
        assert_reachable("pod", ALLOWED);
        close(network).await;
    });
}

#[test]
fn on_link_prefix_is_blocked_but_not_the_routes_of_a_vpn() {
    isolated(async || {
        let mut network = start(restricted(settings())).await;
        ip("route add 2001:db8:5::/64 dev ens1 proto ra");
        ip("route add 128.0.0.0/1 dev ens1");
        converge(&mut network).await;
        assert_reachable(NAMESPACE, &["[2001:db8:5::5]:80"]);
        assert_blocked(&["[2001:db8:5::5]:80"]);
        assert_reachable("pod", &["203.0.113.5:80"]);
        close(network).await;
    });
}

async fn check_host_prefix(settings: Settings) {
    let mut network = start(restricted(settings)).await;
    settle(&mut network).await;
    for (address, prefix, device) in [
        ("2001:db8:5::10/64", "2001:db8:5::/56", "[2001:db8:5::5]:80"),
        ("203.0.113.10/24", "203.0.113.0/24", "203.0.113.5:80"),
    ] {
        ip(&format!("address add {address} dev ens1 noprefixroute"));
        ip(&format!("-n lan route add {prefix} dev ens1"));
        wait_for_rule(&mut network, prefix, true).await;
        assert_reachable(NAMESPACE, &[device]);
        assert_blocked(&[device]);
        ip(&format!("address delete {address} dev ens1"));
        wait_for_rule(&mut network, prefix, false).await;
        assert_reachable("pod", &[device]);
    }
    close(network).await;
}

#[test]
fn static_node_follows_the_prefixes_of_the_host() {
    isolated(|| check_host_prefix(settings()));
}

#[test]
fn nat_follows_the_prefixes_of_the_host() {
    isolated(|| check_host_prefix(nat_settings()));
}

#[test]
fn reload_cuts_off_open_connections_and_never_lifts_the_filter() {
    isolated(async || {
        let network = start(settings()).await;
        let listener = within("lan", || TcpListener::bind("192.0.2.254:80").unwrap());
        let mut pod = within("pod", || TcpStream::connect("192.0.2.254:80").unwrap());
        let (mut router, _) = listener.accept().unwrap();
        ip("address add 203.0.113.10/24 dev ens1");
        drop(reload(network, restricted(settings())).await);
        // Before the first convergence.
        let network = open(restricted(settings())).await;
        assert_blocked(&["203.0.113.5:80"]);
        pod.write_all(b"GET").unwrap();
        router
            .set_read_timeout(Some(Duration::from_millis(400)))
            .unwrap();
        assert!(router.read_exact(&mut [0; 3]).is_err());
        close(network).await;
    });
}

#[test]
fn pod_cannot_use_the_address_of_a_device() {
    isolated(async || {
        let network = start(settings()).await;
        ip("-n pod address add fd12::1/128 dev eth0 nodad preferred_lft 0");
        assert_reachable("pod", &["[fd00:0:0:100::1]:80"]);
        let node = within(NAMESPACE, || UdpSocket::bind("[::]:4000").unwrap());
        let pod = within("pod", || UdpSocket::bind("[fd12::1]:0").unwrap());
        let is_delivered = |timeout| {
            node.set_read_timeout(Some(timeout)).unwrap();
            pod.send_to(b"x", "[fd00:0:0:100::1]:4000").unwrap();
            node.recv(&mut [0]).is_ok()
        };
        assert!(is_delivered(TIMEOUT));
        let network = reload(network, restricted(settings())).await;
        assert!(!is_delivered(Duration::from_millis(400)));
        close(network).await;
    });
}

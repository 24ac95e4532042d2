//! The NAT uplink: translation, port forwarding, adoption and cleanup.

mod firewalls;
mod forwarding;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use hepto_diagnostic::Code;
use hepto_net::{Event, Network, OpenPort, Proto, Settings, UplinkKind, teardown};

use crate::lab::*;

/// The host's addresses, and those of a peer beyond its router. IPv4 first.
const HOST: [&str; 2] = ["192.0.2.10", "2001:db8::10"];
const PEER: [&str; 2] = ["203.0.113.5", "2001:db8:5::5"];

/// The namespace of a second node.
const SECOND: &str = "hepto-acides.venus";

/// The time to wait for a packet that should be dropped.
const DROP_TIMEOUT: Duration = Duration::from_millis(300);

/// Gives the host one address and a default route per family, with forwarding off.
pub fn server() {
    // A new namespace may inherit these from the machine.
    set_sysctl("net/ipv4/ip_forward", "0");
    set_sysctl("net/ipv6/conf/all/forwarding", "0");
    set_sysctl("net/ipv6/conf/default/accept_dad", "0");
    setup_lan();
    ip("-n lan link set lo up");
    for peer in PEER {
        ip(&format!("-n lan address add {peer} dev lo"));
    }
    ip("address add 192.0.2.10/24 dev ens1");
    ip("address add 2001:db8::10/64 dev ens1 nodad");
    ip("route add default via 192.0.2.254");
    ip("route add default via 2001:db8::ffff");
}

fn set_sysctl(path: &str, value: &str) {
    std::fs::write(format!("/proc/sys/{path}"), value).unwrap();
}

fn sysctl(path: &str) -> String {
    let value = std::fs::read_to_string(format!("/proc/sys/{path}"));
    value.unwrap().trim().to_owned()
}

fn port(proto: Proto, port: u16) -> OpenPort {
    OpenPort { proto, port }
}

pub fn nat_settings() -> Settings {
    let mut settings = settings();
    let uplink = &mut settings.uplink;
    uplink.kind = UplinkKind::Nat;
    uplink.mac = None;
    uplink.addresses = Vec::new();
    uplink.gateways = Vec::new();
    uplink.forwarded = vec![port(Proto::Udp, 51820), port(Proto::Tcp, 443)];
    settings
}

/// A second node, with the mesh port 51821.
fn second_settings() -> Settings {
    let mut settings = nat_settings();
    settings.namespace = SECOND.into();
    settings.marker = "hepto:acides:venus".into();
    settings.uplink.forwarded = vec![port(Proto::Udp, 51821)];
    settings.firewall = hepto_net::Firewall::Off;
    settings
}

async fn start(settings: Settings) -> Network {
    let namespace = settings.namespace.clone();
    let mut network = open(settings).await;
    assert!(is_up(&converge(&mut network).await));
    wait_until("usable addresses", || {
        ip(&format!("-n {namespace} address show dev uplink tentative")).is_empty()
    });
    network
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

fn udp(namespace: &str, address: SocketAddr) -> UdpSocket {
    within(namespace, move || UdpSocket::bind(address).unwrap())
}

/// A dual-stack UDP socket.
fn mesh_socket(namespace: &str, port: u16) -> UdpSocket {
    udp(namespace, at("::", port))
}

/// Sends to `destination` until `to` receives it, and returns the source that `to` sees.
fn deliver_within(
    timeout: Duration,
    from: &UdpSocket,
    destination: SocketAddr,
    to: &UdpSocket,
) -> Option<SocketAddr> {
    const INTERVAL: Duration = Duration::from_millis(100);
    to.set_read_timeout(Some(INTERVAL)).unwrap();
    // Identifies this call's datagrams among late ones of earlier calls.
    let payload = format!("{:?}", std::time::Instant::now());
    let mut buffer = [0; 128];
    for _ in 0..timeout.as_millis() / INTERVAL.as_millis() {
        from.send_to(payload.as_bytes(), destination).unwrap();
        while let Ok((length, source)) = to.recv_from(&mut buffer) {
            if buffer[..length] == *payload.as_bytes() {
                return Some(SocketAddr::new(source.ip().to_canonical(), source.port()));
            }
        }
    }
    None
}

fn deliver(from: &UdpSocket, destination: SocketAddr, to: &UdpSocket) -> Option<SocketAddr> {
    deliver_within(TIMEOUT, from, destination, to)
}

fn is_dropped(from: &UdpSocket, destination: SocketAddr, to: &UdpSocket) -> bool {
    deliver_within(DROP_TIMEOUT, from, destination, to).is_none()
}

/// Checks new flows in both directions and both families, and the source address of each.
#[track_caller]
fn assert_connected() {
    let node = mesh_socket(NAMESPACE, 51820);
    for (host, peer) in HOST.into_iter().zip(PEER) {
        let [caller, callee] = [0, 0].map(|port| udp("lan", at(peer, port)));
        let inbound = deliver(&caller, at(host, 51820), &node);
        assert_eq!(inbound, caller.local_addr().ok(), "inbound to {host}");
        let outbound = deliver(&node, callee.local_addr().unwrap(), &callee);
        assert_eq!(outbound, Some(at(host, 51820)), "outbound to {peer}");
    }
}

/// Everything on the host that a NAT uplink changes.
fn host_state() -> String {
    let sysctls = "-r . /proc/sys/net/ipv4/conf /proc/sys/net/ipv6/conf \
        --include=*forwarding --include=accept_ra --include=accept_redirects";
    let links = ip("-br link");
    let links = links.lines().filter_map(|line| line.split(' ').next());
    [
        links.collect::<Vec<_>>().join("\n"),
        run("nft", "--stateless list ruleset"),
        run("grep", sysctls),
        format!("registry: {}", Path::new("/run/hepto.nat").exists()),
    ]
    .join("\n")
}

async fn close_and_compare(network: Network, before: &str) {
    close(network).await;
    assert_eq!(host_state(), before);
}

#[test]
fn translates_both_families_and_cleans_up() {
    isolated(async || {
        server();
        let before = host_state();
        let mut network = start(nat_settings()).await;
        assert_connected();
        let host: Vec<IpAddr> = HOST
            .iter()
            .map(|address| address.parse().unwrap())
            .collect();
        let is_hosts = |event: &Event| *event == Event::Addresses(host.clone());
        event(&mut network, is_hosts).await;
        assert_eq!(network.routers()[0].to_string(), "192.0.2.254");

        // A published port, from outside and from the host itself.
        let listener = within(NAMESPACE, || TcpListener::bind("[::]:443").unwrap());
        for address in HOST {
            let connect = move || TcpStream::connect_timeout(&at(address, 443), TIMEOUT).unwrap();
            for client in [within("lan", connect), connect()] {
                let source = listener.accept().unwrap().1.ip().to_canonical();
                assert_eq!(source, client.local_addr().unwrap().ip());
            }
        }

        let rules = run("nft", "--handle list ruleset");
        assert_eq!(converge_steps(&mut network).await, "");
        assert_eq!(run("nft", "--handle list ruleset"), rules);
        close_and_compare(network, &before).await;
        let flows = std::fs::read_to_string("/proc/net/nf_conntrack").unwrap_or_default();
        assert!(!flows.contains("198.19."), "{flows}");
    });
}

#[test]
fn works_on_a_host_with_an_onlink_gateway() {
    isolated(async || {
        server();
        ip("address flush dev ens1 scope global");
        ip("route flush default");
        ip("-6 route flush default");
        ip("address add 192.0.2.10/32 dev ens1");
        ip("address add 2001:db8::10/128 dev ens1 nodad");
        ip("route add default via 192.0.2.254 dev ens1 onlink");
        ip("route add default via 2001:db8::ffff dev ens1 onlink");
        let network = start(nat_settings()).await;
        assert_connected();
        close(network).await;
    });
}

#[test]
fn restart_replaces_stale_conntrack_entries() {
    isolated(async || {
        server();
        // Any stateful firewall keeps conntrack active while the node is stopped.
        run("nft", "add table inet host");
        run(
            "nft",
            "add chain inet host input { type filter hook input priority 0 ; }",
        );
        run("nft", "add rule inet host input ct state new accept");
        let peers = PEER.map(|peer| udp("lan", at(peer, 4000)));
        for _ in 0..2 {
            let stand_in = UdpSocket::bind("[::]:51820").unwrap();
            for (host, peer) in HOST.into_iter().zip(&peers) {
                assert!(deliver(peer, at(host, 51820), &stand_in).is_some());
            }
            drop(stand_in);
            let network = start(nat_settings()).await;
            let node = mesh_socket(NAMESPACE, 51820);
            for (host, peer) in HOST.into_iter().zip(&peers) {
                let address = peer.local_addr().unwrap();
                assert_eq!(deliver(&node, address, peer), Some(at(host, 51820)));
                assert_eq!(deliver(peer, at(host, 51820), &node), Some(address));
            }
            close(network).await;
        }
    });
}

#[test]
fn two_nodes_reach_each_other_and_the_last_one_restores() {
    isolated(async || {
        server();
        let before = host_state();
        let second = start(second_settings()).await;
        let first = start(nat_settings()).await;
        let one = mesh_socket(NAMESPACE, 51820);
        let two = mesh_socket(SECOND, 51821);
        for host in HOST {
            assert_eq!(deliver(&one, at(host, 51821), &two), Some(at(host, 51820)));
            assert_eq!(deliver(&two, at(host, 51820), &one), Some(at(host, 51821)));
        }
        // Only through forwarded ports.
        let direct = SocketAddr::new(second.nat().unwrap().transfer[0].addr(), 51821);
        assert!(is_dropped(&one, direct, &two));
        drop((one, two));
        // The node that enabled forwarding stops first.
        assert_eq!(codes(&second.close().await), []);
        assert_connected();
        close_and_compare(first, &before).await;
    });
}

#[test]
fn survives_a_crash_and_is_adopted_or_torn_down() {
    isolated(async || {
        server();
        run("iptables-nft", "-P FORWARD DROP");
        let before = host_state();
        drop(start(nat_settings()).await);
        assert_connected();
        let running = host_state();
        let mut network = Network::resume(nat_settings()).await.unwrap();
        assert_eq!(converge_steps(&mut network).await, "");
        assert_eq!(host_state(), running);
        drop(network);
        assert_eq!(codes(&teardown(NAMESPACE, MARKER).await), []);
        assert_eq!(host_state(), before);
    });
}

#[test]
fn replaces_the_link_of_a_killed_preflight() {
    isolated(async || {
        server();
        let before = host_state();
        let namespace = "hepto-preflight".into();
        drop(
            start(Settings {
                namespace,
                ..nat_settings()
            })
            .await,
        );
        let network = start(nat_settings()).await;
        assert_connected();
        close_and_compare(network, &before).await;
    });
}

#[test]
fn changing_the_mode_replaces_the_uplink() {
    isolated(async || {
        server();
        let before = host_state();
        drop(start(settings()).await);
        drop(start(nat_settings()).await);
        assert_connected();
        let network = start(settings()).await;
        assert_eq!(host_state(), before);
        close(network).await;
    });
}

#[test]
fn port_in_use_on_the_host_is_not_forwarded() {
    isolated(async || {
        server();
        let web_server = TcpListener::bind("0.0.0.0:443").unwrap();
        let mut network = open(nat_settings()).await;
        let error = network.converge().await.unwrap_err();
        assert_eq!(error.code(), Code::E_NET_NAT_PORT);
        assert!(error.to_string().contains("tcp/443"), "{error}");
        assert_eq!(network.nat().unwrap().ports, [port(Proto::Udp, 51820)]);
        let connect = || TcpStream::connect_timeout(&at(HOST[0], 443), TIMEOUT).unwrap();
        let client = within("lan", connect);
        assert_eq!(web_server.accept().unwrap().1, client.local_addr().unwrap());
        assert_connected();

        drop((client, web_server));
        converge(&mut network).await;
        assert_eq!(network.nat().unwrap().ports.len(), 2);
        // Now the host's program is the one that gets the error.
        let refused = TcpListener::bind("0.0.0.0:443").unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::AddrInUse);
        close(network).await;
    });
}

#[test]
fn removing_a_port_ends_its_flows() {
    isolated(async || {
        server();
        let mut settings = second_settings();
        drop(start(settings.clone()).await);
        let peer = udp("lan", at(PEER[0], 0));
        let node = mesh_socket(SECOND, 51821);
        assert!(deliver(&peer, at(HOST[0], 51821), &node).is_some());
        settings.uplink.forwarded = vec![port(Proto::Udp, 51822)];
        let network = start(settings).await;
        let service = UdpSocket::bind("0.0.0.0:51821").unwrap();
        assert!(deliver(&peer, at(HOST[0], 51821), &service).is_some());
        close(network).await;
    });
}

#[test]
fn transfer_network_avoids_the_hosts_routes() {
    isolated(async || {
        server();
        let mut network = start(nat_settings()).await;
        let transfer = |network: &Network| network.nat().unwrap().transfer[0].to_string();
        assert!(transfer(&network).starts_with("198.19."));
        ip("route add 198.18.0.0/15 dev ens1");
        ip("route add 10.0.0.0/8 dev ens1");
        ip("route add 128.0.0.0/1 via 192.0.2.254");
        expect_event(&mut network, Event::Renumbered).await;
        converge(&mut network).await;
        assert!(transfer(&network).starts_with("172.30."));
        assert_connected();
        close(network).await;
    });
}

#[test]
fn follows_the_hosts_addresses() {
    isolated(async || {
        server();
        ip("address flush dev ens1 scope global");
        ip("address add 192.0.2.77/24 dev ens1");
        let mut network = start(nat_settings()).await;
        assert_eq!(sysctl("net/ipv6/conf/all/forwarding"), "0");
        assert_eq!(inside("ip -6 route show default"), "");
        ip("address del 192.0.2.77/24 dev ens1");
        ip("address add 192.0.2.10/24 dev ens1");
        ip("address add 2001:db8::10/64 dev ens1 nodad");
        ip("route replace default via 192.0.2.254");
        ip("route replace default via 2001:db8::ffff");
        expect_event(&mut network, Event::Renumbered).await;
        converge(&mut network).await;
        let both = |event: &Event| matches!(event, Event::Addresses(all) if all.len() == 2);
        event(&mut network, both).await;
        assert_connected();
        close(network).await;
    });
}

#[test]
fn host_services_are_reachable_only_with_host_link() {
    isolated(async || {
        server();
        let service = UdpSocket::bind("[::]:5300").unwrap();
        drop(start(nat_settings()).await);
        assert_connected();
        let client = mesh_socket(NAMESPACE, 0);
        assert!(
            HOST.iter()
                .all(|host| is_dropped(&client, at(host, 5300), &service))
        );
        let network = start(Settings {
            host_link: true,
            ..nat_settings()
        })
        .await;
        assert!(
            HOST.iter()
                .all(|host| deliver(&client, at(host, 5300), &service).is_some())
        );
        // Link-local services would mistake the node for the host.
        ip("-n lan address add 169.254.7.7/32 dev lo");
        let link_local = udp("lan", at("169.254.7.7", 5300));
        assert!(is_dropped(&client, at("169.254.7.7", 5300), &link_local));
        close(network).await;
    });
}

#[test]
fn mtu_and_bandwidth_limits_apply() {
    isolated(async || {
        server();
        ip("link set ens1 mtu 1450");
        let mut settings = nat_settings();
        settings.bandwidth.rates.up = Some(10_000_000);
        settings.bandwidth.rates.down = Some(20_000_000);
        let network = start(settings).await;
        assert_connected();
        let shaped = network.shaper_stats().await.unwrap();
        assert!(shaped.up.unwrap().bytes > 0 && shaped.down.unwrap().bytes > 0);
        let host_end = ip(&format!("link show {}", network.nat().unwrap().link));
        for end in [host_end, inside("ip link show uplink")] {
            assert!(end.contains("mtu 1450"), "{end}");
        }
        close(network).await;
    });
}

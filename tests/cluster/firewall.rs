//! Ports that must be unreachable from neighbouring hosts and from pods.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use hepto_tests::{Namespaces, Node, ensure, shell};

use crate::cluster::Cluster;
use crate::network::cluster_ips;
use crate::objects::get;
use crate::pods::{self, PORT, SERVICE};
use crate::report::Report;

/// The ports of the API server, the kubelet and gossip.
const CONTROL_PORTS: [u16; 3] = [6443, 10_250, GOSSIP_PORT];
const GOSSIP_PORT: u16 = 7947;
/// Time after which a port counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs all checks.
pub fn check(cluster: &Cluster, report: &mut Report) {
    report.check(
        "a neighbour reaches no control port at a node's public addresses",
        || {
            let neighbour = cluster.lab.home(7);
            let addresses = cluster.nodes.iter().flat_map(|node| node.spec.uplink);
            let ports: Vec<SocketAddr> = addresses
                .flat_map(|address| CONTROL_PORTS.map(|port| SocketAddr::new(address, port)))
                .collect();
            expect_unreachable(neighbour.space(), &ports)?;
            Ok("6443, 10250 and 7947 of three nodes, both families".to_owned())
        },
    );
    report.check(
        "a neighbour that routes through a node reaches no cluster address",
        || neighbour_routes(cluster),
    );
    report.check(
        "a pod reaches the API server over the overlay, but no gossip port",
        || {
            for node in &cluster.nodes {
                from_pod(cluster, node)?;
            }
            Ok("TCP and UDP 7947 of three nodes, both families".to_owned())
        },
    );
}

/// Targets only ports that have a listener, so that a failed connection is due to the firewall.
fn neighbour_routes(cluster: &Cluster) -> Result<String, String> {
    let neighbour = cluster.lab.home(6);
    let master = cluster.master();
    let mut targets = Vec::new();
    for node in &cluster.nodes {
        for address in node.try_overlay()? {
            targets.extend([6443, 10_250, GOSSIP_PORT].map(|port| SocketAddr::new(address, port)));
        }
        for address in pods::addresses(master, node.name())? {
            targets.push(SocketAddr::new(address, PORT));
        }
    }
    for address in cluster_ips(&get(master, &format!("service {SERVICE}"))?) {
        targets.push(SocketAddr::new(address, 80));
    }
    let hosts: BTreeSet<IpAddr> = targets.iter().map(SocketAddr::ip).collect();
    let space = neighbour.space();
    for gateway in &cluster.nodes {
        for host in &hosts {
            let via = gateway.spec.uplink[usize::from(host.is_ipv6())];
            shell(space, &format!("ip route replace {host} via {via}"));
        }
        expect_unreachable(space, &targets)
            .map_err(|error| format!("through {}: {error}", gateway.name()))?;
    }
    Ok(format!(
        "{} addresses and ports, through each of three nodes",
        targets.len()
    ))
}

/// Connects to all servers in parallel, and fails if any accepts.
fn expect_unreachable(from: &Namespaces, servers: &[SocketAddr]) -> Result<(), String> {
    let accepted: Vec<&SocketAddr> = thread::scope(|scope| {
        let attempts: Vec<_> = servers
            .iter()
            .map(|server| {
                let connect = || TcpStream::connect_timeout(server, CONNECT_TIMEOUT).is_ok();
                (server, scope.spawn(move || from.run(connect)))
            })
            .collect();
        let reachable = attempts.into_iter().filter_map(|(server, thread)| {
            // An attempt that could not be made also fails the check.
            let is_unreachable = matches!(thread.join(), Ok(Ok(false)));
            (!is_unreachable).then_some(server)
        });
        reachable.collect()
    });
    match accepted.as_slice() {
        [] => Ok(()),
        accepted => Err(format!("connections were accepted: {accepted:?}")),
    }
}

/// Checks that the pod on `node` reaches no node's gossip port.
fn from_pod(cluster: &Cluster, node: &Node) -> Result<(), String> {
    let master = cluster.master();
    let mut gossip = Vec::new();
    for other in &cluster.nodes {
        let addresses = other.try_overlay()?;
        gossip.extend(addresses.map(|address| SocketAddr::new(address, GOSSIP_PORT).to_string()));
    }
    for network in ["tcp", "udp"] {
        let mut args = vec!["silent", network];
        args.extend(gossip.iter().map(String::as_str));
        pods::exec(master, node.name(), &args)?;
    }
    // Positive control: the pod does reach the overlay.
    let api = SocketAddr::new(master.try_overlay()?[0], 6443).to_string();
    match pods::exec(master, node.name(), &["silent", "tcp", &api]) {
        Err(error) if error.contains("answers by tcp") => {}
        other => return Err(format!("the API server at {api}: {other:?}")),
    }
    // Positive control: gossip does listen on one of the two addresses.
    let inside = node.netns()?;
    let listens = node.try_overlay()?.into_iter().any(|address| {
        let gossip = SocketAddr::new(address, GOSSIP_PORT);
        let connect = || TcpStream::connect_timeout(&gossip, CONNECT_TIMEOUT).is_ok();
        inside.run(connect).unwrap_or(false)
    });
    ensure(listens, format!("no gossip listens on {}", node.name()))
}

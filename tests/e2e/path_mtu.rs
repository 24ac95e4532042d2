//! Paths whose MTU is lower than `network.mtu`.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::thread;
use std::time::Instant;

use hepto_tests::{
    Namespaces, Node, PODS, Pod, TIMEOUT, assert_contains, isolated, isolated_for, minutes,
    start_mesh,
};

use crate::new_lab;
use crate::probes::connect;

/// Bytes per transfer and direction.
const BYTES: usize = 1 << 20;

/// Both ends of a TCP connection.
struct Stream {
    name: String,
    ends: [TcpStream; 2],
}

impl Stream {
    fn open(name: &str, from: &Namespaces, to: &Namespaces, address: IpAddr) -> Stream {
        Stream {
            name: format!("{name} to {address}"),
            ends: connect(from, to, address),
        }
    }

    /// Transfers [`BYTES`] in each direction.
    fn transfer(&self) {
        let start = Instant::now();
        let [client, server] = &self.ends;
        thread::scope(|scope| {
            for (mut from, mut to) in [(client, server), (server, client)] {
                scope.spawn(move || from.write_all(&vec![7; BYTES]).expect("write the data"));
                scope.spawn(move || {
                    to.set_read_timeout(Some(3 * TIMEOUT)).expect("a timeout");
                    let mut all = vec![0; BYTES];
                    to.read_exact(&mut all).expect("read the data");
                    assert!(all.iter().all(|byte| *byte == 7));
                });
            }
        });
        println!("{}: {:?}", self.name, start.elapsed());
    }
}

/// Opens streams between two nodes and between their pods, over both address families.
fn streams(nodes: &[Node], pods: &[Pod]) -> Vec<Stream> {
    let [one, other] = [0, 1].map(|number: usize| nodes[number].space());
    let between = |address| Stream::open("node", &one, &other, address);
    let mut all: Vec<Stream> = nodes[1].overlay().into_iter().map(between).collect();
    let between = |address| Stream::open("pod", &pods[0].space, &pods[1].space, address);
    all.extend(pods[1].addresses.into_iter().map(between));
    all
}

/// Checks that existing and new transfers complete after the path MTU drops, with or without ICMP
/// errors from the routers.
fn transfer_with_path_mtu(mtu: u32, send_icmp: bool) {
    let lab = new_lab();
    let (mut nodes, routers) = crate::failover::behind_routers(&lab);
    routers.iter().for_each(|router| router.drop_family("ip"));
    nodes.extend(lab.nodes(&["mars"]));
    for node in &nodes {
        node.edit_config("[cluster]", &format!("[cluster]\n{PODS}"));
    }
    start_mesh(&mut nodes);
    let pods = [Pod::start(&nodes[0], 2), Pod::start(&nodes[1], 3)];
    Pod::route(&nodes[0], 3, &nodes[1]);
    Pod::route(&nodes[1], 2, &nodes[0]);

    let before = streams(&nodes, &pods);
    before.iter().for_each(Stream::transfer);
    routers[0].limit_mtu(&lab, mtu, send_icmp);
    thread::scope(|scope| {
        for stream in &before {
            scope.spawn(|| stream.transfer());
        }
    });
    streams(&nodes, &pods).iter().for_each(Stream::transfer);

    let names = [("pluto", &nodes[0]), ("venus", &nodes[1])];
    for (other, node) in names {
        node.wait_for_peer(other, "path_mtu", mtu);
        let problem = node.wait_for_problem("W-MESH-PATH-MTU", TIMEOUT);
        assert_contains(&problem["what"], &[&mtu.to_string(), other]);
        assert_contains(&problem["fix"], &[&format!("network.mtu = {mtu}")]);
    }
}

#[test]
fn transfers_survive_a_low_path_mtu_with_icmp() {
    isolated(|| transfer_with_path_mtu(1372, true));
}

/// The MTU is so low that the tunnel cannot fit the IPv6 minimum.
#[test]
fn transfers_survive_an_mtu_black_hole() {
    isolated_for(minutes(4), || transfer_with_path_mtu(1290, false));
}

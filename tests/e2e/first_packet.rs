//! Time to the first packet between two nodes that have never connected.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{
    Capture, Node, NodeSpec, SlowLink, TIMEOUT, enter, isolated, isolated_for, minutes,
    wait_for_mesh, within,
};

use crate::timing::record_time;
use crate::{new_lab, seconds};

const PORT: u16 = 9;
/// An unused address on the network between the homes.
const DEAD: &str = "192.168.77.250:51820";

#[test]
#[ignore = "a measurement: see timing.rs"]
fn round_trips_to_the_first_packet() {
    isolated_for(minutes(5), || {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto", "earth"]);
        let delay = Duration::from_millis(150);
        let (first, rest) = nodes.split_at_mut(1);
        first[0].start();
        let fastest = fastest(rest, |node| {
            SlowLink::insert(&lab.internet, node.home(), delay);
            let capture = Capture::start(node.home());
            let arrived = first_arrival(&first[0], node).0;
            let uplink = node.spec.uplink;
            let hello = capture.wait_for(TIMEOUT, "the first mesh packet", |datagram| {
                uplink.contains(&datagram.from.ip()) && datagram.to.port() == 51820
            });
            arrived - hello.at
        });
        // Allow 10% for scheduling delays on this host.
        record_time("four round trips", fastest, delay * 8 * 11 / 10);
    });
}

#[test]
#[ignore = "a measurement: see timing.rs"]
fn time_from_start_to_the_first_packet() {
    isolated_for(minutes(5), || {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto", "earth"]);
        let (first, rest) = nodes.split_at_mut(1);
        first[0].start();
        let fastest = fastest(rest, |node| first_arrival(&first[0], node).1);
        record_time("first packet", fastest, seconds(1));
    });
}

#[test]
fn dead_first_endpoint_does_not_block_the_others() {
    isolated(|| {
        let lab = new_lab();
        // Cover both sources of a dead endpoint: a configured anchor and a peer's record.
        let mars = lab
            .spec(1, "mars")
            .with("mesh", &format!("endpoints = [{DEAD:?}]"));
        let venus = lab.spec(2, "venus");
        let second = venus.uplink[0].to_string();
        let late = [(3, "pluto"), (4, "earth"), (5, "saturn")];
        let mut mars = lab.node(&lab.home(1), mars);
        let mut venus = lab.node(&lab.home(2), venus.with_master("mars"));
        let mut late = late.map(|(number, name)| {
            let spec = NodeSpec {
                anchors: vec![DEAD.to_owned(), second.clone()],
                ..lab.spec(number, name)
            };
            lab.node(&lab.home(number), spec.with_master("mars"))
        });
        mars.start();
        venus.start();
        wait_for_mesh([&mars, &venus]);
        let fastest = fastest(&mut late, |node| first_arrival(&mars, node).1);
        record_time("first packet", fastest, seconds(1));
    });
}

/// Returns the shortest time measured on several new nodes. Taking the minimum excludes stalls of
/// the whole host.
fn fastest(nodes: &mut [Node], measure: impl Fn(&mut Node) -> Duration) -> Duration {
    let times: Vec<Duration> = nodes.iter_mut().map(measure).collect();
    println!("{times:?}");
    times.into_iter().min().expect("at least one node")
}

/// Starts `from` and sends to `to` continuously. Returns the arrival time of the first packet and
/// its delay since the start.
fn first_arrival(to: &Node, from: &mut Node) -> (Instant, Duration) {
    let [_, address] = to.overlay();
    let inside = to.space();
    let receiver = enter(&inside, || UdpSocket::bind(SocketAddr::new(address, PORT)));
    receiver
        .set_read_timeout(Some(TIMEOUT))
        .expect("a socket option");
    let stop = AtomicBool::new(false);
    from.start();
    let start = Instant::now();
    let from = &*from;
    thread::scope(|scope| {
        scope.spawn(|| send(from, SocketAddr::new(address, PORT), &stop));
        let received = receiver.recv(&mut [0; 16]);
        let arrived = Instant::now();
        stop.store(true, Ordering::Relaxed);
        received.expect("a packet arrives");
        (arrived, arrived - start)
    })
}

/// Sends continuously as soon as the node's namespace exists.
fn send(from: &Node, to: SocketAddr, stop: &AtomicBool) {
    let (inside, _) = within(TIMEOUT, "the node's namespace exists", || from.netns());
    let repeat = || {
        let socket = UdpSocket::bind("[::]:0").expect("a socket");
        while !stop.load(Ordering::Relaxed) {
            // Fails until the node has its address; early packets are lost.
            socket.send_to(b"first", to).ok();
            thread::sleep(Duration::from_millis(2));
        }
    };
    inside.run(repeat).expect("enter the node's namespace");
}

//! A node that fills its router's queue limits its own rate. The benchmark measures how well.

use std::io;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use hepto_tests::{Node, Router, ensure, enter, isolated, start_mesh, within};
use nix::sys::socket::{setsockopt, sockopt};

use crate::new_lab;

const TIMEOUT: Duration = Duration::from_secs(180);
const MBITS: u32 = 4;

/// The HTB classes of cluster traffic and of backups.
const CLUSTER_CLASS: &str = "1:18";
const BACKUP_CLASS: &str = "1:30";

/// Sends from the volume port until the returned stream is shut down.
fn start_backup(from: &Node, to: &Node) -> TcpStream {
    let address = SocketAddr::new(from.overlay()[0], 7949);
    let listener = enter(&from.space(), || TcpListener::bind(address));
    setsockopt(&listener, sockopt::TcpCongestion, &"cubic".into()).expect("select CUBIC");
    let mut receiver = enter(&to.space(), || TcpStream::connect(address));
    let (stream, _) = listener.accept().expect("accept the connection");
    let mut sender = stream.try_clone().expect("duplicate the socket");
    thread::spawn(move || io::copy(&mut receiver, &mut io::sink()));
    thread::spawn(move || while sender.write_all(&[7; 16_384]).is_ok() {});
    stream
}

fn tc(node: &Node, arguments: &str) -> Result<String, String> {
    let command = format!("tc {arguments}");
    node.exec_net(&command.split(' ').collect::<Vec<_>>())
}

/// The bytes that a class of the uplink has sent.
fn class_bytes(node: &Node, class: &str) -> Result<u64, String> {
    let output = tc(node, &format!("-s class show dev uplink classid {class}"))?;
    let mut words = output.split_whitespace().skip_while(|word| *word != "Sent");
    words
        .nth(1)
        .and_then(|bytes| bytes.parse().ok())
        .ok_or(output.clone())
}

fn wait_for_class(node: &Node, class: &str, send: impl Fn()) {
    within(
        TIMEOUT,
        &format!("class {class} carries its traffic"),
        || {
            send();
            let bytes = class_bytes(node, class)?;
            ensure(bytes > 200_000, format!("{bytes} bytes"))
        },
    );
}

fn wait_until_unshaped(node: &Node) {
    within(TIMEOUT, "the uplink has no shaper", || {
        let qdiscs = tc(node, "qdisc show dev uplink")?;
        ensure(!qdiscs.contains("htb"), qdiscs)
    });
}

#[test]
fn congested_upload_is_limited_and_prioritized_until_a_restart() {
    isolated(|| {
        let lab = new_lab();
        let (router, home) = Router::create(&lab, 2);
        // The lab's public IPv4 addresses are in a private range, which the node never limits.
        router.drop_family("ip");
        router.limit_upload(MBITS, Duration::from_millis(500));
        let spec = router.spec(&lab, "venus").with_master("mars");
        let mut nodes = lab.nodes(&["mars"]);
        nodes.push(lab.node(&home, spec));
        start_mesh(&mut nodes);
        let [mars, venus] = &mut nodes[..] else {
            unreachable!("there are two nodes")
        };
        wait_until_unshaped(venus);

        // The shaper's baseline comes from this measurement, which must precede the congestion.
        within(TIMEOUT, "the idle round-trip time is known", || {
            let peer = venus.peers()?[0].clone();
            peer["rtt_ms"].as_f64().ok_or(peer.to_string())
        });
        let backup = start_backup(venus, mars);
        within(TIMEOUT, "the queue has drained under a limit", || {
            let shaping = venus.status()?["limits"]["shaping"].clone();
            let value = |group: &str, key: &str| shaping[group][key].as_u64();
            let is_shaped = value("up", "limit_bits_s")
                .is_some_and(|limit| limit < 2_000_000 * u64::from(MBITS))
                && value("up", "delay_ms").is_some_and(|delay| delay < 100)
                && value("upload", "backups_bits_s") > value("upload", "pods_bits_s");
            ensure(is_shaped, shaping)
        });
        wait_for_class(venus, BACKUP_CLASS, || {});
        let netns = venus.space();
        let socket = enter(&netns, || UdpSocket::bind("0.0.0.0:0"));
        let dns = SocketAddr::new(mars.overlay()[0], 53);
        wait_for_class(venus, CLUSTER_CLASS, || {
            for _ in 0..10 {
                socket.send_to(&[0; 1000], dns).expect("send a datagram");
            }
        });
        drop(netns);
        wait_until_unshaped(mars);

        // The next process adopts the namespace, but not the limit.
        venus.crash();
        // A linger time of zero discards the unsent data, which would fill the queue again.
        let discard = nix::libc::linger {
            l_onoff: 1,
            l_linger: 0,
        };
        setsockopt(&backup, sockopt::Linger, &discard).expect("set the linger time");
        backup
            .shutdown(std::net::Shutdown::Both)
            .expect("stop the transfer");
        drop(backup);
        venus.start();
        wait_until_unshaped(venus);
    });
}

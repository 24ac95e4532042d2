//! The service as its callers see it, including those of earlier releases.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, UdpSocket};
use std::time::Duration;

use serde::Deserialize;

use super::*;
use crate::testing::{Loopback, wait_until};

/// A text that is sent under one of the `RULES`.
#[derive(Serialize, Deserialize)]
struct Echo<const ROW: usize>(String);

const RULES: [access::Rule; 5] = [
    access::VOLUME_RENEW,
    access::VOLUME_HISTORY,
    access::VOLUME_REPOSITORY,
    access::MASTER_SNAPSHOT,
    access::Rule {
        timeout: Duration::from_millis(50),
        ..access::VOLUME_SYNC
    },
];
const OF_MEMBERS: usize = 0;
const OF_MASTERS: usize = 1;
const BARE: usize = 2;
const LINES: usize = 3;
const SHORT_TIMEOUT: usize = 4;
const KEEPALIVE: [u8; 6] = [1, 5, 0, 0, 0, 0];

impl<const ROW: usize> Request for Echo<ROW> {
    const RULE: access::Rule = RULES[ROW];
    type Response = String;
}

fn echo<const ROW: usize>(call: &mut Call, Echo(text): Echo<ROW>) -> Result<String, Rejection> {
    match text.as_str() {
        "missing" => return Err(Reason::NotFound.with("gone")),
        "slow" => call.connection.socket().write_all(&KEEPALIVE).unwrap(),
        "forever" => while call.connection.socket().write_all(&KEEPALIVE).is_ok() {},
        _ => {}
    }
    Ok(format!("{} {text}", call.peer))
}

fn start() -> Loopback {
    let network = Loopback::start();
    network.server.handle(echo::<OF_MEMBERS>);
    network.server.handle(echo::<OF_MASTERS>);
    network.server.handle(echo::<BARE>);
    network.server.handle(echo::<LINES>);
    network.wait_for(STREAM_PORT);
    network.wait_for(LINE_PORT);
    network
}

fn connect(route: Route, port: u16) -> Connection {
    Connection::connect(route.source, (route.target, port).into()).unwrap()
}

#[tokio::test]
async fn callers_sizes_and_timeouts_follow_the_table() {
    let network = start();
    let [master, agent, outsider] = ["master", "agent", ""].map(|node| network.route(node));
    let open = Echo::<OF_MEMBERS>("slow".into());
    assert_eq!(agent.call(&open).await.unwrap(), "agent slow");
    assert_eq!(master.call_blocking(&open).unwrap(), "master slow");
    assert!(matches!(outsider.call(&open).await, Err(Error::Io(_))));
    for (route, text, reason) in [
        (agent, "a", Reason::Denied),
        (master, "missing", Reason::NotFound),
        (master, &"a".repeat(1024), Reason::Invalid),
    ] {
        let result = route.call(&Echo::<OF_MASTERS>(text.into())).await;
        assert!(result.unwrap_err().is(reason), "{reason:?}");
    }
    assert_eq!(network.server.denied_count(RULES[OF_MASTERS]), 1);

    let endless = Echo::<SHORT_TIMEOUT>("forever".into());
    wait_until(|| master.call_blocking(&endless).unwrap_err().is_unsupported());
    network.server.handle(echo::<SHORT_TIMEOUT>);
    for result in [master.call(&endless).await, master.call_blocking(&endless)] {
        assert!(matches!(result, Err(Error::Io(error)) if error.kind() == ErrorKind::TimedOut));
    }
}

#[test]
fn released_wire_formats_are_served_and_garbage_is_rejected() {
    let network = start();
    let exchange = |port, request: &str| {
        let connection = connect(network.route("master"), port);
        let mut socket = connection.socket();
        let mut response = String::new();
        socket.write_all(request.as_bytes()).unwrap();
        // A server that closes with unread data resets the connection.
        let _ = socket.shutdown(Shutdown::Write);
        let _ = socket.read_to_string(&mut response);
        response
    };
    let frame = |kind, json: &str| format!("\x01{kind}\0\0\0{}{json}", json.len() as u8 as char);
    let framed = |kind, json| exchange(STREAM_PORT, &frame(kind, json));
    let grants = frame('\x01', r#"{"grants":"master a"}"#);
    assert_eq!(framed('\x01', r#"{"renew":"a"}"#), grants);
    assert_eq!(framed('\x02', r#""a""#), frame('\x02', r#""master a""#));
    let not_found = frame('\x04', r#""the backup node has no such file""#);
    assert_eq!(framed('\x02', r#""missing""#), not_found);
    for json in ["7", "{}", r#"{"renew":7}"#, r#"{"renew":"","b":1}"#] {
        assert!(framed('\x01', json).contains("[invalid]"), "{json}");
    }
    assert!(exchange(STREAM_PORT, "\x01\x01\0\x3f\0\0").contains("too large"));
    assert!(framed('\x01', r#"{"master_snapshot":"a"}"#).contains("[invalid]"));
    let line = |request| exchange(LINE_PORT, request);
    assert_eq!(line("\"a\"\n"), "\"master a\"\n");
    assert_eq!(line("\"missing\"\n"), "{\"refused\":\"gone\"}\n");
    assert!(line("GET / HTTP/1.1\r\n").contains("refused"));
    assert_eq!(exchange(LINE_PORT, &"x".repeat(4096)), "");
}

#[test]
fn one_peer_cannot_take_all_connections() {
    let network = start();
    let request = Echo::<OF_MEMBERS>(String::new());
    let is_served = |node| network.route(node).call_blocking(&request).is_ok();
    let mut idle = Vec::new();
    wait_until(|| {
        idle.extend((0..20).map(|_| connect(network.route("agent"), STREAM_PORT)));
        !is_served("agent")
    });
    assert!(is_served("server"));
    drop(idle);
    wait_until(|| is_served("agent"));
}

impl Request for u8 {
    const RULE: access::Rule = access::INGRESS_CHECK;
    type Response = ();
}

#[test]
fn datagrams_need_the_address_and_port_of_a_member() {
    let network = Loopback::start();
    let (sender, received) = std::sync::mpsc::channel();
    let handler = move |peer, number: u8| sender.send(format!("{peer} {number}")).unwrap();
    network.server.handle_datagram(handler);
    wait_until(|| network.server.send_datagram("server", &1).is_ok());
    let next = || received.recv_timeout(Duration::from_secs(120)).unwrap();
    assert_eq!(next(), "server 1");
    let oversized = format!("{:1025}", r#"{"request":5}"#);
    for (node, port, json) in [
        ("", DATAGRAM_PORT, r#"{"request":2}"#),
        ("agent", 0, r#"{"request":3}"#),
        ("agent", DATAGRAM_PORT, r#"{"added_later":4}"#),
        ("agent", DATAGRAM_PORT, &oversized),
        ("agent", DATAGRAM_PORT, r#"{"request":6}"#),
    ] {
        let Route { source, target } = network.route(node);
        let socket = UdpSocket::bind((source, port)).unwrap();
        socket
            .send_to(json.as_bytes(), (target, DATAGRAM_PORT))
            .unwrap();
    }
    assert_eq!(next(), "agent 6");
}

#[test]
fn closed_connection_is_named_as_the_cause() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let frame = frame::encode(frame::Kind::Stream, &"text").unwrap();
    for length in [0, 1, frame.len() - 1] {
        let mut connection = Connection::connect(address.ip(), address).unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        peer.write_all(&frame[..length]).unwrap();
        drop(peer);
        let error = connection.receive::<String>().unwrap_err();
        assert_eq!(error.to_string(), "the peer closed the connection");
    }
}

#[tokio::test]
async fn node_without_the_firewall_serves_only_what_the_table_allows() {
    #[derive(Serialize, Deserialize)]
    struct Harmless;
    impl Request for Harmless {
        const RULE: access::Rule = access::MASTER_SNAPSHOT_LIST;
        type Response = ();
    }
    let network = Loopback::with_firewall(false);
    network.server.handle(echo::<OF_MEMBERS>);
    network.server.handle(|_, Harmless| Ok(()));
    network.wait_for(STREAM_PORT);
    let master = network.route("master");
    master.call(&Harmless).await.unwrap();
    let result = master.call(&Echo::<OF_MEMBERS>("a".into())).await;
    let error = result.unwrap_err();
    assert!(error.is_unsupported() && error.needs_firewall(), "{error}");
    assert!(!network.server.may_serve(access::SUMMARY_EXCHANGE));
}

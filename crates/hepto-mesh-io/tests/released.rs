//! Replays the gossip join message of each earlier release against the current code. Each message
//! is encrypted with a fresh nonce, so the current one cannot be compared byte for byte; `make
//! test-released` runs both programs.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_mesh_io::gossip::{
    Gossip, GossipEvent, Keys, KnownNode, PORT, RecordInfo, Settings, Timing, View,
};
use hepto_tests::{read_list, releases};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The joining node's record, which is opaque to gossip.
const JOINER_RECORD: &[u8] = b"grumpy's record";

fn address(host: u8) -> SocketAddr {
    (Ipv4Addr::new(127, 39, 0, host), PORT).into()
}

fn name(host: u8) -> NodeName {
    let name = if host == 1 { "grumpy" } else { "sleepy" };
    name.parse().expect("a name")
}

/// Starts node 1 or 2. It knows the other node and, if `live` is set, can reach it.
fn start(host: u8, live: bool) -> Gossip {
    let other = 3 - host;
    let known = KnownNode {
        identity: [other; 32],
        sequence: 1,
    };
    let verifier = |bytes: &[u8]| {
        let host = if bytes == JOINER_RECORD { 1 } else { 2 };
        Some(RecordInfo {
            name: name(host),
            address: address(host),
            identity: [host; 32],
            sequence: 2,
        })
    };
    let view = View {
        record: if host == 1 {
            JOINER_RECORD.into()
        } else {
            b"other"[..].into()
        },
        bind: address(host),
        keys: Keys::new(vec![[7; 32]]),
        known: [(name(other), known)].into(),
        live: live
            .then(|| (name(other), address(other)))
            .into_iter()
            .collect(),
    };
    let settings = Settings {
        cluster: "labo".parse().expect("a name"),
        name: name(host),
        verifier: Arc::new(verifier),
        timing: Timing::default(),
    };
    Gossip::start(settings, view)
}

#[tokio::test]
async fn join_from_earlier_release_is_accepted() {
    for release in releases() {
        let messages = read_list(&release, "wire.txt");
        let join = messages
            .iter()
            .find_map(|line| line.strip_prefix("gossip-join "));
        let Some(join) = join.map(|digits| hex::decode(digits).expect("hex digits")) else {
            panic!(
                "{}/wire.txt lacks gossip-join; the current one is\n{}",
                release.display(),
                capture_join().await
            );
        };
        let mut gossip = start(2, false);
        let response = tokio::task::spawn_blocking({
            let join = join.clone();
            move || response_len(&join)
        });
        let received = async {
            loop {
                if let GossipEvent::Record(record) = gossip.next_event().await {
                    return record;
                }
            }
        };
        let record = timeout(TIMEOUT, received)
            .await
            .expect("its record is received");
        assert_eq!(record, JOINER_RECORD);
        assert!(
            response.await.expect("no panic") > 50,
            "the response holds the member list"
        );
        gossip.stop().await;
    }
}

/// Sends `join` to node 2 once it listens, and returns the number of response bytes.
fn response_len(join: &[u8]) -> usize {
    let started = std::time::Instant::now();
    let mut stream = loop {
        match TcpStream::connect(address(2)) {
            Ok(stream) => break stream,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.write_all(join).expect("the write succeeds");
    stream.read(&mut [0; 4096]).expect("a response")
}

/// Captures the current join message as a line for `wire.txt`.
async fn capture_join() -> String {
    let listener = TcpListener::bind(address(2)).expect("a free port");
    let _gossip = start(1, true);
    let received = tokio::task::spawn_blocking(move || {
        let (mut stream, _) = listener.accept().expect("it joins");
        stream
            .set_read_timeout(Some(Duration::from_millis(500)))
            .expect("a socket");
        let mut bytes = Vec::new();
        // The node waits for a response, so this read times out.
        let _ = stream.read_to_end(&mut bytes);
        bytes
    });
    let bytes = received.await.expect("no panic");
    format!("gossip-join {}", hex::encode(bytes))
}

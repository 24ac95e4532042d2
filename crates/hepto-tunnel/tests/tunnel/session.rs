//! Handshakes, roaming, rekeying and clock skew.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hepto_tunnel::Options;

use crate::home::{
    Home, NEGATIVE_TIMEOUT, Node, PSK, SetOnDrop, TIMEOUT, config, homes, pair, public, receive,
    take_event, unconnected_pair, wait_until,
};

#[test]
fn packets_queue_until_first_session_and_notify_owner() {
    let (a, b) = unconnected_pair();
    let changed = a.tunnel.changed().expect("a descriptor");
    let (from, to) = (a.home.udp("10.44.0.1:0"), b.home.udp("10.44.0.2:7000"));
    to.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    for number in 0..12u8 {
        from.send_to(&[number], "10.44.0.2:7000").expect("queued");
    }
    wait_until("the queue to fill", TIMEOUT, || a.report(2).dropped == 4);
    assert!(take_event(&changed), "queued traffic raises an event");
    let report = a.report(2);
    assert!(report.wants_session && report.queued == 8 && report.last_handshake.is_none());
    assert_eq!(
        b.report(1).last_received,
        None,
        "no handshake started by itself"
    );

    a.connect(2, "192.0.2.2:51820");
    assert!(take_event(&changed), "a new session raises an event");
    let mut buffer = [0; 16];
    for number in 4..12u8 {
        receive(&to, &mut buffer).expect("the queued packets arrive");
        assert_eq!(buffer[0], number, "in order, the oldest lost");
    }
    assert!(!a.report(2).wants_session);
    assert_eq!(a.tunnel.counters().no_session, 4);
}

#[test]
fn responder_flushes_its_queue() {
    let (a, b) = unconnected_pair();
    let (from, to) = (b.home.udp("10.44.0.2:0"), a.home.udp("10.44.0.1:7000"));
    to.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    from.send_to(b"waiting", "10.44.0.1:7000").expect("queued");
    wait_until("the packet to be queued", TIMEOUT, || {
        b.report(1).wants_session
    });
    a.connect(2, "192.0.2.2:51820");
    let mut buffer = [0; 16];
    assert_eq!(receive(&to, &mut buffer).expect("data arrives").0, 7);
}

#[test]
fn response_uses_request_destination_as_source() {
    for (extra, wire) in [
        ("192.0.2.22/24", "192.0.2.22:51820"),
        ("2001:db8::22/64", "[2001:db8::22]:51820"),
    ] {
        let (a, b) = unconnected_pair();
        b.home.ip(&format!(
            "addr add {extra} dev wire{}",
            if extra.contains(':') { " nodad" } else { "" }
        ));
        a.connect(2, wire);
        assert_eq!(
            a.report(2).endpoint,
            wire.parse().ok(),
            "the kernel's own choice would be the first address"
        );
        assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
        assert_eq!(a.report(2).endpoint, wire.parse().ok(), "data too");
    }
}

#[test]
fn roaming_peer_keeps_its_session() {
    let (a, b) = pair();
    assert!(a.reaches(&b, TIMEOUT));
    a.home.ip("addr add 192.0.2.101/24 dev wire");
    a.home.ip("addr del 192.0.2.1/24 dev wire");
    a.home.ip("addr replace 192.0.2.101/24 dev wire");
    assert!(a.reaches(&b, TIMEOUT), "reachable from the new address");
    wait_until("the new address to be learned", TIMEOUT, || {
        b.report(1).endpoint == "192.0.2.101:51820".parse().ok()
    });
    assert!(b.reaches(&a, TIMEOUT));
    // A configured endpoint does not override a learned one.
    let mut stale = config(1, PSK);
    stale.endpoint = "192.0.2.1:51820".parse().ok();
    b.tunnel.set_peer(stale);
    assert_eq!(b.report(1).endpoint, "192.0.2.101:51820".parse().ok());
}

/// A UDP proxy in `b`'s home that can capture datagrams from `a` and inject them into `b`.
struct Proxy {
    towards_a: UdpSocket,
    towards_b: UdpSocket,
}

impl Proxy {
    fn new(b: &Node) -> Proxy {
        let (towards_a, towards_b) = (b.home.udp("192.0.2.2:9000"), b.home.udp("192.0.2.2:9001"));
        for socket in [&towards_a, &towards_b] {
            socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        }
        Proxy {
            towards_a,
            towards_b,
        }
    }

    /// Captures the next initiation from `a` without forwarding it.
    fn capture_initiation(&self, a: &Node) -> (Vec<u8>, SocketAddr) {
        a.tunnel
            .handshake(&public(2), "192.0.2.2:9000".parse().expect("an address"));
        let mut buffer = [0; 2048];
        loop {
            let (length, from) = receive(&self.towards_a, &mut buffer).expect("an initiation");
            if buffer[0] == 1 {
                return (buffer[..length].to_vec(), from);
            }
        }
    }

    fn inject(&self, datagram: &[u8]) {
        self.towards_b
            .send_to(datagram, "192.0.2.2:51820")
            .expect("sent");
    }
}

#[test]
fn replayed_initiation_is_reported_and_keeps_endpoint() {
    let (a, b) = unconnected_pair();
    let proxy = Proxy::new(&b);
    let (old, _) = proxy.capture_initiation(&a);
    wait_until("another second", TIMEOUT, || {
        a.tunnel
            .handshake(&public(2), "192.0.2.2:51820".parse().expect("an address"))
    });
    wait_until("a session", TIMEOUT, || {
        b.report(1).last_handshake.is_some()
    });
    assert!(a.reaches(&b, TIMEOUT));
    let endpoint = b.report(1).endpoint;
    assert_eq!(endpoint, "192.0.2.1:51820".parse().ok());
    let changed = b.tunnel.changed().expect("a descriptor");
    while take_event(&changed) {}

    proxy.inject(&old);
    wait_until("the rejection", TIMEOUT, || b.report(1).stale_clock);
    assert!(
        take_event(&changed),
        "the owner is notified and can initiate"
    );
    assert_eq!(b.report(1).endpoint, endpoint);
    assert!(b.reaches(&a, TIMEOUT));
    wait_until("the counter", TIMEOUT, || {
        b.tunnel.counters().handshakes_refused == 1
    });
    assert!(
        proxy
            .towards_b
            .set_read_timeout(Some(NEGATIVE_TIMEOUT))
            .is_ok()
    );
    assert!(
        proxy.towards_b.recv(&mut [0; 256]).is_err(),
        "no response to a replay"
    );
}

#[test]
fn delayed_initiation_gets_response_but_keeps_endpoint() {
    let (a, b) = pair();
    let proxy = Proxy::new(&b);
    let mut fresh = None;
    wait_until("an initiation", TIMEOUT, || {
        if a.tunnel
            .handshake(&public(2), "192.0.2.2:9000".parse().expect("an address"))
        {
            let mut buffer = [0; 2048];
            let length = proxy.towards_a.recv(&mut buffer).expect("the initiation");
            fresh = Some(buffer[..length].to_vec());
        }
        fresh.is_some()
    });
    proxy.inject(&fresh.expect("a captured initiation"));
    let mut buffer = [0; 256];
    assert_eq!(
        proxy.towards_b.recv(&mut buffer).expect("a response"),
        92,
        "a valid initiation gets a response"
    );
    assert_eq!(
        b.report(1).endpoint,
        "192.0.2.1:51820".parse().ok(),
        "the endpoint is unchanged"
    );
}

#[test]
fn peer_with_stale_clock_connects_as_responder() {
    let (a, b) = unconnected_pair();
    let proxy = Proxy::new(&b);
    let (old, _) = proxy.capture_initiation(&a);
    a.connect(2, "192.0.2.2:51820");
    // Simulate a restart with an earlier clock: `b` sees initiations with old timestamps.
    a.tunnel.remove_peer(&public(2));
    a.add_peer(2, PSK);
    proxy.inject(&old);
    wait_until("the rejection", TIMEOUT, || b.report(1).stale_clock);
    b.connect(1, "192.0.2.1:51820");
    wait_until("a session", TIMEOUT, || {
        a.report(2).last_handshake.is_some()
    });
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
    assert!(!b.report(1).stale_clock);
}

#[test]
fn wrong_preshared_key_fails_until_corrected() {
    let (a, b) = unconnected_pair();
    b.add_peer(1, [1; 32]);
    let deadline = Instant::now() + Duration::from_secs(3);
    while Instant::now() < deadline {
        a.tunnel
            .handshake(&public(2), "192.0.2.2:51820".parse().expect("an address"));
        assert!(a.report(2).last_handshake.is_none() && b.report(1).last_handshake.is_none());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(a.tunnel.counters().handshakes_refused > 0);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
}

#[test]
fn unknown_key_gets_no_response() {
    let (a, b) = unconnected_pair();
    b.tunnel.remove_peer(&public(1));
    let proxy = Proxy::new(&b);
    let (initiation, _) = proxy.capture_initiation(&a);
    proxy.inject(&initiation);
    wait_until("the rejection", TIMEOUT, || {
        b.tunnel.counters().handshakes_refused == 1
    });
    assert!(
        proxy
            .towards_b
            .set_read_timeout(Some(NEGATIVE_TIMEOUT))
            .is_ok()
    );
    assert!(proxy.towards_b.recv(&mut [0; 256]).is_err());
}

/// Sends initiations as fast as the target processes them. Any faster, and its socket buffer would
/// delay or drop the peer's messages too, which no filter can prevent.
fn flood(target: &Node, stop: &AtomicBool, send: impl Fn()) {
    let processed = || {
        let counters = target.tunnel.counters();
        counters.rate_limited + counters.handshakes_refused
    };
    let mut sent = processed();
    while !stop.load(Ordering::Relaxed) {
        while sent < processed() + 50 && !stop.load(Ordering::Relaxed) {
            send();
            sent += 1;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Anyone with our public key can consume our CPU time. Under such load a peer proves its address
/// with a cookie and still connects.
#[test]
fn initiation_flood_does_not_lock_out_peers() {
    let (a, b) = unconnected_pair();
    let proxy = Proxy::new(&b);
    let (initiation, _) = proxy.capture_initiation(&a);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| flood(&b, &stop, || proxy.inject(&initiation)));
        let _stop_guard = SetOnDrop(&stop);
        wait_until("the flood to trigger cookies", TIMEOUT, || {
            b.tunnel.counters().rate_limited > 1000
        });
        a.connect(2, "192.0.2.2:51820");
        assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
    });
}

/// An unauthenticated peer that knows the target's public key and can return cookies.
struct UnknownPeer(boringtun::noise::Tunn);

impl UnknownPeer {
    fn new(target: u8) -> UnknownPeer {
        let secret = boringtun::x25519::StaticSecret::from([0x77; 32]);
        let target = boringtun::x25519::PublicKey::from(public(target));
        UnknownPeer(boringtun::noise::Tunn::new(
            secret, target, None, None, 1, None,
        ))
    }

    fn initiation(&mut self) -> Vec<u8> {
        let mut buffer = [0; 148];
        match self.0.format_handshake_initiation(&mut buffer, true) {
            boringtun::noise::TunnResult::WriteToNetwork(bytes) => bytes.to_vec(),
            other => panic!("no initiation: {other:?}"),
        }
    }

    /// Sends initiations until a cookie arrives, then returns an initiation that uses it.
    fn with_cookie(&mut self, socket: &UdpSocket, target: &str) -> Vec<u8> {
        let first = self.initiation();
        let mut buffer = [0; 256];
        socket
            .set_read_timeout(Some(Duration::from_millis(1)))
            .expect("a timeout");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "no cookie arrived");
            for _ in 0..50 {
                let _ = socket.send_to(&first, target);
            }
            if let Ok((64, _)) = socket.recv_from(&mut buffer) {
                self.0.decapsulate(None, &buffer[..64], &mut [0; 148]);
                return self.initiation();
            }
        }
    }
}

/// Builds an initiation from an unknown key. It is as expensive to process as a peer's.
pub fn unknown_key_initiation(target: u8) -> Vec<u8> {
    UnknownPeer::new(target).initiation()
}

/// A valid cookie must not allow unlimited CPU use.
#[test]
fn flood_with_valid_cookie_is_rate_limited() {
    let (a, b) = unconnected_pair();
    a.home.ip("addr add 192.0.2.66/24 dev wire");
    let flooder = a.home.udp("192.0.2.66:7777");
    let initiation = UnknownPeer::new(2).with_cookie(&flooder, "192.0.2.2:51820");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let send = || drop(flooder.send_to(&initiation, "192.0.2.2:51820"));
        let (target, is_stopped) = (&b, &stop);
        scope.spawn(move || flood(target, is_stopped, send));
        let _stop_guard = SetOnDrop(&stop);
        let (start, before) = (Instant::now(), b.tunnel.counters());
        // Run for longer than the limiter's one-second window.
        wait_until("the flood to be limited", TIMEOUT, || {
            b.tunnel.counters().rate_limited > before.rate_limited + 5000
                && start.elapsed() > Duration::from_millis(1800)
        });
        // Messages that passed the filter: 100 per second in total, plus the per-source allowance.
        let passed = b.tunnel.counters().handshakes_refused - before.handshakes_refused;
        let max = 150 * (start.elapsed().as_secs() + 2);
        assert!(passed <= max, "{passed} of {max}");
        a.connect(2, "192.0.2.2:51820");
        assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
    });
}

/// Sends one numbered datagram per millisecond and returns the numbers that did not arrive.
fn lost_datagrams(from: &UdpSocket, to: &UdpSocket, count: u32) -> Vec<u32> {
    let target = to.local_addr().expect("bound");
    to.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    // The default buffer overflows if this thread waits 300 ms for a processor.
    rustix::net::sockopt::set_socket_recv_buffer_size_force(to, 8 << 20).expect("a buffer size");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..count {
                from.send_to(&number.to_be_bytes(), target).expect("sent");
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let mut missing: std::collections::BTreeSet<u32> = (0..count).collect();
        let mut buffer = [0; 16];
        while !missing.is_empty() && receive(to, &mut buffer).is_ok() {
            let number = u32::from_be_bytes(buffer[..4].try_into().expect("four bytes"));
            assert!(missing.remove(&number), "{number} came twice");
        }
        missing.into_iter().collect()
    })
}

/// Sends numbered datagrams in both directions for four seconds, while `node` keeps initiating
/// handshakes with `other` (in `far`, at `endpoint`). Asserts that none is lost and returns the
/// number of new sessions.
pub fn rekey_without_loss(node: &Node, other: u8, endpoint: &str, far: &Home) -> u32 {
    let endpoint = endpoint.parse().expect("an address and port");
    let inner = |home: &Home, number: u8| home.udp(&format!("10.44.0.{number}:0"));
    let (near, far) = (|| inner(&node.home, node.number), || inner(far, other));
    let (outbound, inbound) = ((near(), far()), (far(), near()));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let rekeyer = scope.spawn(|| {
            let (mut count, mut last) = (0, Duration::MAX);
            while !stop.load(Ordering::Relaxed) {
                node.tunnel.handshake(&public(other), endpoint);
                let age = node.report(other).last_handshake.unwrap_or(Duration::MAX);
                count += u32::from(age < last);
                last = age;
                std::thread::sleep(Duration::from_millis(20));
            }
            count
        });
        let stop_guard = SetOnDrop(&stop);
        let reverse = scope.spawn(|| lost_datagrams(&inbound.0, &inbound.1, 4000));
        assert_eq!(lost_datagrams(&outbound.0, &outbound.1, 4000), [0_u32; 0]);
        assert_eq!(reverse.join().expect("no panic"), [0_u32; 0]);
        drop(stop_guard);
        rekeyer.join().expect("no panic")
    })
}

#[test]
fn rekeying_under_load_loses_no_packet() {
    let (a, b) = homes();
    let short_interval = |options: &mut Options| options.renew_after = Duration::from_secs(1);
    let (a, b) = (Node::start(a, 1, short_interval), Node::start(b, 2, |_| {}));
    a.add_peer(2, PSK);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
    // Both sides rekey, sometimes simultaneously.
    let rekeys = rekey_without_loss(&b, 1, "192.0.2.1:51820", &a.home);
    assert!(rekeys >= 3, "{rekeys} new sessions in four seconds");
}

#[test]
#[ignore = "waits for minutes: make test-slow"]
fn reconnects_after_handshake_timeout() {
    let (a, b) = unconnected_pair();
    b.home.ip("link set wire down");
    a.tunnel
        .handshake(&public(2), "192.0.2.2:51820".parse().expect("an address"));
    std::thread::sleep(Duration::from_secs(92));
    b.home.ip("link set wire up");
    b.home.ip("addr replace 2001:db8::2/64 dev wire nodad");
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(6) {
        assert!(
            a.report(2).last_handshake.is_none(),
            "boringtun timed out and no new handshake was requested"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    a.connect(2, "192.0.2.2:51820");
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
}

#[test]
fn idle_session_is_rekeyed() {
    let (a, b) = homes();
    let short_interval = |options: &mut Options| options.renew_after = Duration::from_secs(1);
    let (a, b) = (Node::start(a, 1, short_interval), Node::start(b, 2, |_| {}));
    a.add_peer(2, PSK);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    wait_until("an older session", TIMEOUT, || {
        a.report(2).last_handshake > Some(Duration::from_millis(900))
    });
    let since = Instant::now();
    wait_until("a new session", Duration::from_secs(8), || {
        let elapsed = since.elapsed();
        a.report(2).last_handshake.is_some_and(|age| age < elapsed)
    });
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
}

#[test]
fn idle_session_sends_keepalives() {
    let (a, b) = homes();
    let short_interval = |options: &mut Options| options.keepalive = Duration::from_secs(1);
    let (a, b) = (Node::start(a, 1, short_interval), Node::start(b, 2, |_| {}));
    a.add_peer(2, PSK);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    wait_until("an idle period", TIMEOUT, || {
        b.report(1).last_received > Some(Duration::from_millis(700))
    });
    wait_until("a keepalive", TIMEOUT, || {
        b.report(1).last_received < Some(Duration::from_millis(300))
    });
    assert_eq!(b.report(1).rx_packets, 0);
}

#[test]
fn graceful_shutdown_notifies_peers() {
    let (a, b) = pair();
    assert!(a.reaches(&b, TIMEOUT));
    let changed = b.tunnel.changed().expect("a descriptor");
    while take_event(&changed) {}
    a.tunnel.send_farewell();
    assert!(take_event(&changed), "the owner is notified immediately");
    wait_until("no session", TIMEOUT, || {
        b.report(1).last_handshake.is_none()
    });
    assert!(
        b.report(1).handshake_age.is_some(),
        "the handshake age outlives the session"
    );
    assert_eq!(b.tunnel.counters().malformed, 0);
    a.connect(2, "192.0.2.2:51820");
    assert!(
        a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT),
        "reconnected"
    );
}

#[test]
fn idle_peer_is_probed_and_reported_when_unresponsive() {
    let (a, b) = homes();
    let with_address = |options: &mut hepto_tunnel::Options| {
        options.addresses = vec!["10.44.0.1".parse().expect("an address")];
    };
    let (a, b) = (Node::start(a, 1, with_address), Node::start(b, 2, |_| {}));
    a.add_peer(2, PSK);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    assert!(a.reaches(&b, TIMEOUT));
    // With no traffic, only the liveness probe elicits a message.
    wait_until("the idle timeout", 2 * TIMEOUT, || {
        a.report(2).last_received > Some(Duration::from_secs(8))
    });
    wait_until("a response", TIMEOUT, || {
        a.report(2).last_received < Some(Duration::from_secs(8))
    });
    b.home.ip("link set wire down");
    wait_until("unanswered probes", 2 * TIMEOUT, || {
        a.report(2).unanswered > Some(Duration::from_secs(1))
    });
    b.home.ip("link set wire up");
    wait_until("a response", TIMEOUT, || a.report(2).unanswered.is_none());
}

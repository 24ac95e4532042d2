use std::time::Instant;

use boringtun::x25519::StaticSecret;

use super::handshake_filter::HANDSHAKES_PER_SECOND;
use super::*;

const A: [u8; 32] = [0x11; 32];
const B: [u8; 32] = [0x22; 32];
const PSK: [u8; 32] = [7; 32];

fn public(private: [u8; 32]) -> [u8; 32] {
    PublicKey::from(&StaticSecret::from(private)).to_bytes()
}

fn pair() -> (Protocol, Protocol) {
    let a = HandshakeFilter::new(A);
    let b = HandshakeFilter::new(B);
    (
        Protocol::new(&a, public(B), PSK, 1),
        Protocol::new(&b, public(A), PSK, 2),
    )
}

fn deliver(to: &mut Protocol, datagram: &[u8]) -> (Opened, Vec<u8>) {
    let mut out = vec![0; 2048];
    let message = Message::of(datagram).expect("WireGuard");
    let opened = to.open(datagram, message, &mut out);
    let length = match opened {
        Opened::Initiated { length }
        | Opened::Established { length }
        | Opened::Packet { length, .. } => length,
        _ => 0,
    };
    out.truncate(length);
    (opened, out)
}

fn initiation(from: &mut Protocol) -> Vec<u8> {
    let mut out = vec![0; MAX_HANDSHAKE_BYTES];
    let length = from.initiate(&mut out).expect("a large enough buffer");
    out.truncate(length);
    out
}

fn connect(a: &mut Protocol, b: &mut Protocol) {
    let (_, response) = deliver(b, &initiation(a));
    let (opened, confirmation) = deliver(a, &response);
    assert!(matches!(opened, Opened::Established { .. }));
    assert_eq!(deliver(b, &confirmation).0, Opened::Keepalive);
}

#[test]
fn handshake_establishes_session_on_both_sides() {
    let (mut a, mut b) = pair();
    assert!(
        a.sealer().is_none() && b.sealer().is_none(),
        "no session before the handshake"
    );
    connect(&mut a, &mut b);
    assert!(a.is_initiator() && !b.is_initiator());
    let packet = [
        &[0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0][..],
        &[10, 0, 0, 1],
        &[10, 0, 0, 2],
    ]
    .concat();
    let mut sealed = vec![0; 256];
    let length = b.sealer().expect("confirmed").seal(&packet, &mut sealed);
    let (opened, plain) = deliver(&mut a, &sealed[..length]);
    assert_eq!(
        opened,
        Opened::Packet {
            length: 20,
            source: [10, 0, 0, 1].into()
        }
    );
    assert_eq!(plain, packet);
    assert_eq!(
        deliver(&mut a, &sealed[..length]).0,
        Opened::Refused,
        "replayed"
    );
}

/// A peer that does not receive our responses keeps initiating and never has a session.
#[test]
fn unconfirmed_response_establishes_no_session() {
    let (mut a, mut b) = pair();
    let initiate = |a: &mut Protocol, b: &mut Protocol| {
        assert!(matches!(
            deliver(b, &initiation(a)).0,
            Opened::Initiated { .. }
        ));
    };
    // boringtun stores eight sessions.
    for _ in 0..9 {
        initiate(&mut a, &mut b);
        assert!(b.sealer().is_none() && b.session_age().is_none());
    }
    connect(&mut a, &mut b);
    let start = Instant::now();
    std::thread::sleep(Duration::from_millis(20));
    assert_eq!(b.tick(&mut [0; MAX_HANDSHAKE_BYTES]), Tick::Nothing);
    initiate(&mut a, &mut b);
    let min_age = start.elapsed();
    assert!(
        b.session_age() >= Some(min_age),
        "the session age is not reset"
    );
}

#[test]
fn older_initiation_is_stale() {
    let (mut a, mut b) = pair();
    let older = initiation(&mut a);
    let newer = initiation(&mut a);
    assert!(matches!(
        deliver(&mut b, &newer).0,
        Opened::Initiated { .. }
    ));
    assert_eq!(deliver(&mut b, &newer).0, Opened::Stale, "replayed");
    assert_eq!(deliver(&mut b, &older).0, Opened::Stale, "late");
}

#[test]
fn wrong_preshared_key_establishes_no_session() {
    let (mut a, _) = pair();
    let mut b = Protocol::new(&HandshakeFilter::new(B), public(A), [8; 32], 2);
    let (opened, response) = deliver(&mut b, &initiation(&mut a));
    assert!(
        matches!(opened, Opened::Initiated { .. }),
        "the initiation does not depend on the preshared key"
    );
    assert_eq!(deliver(&mut a, &response).0, Opened::Refused);
    assert!(a.sealer().is_none() && b.sealer().is_none());
}

#[test]
fn messages_are_classified_by_type_and_length() {
    let message = |kind: u8, length: usize| {
        let mut datagram = vec![0; length];
        datagram[0] = kind;
        datagram[4..8].copy_from_slice(&0x0001_0203u32.to_le_bytes());
        Message::of(&datagram)
    };
    assert_eq!(message(1, 148), Some(Message::Initiation));
    assert_eq!(message(2, 92), Some(Message::Response { index: 0 }));
    assert_eq!(message(3, 64), Some(Message::Cookie { index: 0x0102 }));
    assert_eq!(message(4, 32), Some(Message::Data { index: 0x0102 }));
    assert_eq!(message(4, 65_000), Some(Message::Data { index: 0x0102 }));
    for (kind, length) in [
        (1, 147),
        (1, 149),
        (2, 91),
        (3, 65),
        (4, 31),
        (0, 148),
        (5, 148),
        (0xe8, 400),
    ] {
        assert_eq!(message(kind, length), None, "type {kind}, {length} bytes");
    }
    assert_eq!(Message::of(&[4, 0, 0]), None);
    assert_eq!(Message::of(&[]), None);
}

#[test]
fn filter_identifies_sender_and_requires_cookie_under_load() {
    let (mut a, _) = pair();
    let handshake_filter = HandshakeFilter::new(B);
    let mut reply = [0; MAX_HANDSHAKE_BYTES];
    let source: IpAddr = "192.0.2.1".parse().expect("an address");
    let first = initiation(&mut a);
    assert_eq!(handshake_filter.sender(&first), Some(public(A)));
    assert_eq!(
        HandshakeFilter::new(A).sender(&first),
        None,
        "meant for another key"
    );
    assert_eq!(
        HandshakeFilter::new(A).admit(source, &first, &mut reply),
        Admission::Refused
    );
    for _ in 0..HANDSHAKES_PER_SECOND {
        assert_eq!(
            handshake_filter.admit(source, &first, &mut reply),
            Admission::Pass
        );
    }
    assert_eq!(
        handshake_filter.admit(source, &first, &mut reply),
        Admission::Cookie(64)
    );
    // A source that returns the cookie is admitted; the same bytes from another address are not.
    assert_eq!(deliver(&mut a, &reply[..64]).0, Opened::Cookie);
    let second = initiation(&mut a);
    assert_eq!(
        handshake_filter.admit(source, &second, &mut reply),
        Admission::Pass
    );
    let other_source: IpAddr = "192.0.2.2".parse().expect("an address");
    assert_eq!(
        handshake_filter.admit(other_source, &second, &mut reply),
        Admission::Cookie(64)
    );
}

/// A valid cookie, or a replayed message with one, must not let a source starve the others.
#[test]
fn source_with_cookie_is_limited_individually() {
    let (mut a, _) = pair();
    let handshake_filter = HandshakeFilter::new(B);
    let mut reply = [0; MAX_HANDSHAKE_BYTES];
    let flooder: IpAddr = "192.0.2.1".parse().expect("an address");
    let first = initiation(&mut a);
    while handshake_filter.admit(flooder, &first, &mut reply) == Admission::Pass {}
    assert_eq!(deliver(&mut a, &reply[..64]).0, Opened::Cookie);
    let second = initiation(&mut a);
    let start = Instant::now();
    let mut passed = 0_usize;
    for _ in 0..2000 {
        match handshake_filter.admit(flooder, &second, &mut reply) {
            Admission::Pass => passed += 1,
            Admission::RateLimited => {}
            other => panic!("its cookie is valid: {other:?}"),
        }
    }
    // A burst of 5, plus 20 per second. The loop takes longer on a busy machine.
    let max = 6 + start.elapsed().as_millis() as usize / 50;
    assert!((5..=max).contains(&passed), "{passed} of {max}");

    let other: IpAddr = "192.0.2.2".parse().expect("an address");
    let mut b = Protocol::new(&HandshakeFilter::new([0x33; 32]), public(B), PSK, 3);
    let third = initiation(&mut b);
    assert_eq!(
        handshake_filter.admit(other, &third, &mut reply),
        Admission::Cookie(64)
    );
    assert_eq!(deliver(&mut b, &reply[..64]).0, Opened::Cookie);
    let fourth = initiation(&mut b);
    assert_eq!(
        handshake_filter.admit(other, &fourth, &mut reply),
        Admission::Pass
    );
    handshake_filter.reset_count();
    assert_eq!(
        handshake_filter.admit(flooder, &second, &mut reply),
        Admission::Pass,
        "no load, no limit"
    );
}

/// The sliding window of RFC 6479, 1024 wide as in the kernel, accepts reordered messages.
#[test]
fn replay_window_rejects_duplicates_and_old_counters() {
    let (mut a, mut b) = pair();
    connect(&mut a, &mut b);
    let packet = [
        &[0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1][..],
        &[10, 0, 0, 2],
    ]
    .concat();
    let sealed: Vec<Vec<u8>> = (0..3000)
        .map(|_| {
            let mut out = vec![0; 256];
            let length = a.sealer().expect("a session").seal(&packet, &mut out);
            out.truncate(length);
            out
        })
        .collect();
    let counters: Vec<&[u8]> = sealed.iter().map(|datagram| &datagram[8..16]).collect();
    assert!(counters.windows(2).all(|pair| pair[0] != pair[1]));
    let mut open = |number: usize| deliver(&mut b, &sealed[number]).0;
    let accepted = |opened: &Opened| matches!(opened, Opened::Packet { .. });
    for number in [0, 5, 3, 4, 1, 2, 999] {
        assert!(accepted(&open(number)), "{number} out of order");
        assert_eq!(open(number), Opened::Refused, "{number} again");
    }
    assert!(accepted(&open(998 - 900)), "late by nine hundred");
    assert!(accepted(&open(2999)));
    for number in [6, 999, 1000, 1500] {
        assert_eq!(open(number), Opened::Refused, "{number} is far too late");
    }
    for number in 2100..2999 {
        assert!(accepted(&open(number)), "{number} is inside the window");
    }
    assert_eq!(open(2500), Opened::Refused);
}

/// Every data message that boringtun's `Tunn` encrypts has a unique counter, whatever triggered it.
#[test]
fn nonces_are_unique_across_rekeys() {
    let (mut a, mut b) = pair();
    let mut seen = std::collections::HashSet::new();
    for _ in 0..5 {
        connect(&mut a, &mut b);
        for side in [&mut a, &mut b] {
            for _ in 0..100 {
                let mut out = [0; MAX_HANDSHAKE_BYTES];
                let length = side.sealer().expect("a session").seal(&[], &mut out);
                assert_eq!(length, OVERHEAD);
                // The receiver index, and the counter from which the nonce is derived.
                assert!(seen.insert(out[4..16].to_vec()));
            }
        }
    }
    assert_eq!(seen.len(), 1000);
}

#[test]
fn farewell_ends_remote_session() {
    let (mut a, mut b) = pair();
    connect(&mut a, &mut b);
    let mut sealed = vec![0; 256];
    let length = a.sealer().expect("a session").seal(FAREWELL, &mut sealed);
    assert_eq!(deliver(&mut b, &sealed[..length]).0, Opened::Farewell);
    assert!(b.sealer().is_none() && b.session_age().is_none());
    let length = a.sealer().expect("a session").seal(&[], &mut sealed);
    assert_eq!(deliver(&mut b, &sealed[..length]).0, Opened::Keepalive);
    assert!(
        b.sealer().is_none(),
        "a late message does not restore the session"
    );
    connect(&mut a, &mut b);
    assert!(b.sealer().is_some());
}

#[test]
fn missing_report_carries_public_key() {
    let (mut a, mut b) = pair();
    connect(&mut a, &mut b);
    let mut sealed = vec![0; 256];
    let payload = missing(&[7; 32]);
    let length = a.sealer().expect("a session").seal(&payload, &mut sealed);
    let public_key = [7; 32];
    let opened = deliver(&mut b, &sealed[..length]).0;
    assert_eq!(opened, Opened::Missing { public_key });
}
